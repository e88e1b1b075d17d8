// SPDX-License-Identifier: GPL-2.0-only
/* The caches and device numbers of an NFS client. This module does not depend on that of NFS: it uses only its structs. */
#include <linux/backing-dev.h>
#include <linux/filelock.h>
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

struct walk {
	kuid_t user;
	bool has_more;
};

/* Unwritten pages keep the context of the file through which they were changed. */
static bool was_changed_by(struct inode *inode, kuid_t user)
{
	struct nfs_open_context *c;

	guard(rcu)();
	list_for_each_entry_rcu(c, &NFS_I(inode)->open_files, list) {
		/* A context that is ending may have released its credentials. */
		if (c->mode & FMODE_WRITE && refcount_read(&c->lock_context.count) &&
		    (uid_eq(c->cred->uid, user) || uid_eq(c->cred->fsuid, user)))
			return true;
	}
	return false;
}

/* An inode is on one of these lists until the server has committed its data. NFS has no lists for single cgroups. */
static void write_closed(struct super_block *sb, void *arg)
{
	struct walk *w = arg;
	struct bdi_writeback *wb = &sb->s_bdi->wb;
	struct list_head *lists[] = { &wb->b_io, &wb->b_more_io, &wb->b_dirty };
	struct inode *closed[64], *inode;
	int n = 0;

	spin_lock(&wb->list_lock);
	for (int i = 0; i < ARRAY_SIZE(lists); i++) {
		list_for_each_entry_reverse(inode, lists[i], i_io_list) {
			if (inode->i_sb != sb || inode_is_open_for_write(inode) || !S_ISREG(inode->i_mode) ||
			    !nfs_have_writebacks(inode) || !was_changed_by(inode, w->user))
				continue;
			if (n == ARRAY_SIZE(closed))
				w->has_more = true;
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

bool ssi_nfs_write_closed(u32 user)
{
	struct file_system_type *types[] = { symbol_get(nfs_fs_type), symbol_get(nfs4_fs_type) };
	struct walk w = { .user = make_kuid(&init_user_ns, user) };

	for (int i = 0; i < ARRAY_SIZE(types); i++) {
		if (!types[i])
			continue;
		iterate_supers_type(types[i], write_closed, &w);
		module_put(types[i]->owner);
	}
	return w.has_more;
}

/* With a delegation, even utimensat(2) stays in the client. A write makes both times equal. A lease ends with the delegation. */
bool ssi_nfs_has_unsent_time(struct file *f)
{
	struct inode *inode = file_inode(f);
	const struct timespec64 mtime = inode_get_mtime(inode), ctime = inode_get_ctime(inode);
	const struct file_lock_context *locks = locks_inode_context(inode);

	return !timespec64_equal(&mtime, &ctime) && NFS_PROTO(inode)->have_delegation(inode, FMODE_WRITE, 0) &&
	       (!locks || list_empty_careful(&locks->flc_lease));
}

/* With a delegation, the server takes back only times between its grant and now. Others have to be set again afterwards. */
void ssi_nfs_return_delegation(struct file *f)
{
	struct iattr times = { .ia_valid = ATTR_ATIME | ATTR_ATIME_SET | ATTR_MTIME | ATTR_MTIME_SET };
	struct inode *inode = file_inode(f);
	struct kstat here, there;

	/* The lock keeps programs from changing the times in between. */
	if (!NFS_PROTO(inode)->have_delegation(inode, FMODE_WRITE, 0) || inode_lock_killable(inode))
		return;
	if (vfs_getattr_nosec(&f->f_path, &here, STATX_BASIC_STATS, 0))
		goto unlock;
	NFS_PROTO(inode)->return_delegation(inode);
	if (vfs_getattr_nosec(&f->f_path, &there, STATX_BASIC_STATS, AT_STATX_FORCE_SYNC) || here.size != there.size ||
	    timespec64_equal(&here.mtime, &there.mtime))
		goto unlock;
	times.ia_atime = here.atime;
	times.ia_mtime = here.mtime;
	/* Without an event for inotify. The server checks the rights. */
	inode->i_op->setattr(file_mnt_idmap(f), f->f_path.dentry, &times);
unlock:
	inode_unlock(inode);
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

/*
 * The names in a directory are valid while its counter stays the same. Any larger even number will do, so its upper bits can
 * say when it was raised here.
 */
#define RAISED_AT(time) ((time) << 20)

/* Ends the trust in what the client has learnt about an inode before a process of the caller's user has arrived. */
static void expire(struct inode *inode)
{
	const unsigned long arrival = ssi_rs_nfs_arrival(__kuid_val(current_fsuid()), __kuid_val(inode->i_uid), inode->i_mode);
	struct nfs_inode *n = NFS_I(inode);

	if (!arrival)
		return;
	if (time_in_range(READ_ONCE(n->read_cache_jiffies), jiffies - n->attrtimeo, arrival))
		WRITE_ONCE(n->read_cache_jiffies, jiffies - MAX_JIFFY_OFFSET);
	/* A client that gets a delegation with the new attributes takes the change for its own, and keeps the names. */
	if (S_ISDIR(inode->i_mode) && READ_ONCE(n->cache_change_attribute) < RAISED_AT(arrival + 1)) {
		guard(spinlock)(&inode->i_lock);
		n->cache_change_attribute = max(n->cache_change_attribute + 2, RAISED_AT(jiffies));
		if (inode->i_mapping->nrpages)
			n->cache_validity |= NFS_INO_INVALID_DATA;
	}
}

unsigned long ssi_nfs_now(void)
{
	return jiffies;
}

struct stat_call {
	struct kstat *stat;
	u32 dev;
};

/* The probed functions, in the order of their names. The client calls one of them before it relies on its cache. */
enum { PROBED_REVALIDATE, PROBED_GETATTR, PROBED_PERMISSION, PROBED_MAPPING };

/* The return is probed only if the result is 0. */
static int use_begins(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	const struct fprobe_hlist *places = READ_ONCE(fp->hlist_array);
	void *object = (void *)ftrace_regs_get_argument(regs, 1);
	struct stat_call *c = data;

	if (!places)
		return 1;
	if (ip == places->array[PROBED_GETATTR].addr) {
		struct inode *inode = d_inode(((struct path *)object)->dentry);

		expire(inode);
		c->stat = (struct kstat *)ftrace_regs_get_argument(regs, 2);
		c->dev = ssi_rs_shown_device(current->tgid, inode->i_sb->s_dev);
		return c->dev == inode->i_sb->s_dev;
	}
	if (ip == places->array[PROBED_MAPPING].addr)
		expire((struct inode *)ftrace_regs_get_argument(regs, 0));
	else if (ip == places->array[PROBED_REVALIDATE].addr || ip == places->array[PROBED_PERMISSION].addr)
		expire(object);
	return 1;
}

static void stat_ends(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	const struct stat_call *c = data;

	c->stat->dev = c->dev;
}

static struct fprobe probe = {
	.entry_handler = use_begins,
	.exit_handler = stat_ends,
	.entry_data_size = sizeof(struct stat_call),
};

static DEFINE_MUTEX(probe_lock);
static bool is_probed;

static void remove_probe(void)
{
	guard(mutex)(&probe_lock);
	if (is_probed)
		unregister_fprobe(&probe);
	is_probed = false;
}

/* The probe does not come back with the module. No mount is left that needs it, and the next arrival adds it again. */
static int module_changes(struct notifier_block *block, unsigned long state, void *module)
{
	if (state == MODULE_STATE_GOING && !strcmp(((struct module *)module)->name, "nfs"))
		remove_probe();
	return NOTIFY_DONE;
}

static struct notifier_block modules = { .notifier_call = module_changes, .priority = 1 };

int ssi_nfs_probe(void)
{
	const char *names[] = { "__nfs_revalidate_inode", "nfs_getattr", "nfs_permission", "nfs_revalidate_mapping" };
	static atomic_t is_notified;
	int r;

	/* It must not go before the notifier is there. */
	if (!symbol_get(nfs_fs_type))
		return -ENODEV;
	mutex_lock(&probe_lock);
	r = is_probed ? 0 : register_fprobe_syms(&probe, names, ARRAY_SIZE(names));
	is_probed = !r;
	mutex_unlock(&probe_lock);
	/* This takes the lock under which the notifier takes probe_lock. */
	if (!r && !atomic_xchg(&is_notified, 1))
		register_module_notifier(&modules);
	symbol_put(nfs_fs_type);
	return r;
}

void ssi_nfs_unprobe(void)
{
	unregister_module_notifier(&modules);
	remove_probe();
}
