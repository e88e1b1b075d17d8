// SPDX-License-Identifier: GPL-2.0-only
/* The inode of an alias. Whoever opens it gets a file of the segment, and calls with its path concern the segment, too. */
#include <linux/file.h>
#include <linux/module.h>
#include <linux/mount.h>
#include "alias.h"

/* The operations of all files of a tmpfs, and copies of which some lead to the segment. The first alias sets them. */
const struct file_operations *ssi_tmpfs_fops;
static const struct inode_operations *tmpfs_iops;
static struct inode_operations alias_iops;

/* Lets two open files change places. Both have the same rights, so each gives back later what the other has taken. */
static void exchange(struct file *a, struct file *b)
{
	swap(a->__f_path, b->__f_path);
	swap(a->f_inode, b->f_inode);
	swap(a->f_mapping, b->f_mapping);
	swap(a->f_op, b->f_op);
	swap(a->private_data, b->private_data);
}

static int open(struct inode *inode, struct file *f)
{
	struct ssi_alias *a __free(alias) = ssi_alias_of_inode(inode);
	const int is_live = a ? ssi_alias_wait(a) : 0;
	struct file *segment;

	if (is_live < 0)
		return is_live;
	if (!is_live) {
		/* Another try may have begun, which has counted this file, and will fail. */
		replace_fops(f, ssi_tmpfs_fops);
		return f->f_op->open(inode, f);
	}
	/* An overlay insists on the inode that it has opened. And the mount of the segment would allow writing. */
	if (f->f_mode & FMODE_BACKING || __mnt_is_readonly(f->f_path.mnt))
		return -EOPNOTSUPP;
	segment = dentry_open(&a->segment, f->f_flags & (O_ACCMODE | O_LARGEFILE), f->f_cred);
	if (IS_ERR(segment))
		return segment == ERR_PTR(-ESTALE) ? -ENOENT : PTR_ERR(segment);
	f->f_mode |= segment->f_mode & FMODE_CAN_ODIRECT;
	exchange(f, segment);
	fput(segment);
	return 0;
}

static const struct file_operations alias_fops = {
	.owner = THIS_MODULE,
	.open = open,
};

/* The permissions of the segment may have changed on any node. */
static int permission(struct mnt_idmap *idmap, struct inode *inode, int mask)
{
	struct ssi_alias *a __free(alias) = NULL;
	int r;

	if (mask & MAY_NOT_BLOCK)
		return -ECHILD;
	a = ssi_alias_of_inode(inode);
	if (!a || !smp_load_acquire(&a->is_live))
		return generic_permission(idmap, inode, mask);
	r = ssi_alias_refresh(a);
	/* rm(1) asks access(2) first. */
	if (r == -ENOENT && mask & MAY_ACCESS)
		return generic_permission(idmap, inode, mask);
	return r ?: generic_permission(&nop_mnt_idmap, d_inode(a->segment.dentry), mask);
}

/* If the segment is lost, the alias shows as an empty file, so that rm(1) can remove it. */
static int getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat, u32 wanted, unsigned int flags)
{
	struct ssi_alias *a __free(alias) = ssi_alias_of_inode(d_inode(path->dentry));
	const int r = a && smp_load_acquire(&a->is_live) ? ssi_alias_refresh(a) : -ENOENT;

	if (r == -ENOENT)
		return tmpfs_iops->getattr(idmap, path, stat, wanted, flags);
	return r ?: ssi_segment_getattr(&nop_mnt_idmap, &a->segment, stat, wanted, flags);
}

static int setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attributes)
{
	struct ssi_alias *a __free(alias) = ssi_alias_of_inode(d_inode(dentry));
	const int r = a ? ssi_alias_wait(a) : 0;

	if (r <= 0)
		return r ?: tmpfs_iops->setattr(idmap, dentry, attributes);
	return ssi_alias_refresh(a) ?: ssi_segment_setattr(&nop_mnt_idmap, a->segment.dentry, attributes);
}

/* Gives an inode these operations, unless its pages are still arriving. The caller holds the lock of the aliases. */
bool ssi_alias_gate(struct inode *inode, bool has_name)
{
	if (inode->i_fop->owner == THIS_MODULE)
		return false;
	if (!ssi_tmpfs_fops) {
		ssi_tmpfs_fops = inode->i_fop;
		tmpfs_iops = inode->i_op;
		alias_iops = *tmpfs_iops;
		alias_iops.permission = permission;
		alias_iops.getattr = getattr;
		alias_iops.setattr = setattr;
		alias_iops.set_acl = NULL;
	}
	if (inode->i_fop != ssi_tmpfs_fops || inode->i_op != tmpfs_iops)
		return false;
	smp_store_release(&inode->i_fop, &alias_fops);
	if (has_name)
		smp_store_release(&inode->i_op, &alias_iops);
	return true;
}

void ssi_alias_ungate(struct inode *inode)
{
	WRITE_ONCE(inode->i_fop, ssi_tmpfs_fops);
	WRITE_ONCE(inode->i_op, tmpfs_iops);
}
