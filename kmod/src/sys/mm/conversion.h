/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_CONVERSION_H
#define SSI_CONVERSION_H

#include <linux/fdtable.h>
#include <linux/filelock.h>
#include <linux/shmem_fs.h>
#include <linux/userfaultfd_k.h>

void ssi_vma_unlink(struct vm_area_struct *vma, struct address_space *from);
void ssi_vma_link(struct vm_area_struct *vma, struct address_space *to);

static inline void ssi_vma_map_instead(struct vm_area_struct *vma, struct file *f)
{
	vma_set_file(vma, f);
	WARN_ON_ONCE(f->f_op->mmap(f, vma));
}

#endif
