// SPDX-License-Identifier: GPL-2.0-only
/* The caches and device numbers of an NFS client. This module does not depend on that of NFS: it uses only its structs. */
#include <linux/backing-dev.h>
#include <linux/filelock.h>
#include <linux/fs_struct.h>
#include <linux/magic.h>
#include <linux/module.h>
#include <linux/mount.h>
#include <linux/nfs_fs.h>
#include <linux/pagemap.h>
#include "generated/private/nfs4_lock_state.h"
#include "generated/private/nfs4_state.h"
#include "nfs.h"

/* From the private headers of fs/nfs/. */
#define NFS_LOCK_LOST 1
extern struct file_system_type nfs_fs_type, nfs4_fs_type;

/* Unlike fsync(2), this leaves an error for the program to find. The second step has the server commit. */
void ssi_write_back(struct inode *inode)
{
	filemap_fdatawrite(inode->i_mapping);
	filemap_fdatawait_keep_errors(inode->i_mapping);
	write_inode_now(inode, 1);
}

struct walk {
	kuid_t user;
	fl_owner_t ended;
	bool has_more;
};

/* Unwritten pages keep the context of the file through which they were changed. */
static bool is_due(struct inode *inode, const struct walk *w)
{
	struct nfs_open_context *c;

	guard(rcu)();
	list_for_each_entry_rcu(c, &NFS_I(inode)->open_files, list) {
		/* A context that is ending may have released its credentials. */
		if (c->mode & FMODE_WRITE && refcount_read(&c->lock_context.count) &&
		    (!inode_is_open_for_write(inode) || c->lock_context.lockowner == w->ended) &&
		    (uid_eq(c->cred->uid, w->user) || uid_eq(c->cred->fsuid, w->user)))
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
			if (inode->i_sb != sb || !S_ISREG(inode->i_mode) || !nfs_have_writebacks(inode) || !is_due(inode, w))
				continue;
			if (n == ARRAY_SIZE(closed))
				w->has_more = true;
			else if (igrab(inode))
				closed[n++] = inode;
		}
	}
	spin_unlock(&wb->list_lock);
	while (n--) {
		ssi_write_back(closed[n]);
		iput(closed[n]);
	}
}

bool ssi_nfs_write_closed(u32 user, unsigned long ended)
{
	struct file_system_type *types[] = { symbol_get(nfs_fs_type), symbol_get(nfs4_fs_type) };
	struct walk w = { .user = make_kuid(&init_user_ns, user), .ended = (fl_owner_t)ended };

	for (int i = 0; i < ARRAY_SIZE(types); i++) {
		if (!types[i])
			continue;
		iterate_supers_type(types[i], write_closed, &w);
		module_put(types[i]->owner);
	}
	return w.has_more;
}

bool ssi_nfs_has_delegation(struct inode *inode)
{
	return NFS_PROTO(inode)->have_delegation(inode, FMODE_WRITE, 0);
}

void ssi_nfs_return_delegation(struct inode *inode)
{
	NFS_PROTO(inode)->return_delegation(inode);
}

u32 ssi_nfs_handle(struct inode *inode)
{
	return nfs_fhandle_hash(NFS_FH(inode));
}

bool ssi_nfs_is_version_4(struct inode *inode)
{
	return NFS_PROTO(inode)->version == 4;
}

bool ssi_nfs_locks_locally(struct inode *inode, bool is_flock)
{
	return NFS_SERVER(inode)->flags & (is_flock ? NFS_MOUNT_LOCAL_FLOCK : NFS_MOUNT_LOCAL_FCNTL);
}

bool ssi_nfs4_has_lost_lock(struct file *f)
{
	struct nfs4_state *state = nfs_file_open_context(f)->state;
	struct nfs4_lock_state *l;

	if (!state)
		return false;
	guard(spinlock)(&state->state_lock);
	list_for_each_entry(l, &state->lock_states, ls_locks)
		if (test_bit(NFS_LOCK_LOST, &l->ls_flags))
			return true;
	return false;
}

bool ssi_nfs_has_leases(struct inode *inode)
{
	const struct file_lock_context *locks = locks_inode_context(inode);

	return locks && !list_empty_careful(&locks->flc_lease);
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

/* Ends the trust in what the client has learnt about an inode up to a time in jiffies. */
void ssi_nfs_expire(struct inode *inode, unsigned long arrival)
{
	struct nfs_inode *n = NFS_I(inode);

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
