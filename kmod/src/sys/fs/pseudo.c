// SPDX-License-Identifier: GPL-2.0-only
/* The pseudo file system of the module, which contains park areas and forwarded files. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/module.h>
#include <linux/mount.h>
#include <linux/pagemap.h>
#include <linux/pseudo_fs.h>
#include "sys/fs/file.h"
#include "sys/mm/mm.h"

static struct vfsmount *ssi_mnt;
static const struct dentry_operations ssi_dentry_ops;

static void ssi_evict(struct inode *inode)
{
	truncate_inode_pages_final(&inode->i_data);
	clear_inode(inode);
	if (!S_ISDIR(inode->i_mode))
		module_put(THIS_MODULE);
}

static const struct super_operations ssi_super_ops = {
	.statfs = ssi_rs_proxy_statfs,
	.evict_inode = ssi_evict,
};

/*
 * A new file with these operations. Its inode keeps the module loaded, because it may outlive the file: a descriptor with O_PATH
 * refers only to the inode. If this fails, `inode` is released.
 */
struct file *ssi_pseudo_file(struct inode *inode, const char *name, int flags,
			     const struct file_operations *fops)
{
	struct file *f = alloc_file_pseudo(inode, ssi_mnt, name, flags, fops);

	if (IS_ERR(f)) {
		iput(inode);
		return f;
	}
	/* alloc_file_pseudo() takes no reference on the module, but the last fput() drops one. */
	__module_get(THIS_MODULE);
	return f;
}

/* An inode for that. */
struct inode *ssi_pseudo_inode(umode_t mode)
{
	struct inode *inode = new_inode(ssi_mnt->mnt_sb);

	if (!inode)
		return NULL;
	__module_get(THIS_MODULE);
	inode->i_ino = get_next_ino();
	inode->i_mode = mode;
	simple_inode_init_ts(inode);
	return inode;
}

static int ssi_fs_init_context(struct fs_context *fc)
{
	struct pseudo_fs_context *c = init_pseudo(fc, 0x7373695f);

	if (!c)
		return -ENOMEM;
	c->dops = &ssi_dentry_ops;
	c->ops = &ssi_super_ops;
	c->xattr = ssi_rs_proxy_xattrs();
	/* The park area is executable, and terminals of other nodes can be opened by the names of their descriptors. */
	fc->s_iflags &= ~(SB_I_NOEXEC | SB_I_NODEV);
	return 0;
}

static char *ssi_dname(struct dentry *d, char *buf, int len)
{
	int n = d->d_name.len + 1;

	if (n > len)
		return ERR_PTR(-ENAMETOOLONG);
	return memcpy(buf + len - n, d->d_name.name, n);
}

static const struct dentry_operations ssi_dentry_ops = {
	.d_dname = ssi_dname,
};

/* No .owner, because the mount made at init would keep the module loaded forever. */
static struct file_system_type ssi_fs = {
	.name = "ssi",
	.init_fs_context = ssi_fs_init_context,
	.kill_sb = kill_anon_super,
};

int ssi_pseudo_open(void)
{
	int r = register_filesystem(&ssi_fs);

	if (r)
		return r;
	ssi_mnt = kern_mount(&ssi_fs);
	if (IS_ERR(ssi_mnt)) {
		unregister_filesystem(&ssi_fs);
		return PTR_ERR(ssi_mnt);
	}
	return 0;
}

void ssi_pseudo_close(void)
{
	kern_unmount(ssi_mnt);
	unregister_filesystem(&ssi_fs);
}
