// SPDX-License-Identifier: GPL-2.0-only
/* Files that processes only read, and the copies that a target makes of them. */
#include <linux/file.h>
#include <linux/highmem.h>
#include <linux/mm_types.h>
#include <linux/net.h>
#include "copy.h"
#include "sys/compat.h"

/*
 * Has /proc show a new file in memory without "(deleted)". No path leads to the top directory of these files, and the entry goes
 * with its last user.
 */
int ssi_copy_name(struct file *f)
{
	struct dentry *old = f->f_path.dentry, *new = d_alloc_name(old->d_sb->s_root, old->d_name.name);

	if (!new)
		return -ENOMEM;
	new->d_flags |= DCACHE_DONTCACHE;
	ihold(file_inode(f));
	d_add(new, file_inode(f));
	f->__f_path.dentry = new;
	dput(old);
	return 0;
}

bool ssi_is_copy(struct file *f)
{
	return IS_NOCMTIME(file_inode(f)) && (shmem_mapping(file_inode(f)->i_mapping) || sock_from_file(f));
}

/* Whether reading the file waits for a program of some user. A thread that sends its contents would wait for that, too. */
bool ssi_file_is_on_fuse(const struct file *f)
{
	const char *type = file_inode(f)->i_sb->s_type->name;

	return !strcmp(type, "fuse") || !strcmp(type, "fuseblk");
}

/* Reads or writes the last `bytes` of the last page of a file in memory. Does nothing for another file, or to read a hole. */
int ssi_file_tail(struct file *f, char *tail, size_t bytes, bool writes)
{
	struct inode *inode = file_inode(f);
	const loff_t size = i_size_read(inode);
	struct folio *folio;
	int r;

	if (!bytes || !shmem_mapping(inode->i_mapping) || bytes != offset_in_page(-size))
		return 0;
	r = shmem_get_folio(inode, size >> PAGE_SHIFT, 0, &folio, writes ? SGP_CACHE : SGP_READ);
	if (r || !folio)
		return r;
	if (writes) {
		memcpy_to_folio(folio, offset_in_folio(folio, size), tail, bytes);
		folio_mark_dirty(folio);
	} else {
		memcpy_from_folio(tail, folio, offset_in_folio(folio, size), bytes);
	}
	folio_unlock(folio);
	folio_put(folio);
	return 0;
}
