// SPDX-License-Identifier: GPL-2.0-only
/* The caches and device numbers of an NFS client. This module does not depend on that of NFS: it uses only its structs. */
#include <linux/backing-dev.h>
#include <linux/fprobe.h>
#include <linux/fs_struct.h>
#include <linux/magic.h>
#include <linux/module.h>
#include <linux/mount.h>
#include <linux/nfs_fs.h>
#include <linux/pagemap.h>
#include "nfs.h"

extern struct file_system_type nfs_fs_type, nfs4_fs_type;

/* Unlike fsync(2), this leaves an error for the program to find. The second step has the server commit. */
static void write_back(struct inode *inode)
{
	filemap_fdatawrite(inode->i_mapping);
	filemap_fdatawait_keep_errors(inode->i_mapping);
	write_inode_now(inode, 1);
}

void ssi_file_write_back(struct file *f)
{
	write_back(file_inode(f));
}

bool ssi_file_has_write_error(struct file *f)
{
	return filemap_check_wb_err(f->f_mapping, READ_ONCE(f->f_wb_err));
}

/* An inode is on one of these lists until the server has committed its data. NFS has no lists for single cgroups. */
static void write_closed(struct super_block *sb, void *has_more)
{
	struct bdi_writeback *wb = &sb->s_bdi->wb;
	struct list_head *lists[] = { &wb->b_io, &wb->b_more_io, &wb->b_dirty };
	struct inode *closed[64], *inode;
	int n = 0;

	spin_lock(&wb->list_lock);
	for (int i = 0; i < ARRAY_SIZE(lists); i++) {
		list_for_each_entry_reverse(inode, lists[i], i_io_list) {
			if (inode->i_sb != sb || inode_is_open_for_write(inode) || !nfs_have_writebacks(inode))
				continue;
			if (n == ARRAY_SIZE(closed))
				*(bool *)has_more = true;
			else if (igrab(inode))
				closed[n++] = inode;
		}
	}
	spin_unlock(&wb->list_lock);
	while (n--) {
		write_back(closed[n]);
		iput(closed[n]);
	}
}

bool ssi_nfs_is_loaded(void)
{
	if (!symbol_get(nfs_fs_type))
		return false;
	symbol_put(nfs_fs_type);
	return true;
}

bool ssi_nfs_write_closed(void)
{
	struct file_system_type *types[] = { symbol_get(nfs_fs_type), symbol_get(nfs4_fs_type) };
	bool has_more = false;

	for (int i = 0; i < ARRAY_SIZE(types); i++) {
		if (!types[i])
			continue;
		iterate_supers_type(types[i], write_closed, &has_more);
		module_put(types[i]->owner);
	}
	return has_more;
}

static ssize_t append_through(struct kiocb *call, struct iov_iter *from)
{
	struct file *f = call->ki_filp;
	struct inode *inode = file_inode(f);
	struct kstat unused;

	/* The write itself reports errors. With a delegation, no other client has the file open. */
	if (call->ki_flags & IOCB_APPEND && !NFS_PROTO(inode)->have_delegation(inode, FMODE_WRITE, 0)) {
		/* The client would send the whole last page, with zeros in place of what others have appended. */
		invalidate_inode_pages2_range(f->f_mapping, i_size_read(inode) >> PAGE_SHIFT, -1);
		vfs_getattr_nosec(&f->f_path, &unused, STATX_SIZE, AT_STATX_FORCE_SYNC);
		call->ki_flags |= IOCB_DSYNC;
	}
	return inode->i_fop->write_iter(call, from);
}

/* For a regular file of NFS that nobody uses yet. */
void ssi_nfs_append_through(struct file *f)
{
	/* NFS 4 has operations of its own. While a file uses one of these tables, it only gets the same contents again. */
	static struct file_operations tables[2];
	struct file_operations *table = &tables[NFS_PROTO(file_inode(f))->version == 4], ops = *f->f_op;

	ops.owner = THIS_MODULE;
	ops.write_iter = append_through;
	*table = ops;
	if (fops_get(table))
		replace_fops(f, table);
}

/* Writes the mount point of `f`, or else of the working directory of `t`, to the end of `to`. Returns where it begins, or -1. */
int ssi_nfs_mount_of(struct task_struct *t, struct file *f, char *to, int max, u32 *dev)
{
	struct path pwd = {};
	struct vfsmount *mnt;
	char *name = NULL;

	task_lock(t);
	if (!f && t->fs)
		get_fs_pwd(t->fs, &pwd);
	task_unlock(t);
	mnt = f ? f->f_path.mnt : pwd.mnt;
	if (mnt && mnt->mnt_sb->s_magic == NFS_SUPER_MAGIC) {
		*dev = mnt->mnt_sb->s_dev;
		name = d_path(&(struct path){ .mnt = mnt, .dentry = mnt->mnt_root }, to, max);
	}
	path_put(&pwd);
	return IS_ERR_OR_NULL(name) ? -1 : name - to;
}

struct stat_call {
	struct kstat *stat;
	u32 dev;
};

/* Probes nfs_getattr(idmap, path, stat, ...). Its return is probed only if the result is 0. */
static int stat_begins(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	const u32 dev = ((struct path *)ftrace_regs_get_argument(regs, 1))->dentry->d_sb->s_dev;
	struct stat_call *c = data;

	c->stat = (struct kstat *)ftrace_regs_get_argument(regs, 2);
	c->dev = ssi_rs_shown_device(current->tgid, dev);
	return c->dev == dev;
}

static void stat_ends(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	const struct stat_call *c = data;

	c->stat->dev = c->dev;
}

static struct fprobe probe = {
	.entry_handler = stat_begins,
	.exit_handler = stat_ends,
	.entry_data_size = sizeof(struct stat_call),
};

int ssi_nfs_probe(void)
{
	static DEFINE_MUTEX(once);
	const char *name = "nfs_getattr";

	guard(mutex)(&once);
	return probe.hlist_array ? 0 : register_fprobe_syms(&probe, &name, 1);
}

void ssi_nfs_unprobe(void)
{
	unregister_fprobe(&probe);
}
