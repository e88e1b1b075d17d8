// SPDX-License-Identifier: GPL-2.0-only
/* The tree in which a file has its mappings. The kernel does not export its own functions for it. */
#include <linux/interval_tree_generic.h>
#include "conversion.h"

#define FIRST_PAGE(vma) ((vma)->vm_pgoff)
#define LAST_PAGE(vma) ((vma)->vm_pgoff + vma_pages(vma) - 1)
INTERVAL_TREE_DEFINE(struct vm_area_struct, shared.rb, unsigned long, shared.rb_subtree_last, FIRST_PAGE, LAST_PAGE,
		     static __maybe_unused, mappings)

void ssi_vma_unlink(struct vm_area_struct *vma, struct address_space *from)
{
	i_mmap_lock_write(from);
	if (vma_is_shared_maywrite(vma))
		mapping_unmap_writable(from);
	mappings_remove(vma, &from->i_mmap);
	i_mmap_unlock_write(from);
}

void ssi_vma_link(struct vm_area_struct *vma, struct address_space *to)
{
	i_mmap_lock_write(to);
	if (vma_is_shared_maywrite(vma))
		mapping_allow_writable(to);
	mappings_insert(vma, &to->i_mmap);
	i_mmap_unlock_write(to);
}
