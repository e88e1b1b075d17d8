// SPDX-License-Identifier: GPL-2.0-only
/* The file system, the flags and the extended attributes of a forwarded file: on its proxy, and at its home. */
#include <linux/fs.h>
#include <linux/fileattr.h>
#include <linux/mount.h>
#include <linux/shmem_fs.h>
#include <linux/slab.h>
#include <linux/statfs.h>
#include <linux/xattr.h>
#include "property.h"
#include "sys/fs/file.h"

static_assert(sizeof(struct kstatfs) == sizeof(struct statfs));

/* `access` is the permission that the caller needs. The kernel has checked it with what was known before. */
static ssize_t ask(struct inode *inode, u32 which, int access, const char *name, void *value, size_t n, u32 flags)
{
	void *proxy = ssi_inode_proxy(inode);
	struct ssi_attr now;
	ssize_t r = 0;

	if (!proxy)
		return -EOPNOTSUPP;
	if (access)
		r = ssi_inode_refresh(inode, proxy, &now) ?: inode_permission(&nop_mnt_idmap, inode, access);
	if (!r)
		r = ssi_rs_file_property(proxy, which, name, *name ? strlen(name) + 1 : 0, n ? value : ZERO_SIZE_PTR, n, flags);
	ssi_rs_file_put(proxy);
	return r;
}

int ssi_proxy_statfs(struct dentry *dentry, struct kstatfs *s)
{
	const int r = ask(d_inode(dentry), SSI_PROPERTY_FILE_SYSTEM, 0, "", s, sizeof(*s), 0);

	return r == -EOPNOTSUPP ? simple_statfs(dentry, s) : min(r, 0);
}

int ssi_proxy_flags(struct dentry *dentry, struct file_kattr *a)
{
	u32 flags = 0;
	const int r = ask(d_inode(dentry), SSI_PROPERTY_FLAGS, 0, "", &flags, sizeof(flags), 0);

	fileattr_fill_flags(a, flags);
	return min(r, 0);
}

ssize_t ssi_proxy_listxattr(struct dentry *dentry, char *to, size_t room)
{
	return ask(d_inode(dentry), SSI_PROPERTY_LIST, 0, "", to, room, 0);
}

static int get_xattr(const struct xattr_handler *handler, struct dentry *dentry, struct inode *inode, const char *name,
		     void *to, size_t room)
{
	return ask(inode, SSI_PROPERTY_GET, MAY_READ, xattr_full_name(handler, name), to, room, 0);
}

static int set_xattr(const struct xattr_handler *handler, struct mnt_idmap *idmap, struct dentry *dentry, struct inode *inode,
		     const char *name, const void *value, size_t n, int flags)
{
	return ask(inode, value ? SSI_PROPERTY_SET : SSI_PROPERTY_REMOVE, MAY_WRITE, xattr_full_name(handler, name), (void *)value, n,
		   flags);
}

static const struct xattr_handler of_users = { .prefix = XATTR_USER_PREFIX, .get = get_xattr, .set = set_xattr };
const struct xattr_handler *const ssi_proxy_xattrs[] = { &of_users, NULL };

/* ---- At home. ---- */

static ssize_t give(void *to, size_t room, const void *value, size_t n)
{
	if (room < n)
		return -ERANGE;
	memcpy(to, value, n);
	return n;
}

ssize_t ssi_file_property(struct file *f, u32 which, const char *name, void *to, size_t room)
{
	struct file_kattr a = { .flags_valid = true };
	struct dentry *dentry = f->f_path.dentry;
	struct kstatfs s;

	switch (which) {
	case SSI_PROPERTY_FILE_SYSTEM:
		return vfs_statfs(&f->f_path, &s) ?: give(to, room, &s, sizeof(s));
	case SSI_PROPERTY_FLAGS:
		return vfs_fileattr_get(dentry, &a) ?: give(to, room, &a.flags, sizeof(a.flags));
	case SSI_PROPERTY_SEALS:
		return shmem_mapping(f->f_mapping) ? (int)ssi_file_seals(f) : -EINVAL;
	case SSI_PROPERTY_CONTENT:
	case SSI_PROPERTY_TAKE:
		return ssi_pipe_content(f, to, room, which == SSI_PROPERTY_TAKE);
	case SSI_PROPERTY_ROOM:
		return ssi_pipe_room(f);
	case SSI_PROPERTY_LIST:
		return vfs_listxattr(dentry, room ? to : NULL, room);
	default:
		return vfs_getxattr(file_mnt_idmap(f), dentry, name, room ? to : NULL, room);
	}
}

/* Removes it if there is no value. */
int ssi_file_set_xattr(struct file *f, const char *name, const void *value, size_t n, int flags)
{
	int r = mnt_want_write_file(f);

	if (r)
		return r;
	r = value ? vfs_setxattr(file_mnt_idmap(f), f->f_path.dentry, name, value, n, flags) :
		    vfs_removexattr(file_mnt_idmap(f), f->f_path.dentry, name);
	mnt_drop_write_file(f);
	return r;
}
