// SPDX-License-Identifier: GPL-2.0-only
/* Files that processes only read, and the copies that a target makes of them. */
#include <linux/file.h>
#include <linux/highmem.h>
#include <linux/mm_types.h>
#include <linux/net.h>
#include <linux/posix_acl_xattr.h>
#include <linux/shmem_fs.h>
#include <linux/slab.h>
#include <linux/un.h>
#include "copy.h"
#include "file.h"

/* Marks a new file in memory, or a new socket. Nothing else gives this flag to those. */
void ssi_copy_mark(struct file *f)
{
	inode_set_flags(file_inode(f), S_NOCMTIME, S_NOCMTIME);
}

/*
 * Has /proc show a new file in memory without "(deleted)". No path leads to the top directory of these files, and a tmpfs drops
 * the entry with its last user.
 */
int ssi_copy_name(struct file *f)
{
	struct dentry *old = f->f_path.dentry, *new = d_alloc_name(old->d_sb->s_root, old->d_name.name);

	if (!new)
		return -ENOMEM;
	ihold(file_inode(f));
	d_add(new, file_inode(f));
	f->__f_path.dentry = new;
	dput(old);
	return 0;
}

/* Returns the length of a file's ACL, and copies it if it fits. A file server may no longer know that of a deleted file. */
int ssi_copy_acl_get(struct file *f, void *to, size_t max)
{
	struct posix_acl *acl = get_inode_acl(file_inode(f), ACL_TYPE_ACCESS);
	size_t bytes;
	void *value;

	if (IS_ERR_OR_NULL(acl))
		return acl == ERR_PTR(-ENOMEM) ? -ENOMEM : 0;
	value = posix_acl_to_xattr(&init_user_ns, acl, &bytes, GFP_KERNEL);
	posix_acl_release(acl);
	if (!value)
		return -ENOMEM;
	if (bytes <= max)
		memcpy(to, value, bytes);
	kfree(value);
	return bytes;
}

int ssi_copy_acl_set(struct file *f, const void *from, size_t bytes)
{
	struct posix_acl *acl = posix_acl_from_xattr(&init_user_ns, from, bytes);
	int r;

	if (IS_ERR_OR_NULL(acl))
		return PTR_ERR(acl);
	r = posix_acl_valid(&init_user_ns, acl);
	if (!r)
		set_cached_acl(file_inode(f), ACL_TYPE_ACCESS, acl);
	posix_acl_release(acl);
	return r;
}

bool ssi_is_copy(struct file *f)
{
	return IS_NOCMTIME(file_inode(f)) && (shmem_mapping(file_inode(f)->i_mapping) || sock_from_file(f));
}

u64 ssi_file_cached_size(struct file *f)
{
	return i_size_read(file_inode(f));
}

bool ssi_file_has_writer(struct file *f)
{
	return inode_is_open_for_write(file_inode(f));
}

/* Whether reading the file waits for a program of some user. A thread that sends its contents would wait for that, too. */
bool ssi_file_is_on_fuse(const struct file *f)
{
	const char *type = file_inode(f)->i_sb->s_type->name;

	return !strcmp(type, "fuse") || !strcmp(type, "fuseblk");
}

/* Whether this is a unix socket of this node that was connected to `path`. */
bool ssi_file_has_peer(struct file *f, const char *path)
{
	struct socket *s = sock_from_file(f);
	struct sockaddr_storage name = {};

	if (!s || ssi_file_proxy(f) || s->ops->family != AF_UNIX)
		return false;
	return kernel_getpeername(s, (struct sockaddr *)&name) > 0 &&
	       !strncmp(((struct sockaddr_un *)&name)->sun_path, path, UNIX_PATH_MAX);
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

/* The file of /proc/PID/exe, with a reference. */
struct file *ssi_program_file(struct mm_struct *mm)
{
	struct file *f;

	rcu_read_lock();
	f = get_file_rcu(&mm->exe_file);
	rcu_read_unlock();
	return f;
}
