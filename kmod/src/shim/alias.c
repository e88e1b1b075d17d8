// SPDX-License-Identifier: GPL-2.0-only
/* The aliases of this node: how they begin, how they are found, and how they are removed. */
#include <linux/delay.h>
#include <linux/file.h>
#include <linux/hashtable.h>
#include <linux/module.h>
#include <linux/mount.h>
#include <linux/shmem_fs.h>
#include <linux/slab.h>
#include "alias.h"
#include "conversion.h"
#include "sys/fs/file.h"

/* Maximum number of aliases on a node. */
#define MAX_ALIASES 65536
/* How often to try again to remove a hidden name. Each try waits for the leader for up to 90 s. */
#define TRIES 10

/* The lock is taken before those of inodes and of System V objects. */
static DEFINE_HASHTABLE(by_inode, 10);
static DEFINE_HASHTABLE(by_segment, 10);
static DEFINE_HASHTABLE(by_id, 10);
static DEFINE_SPINLOCK(aliases_lock);
static unsigned int count;

static struct fsnotify_group *watcher;
static struct workqueue_struct *removals;

static struct ssi_alias *get(struct ssi_alias *a)
{
	refcount_inc(&a->refs);
	return a;
}

/* May sleep. */
void ssi_alias_put(struct ssi_alias *a)
{
	if (!refcount_dec_and_test(&a->refs))
		return;
	path_put(&a->segment);
	mntput(a->mnt);
	kfree(a);
	module_put(THIS_MODULE);
}

/* ---- To find one. All these return a reference, or NULL. ---- */

bool ssi_has_aliases(void)
{
	return READ_ONCE(count);
}

struct ssi_alias *ssi_alias_of_inode(const struct inode *inode)
{
	struct ssi_alias *a;

	guard(spinlock)(&aliases_lock);
	hash_for_each_possible(by_inode, a, by_inode, (unsigned long)inode)
		if (a->inode == inode)
			return get(a);
	return NULL;
}

/* The inode of System V memory may outlive it for a moment, and other memory may have its ID by then. */
static bool exists(const struct ssi_alias *a)
{
	struct ssi_sysv_facts unused;

	return ssi_alias_is_sysv(a) ? ssi_sysv_facts(a->id, a->inode, &unused) : !atomic_read(&a->is_removed);
}

struct ssi_alias *ssi_alias_of_id(int id)
{
	struct ssi_alias *a;

	guard(spinlock)(&aliases_lock);
	hash_for_each_possible(by_id, a, by_id, id)
		if (a->id == id && exists(a))
			return get(a);
	return NULL;
}

/* Also sets `inode`, with a reference. The caller ends that one first, because the alias keeps the file system mounted. */
static struct ssi_alias *of_segment(u64 segment, struct inode **inode)
{
	struct ssi_alias *a;

	guard(spinlock)(&aliases_lock);
	hash_for_each_possible(by_segment, a, by_segment, segment)
		if (ssi_alias_segment(a) == segment && exists(a)) {
			/* The mark has a reference for as long as the alias is listed. */
			ihold(a->inode);
			*inode = a->inode;
			return get(a);
		}
	*inode = NULL;
	return NULL;
}

/* Waits until it is decided. Returns 1 for an alias, 0 if the memory has stayed what it was, or EINTR. */
int ssi_alias_wait(struct ssi_alias *a)
{
	return wait_for_completion_killable(&a->decided) ? -EINTR : a->is_live;
}

/* ---- The hidden name of the segment. ---- */

static void hidden_name(const struct ssi_alias *a, struct ssi_segment_name *name)
{
	memset(name, 0, sizeof(*name));
	name->directory = SSI_SEGMENT_HIDDEN;
	snprintf(name->text, sizeof(name->text), "%llu", ssi_alias_segment(a));
}

static int set_name(const struct ssi_alias *a, bool has)
{
	struct ssi_segment_name name;

	hidden_name(a, &name);
	return ssi_rs_segment_rename(ssi_alias_segment(a), has ? NULL : &name, has ? &name : NULL, 0, false);
}

/* Gets the attributes of the segment, of which only members hear. ENOENT: it was removed, or lost with its node. */
int ssi_alias_refresh(struct ssi_alias *a)
{
	struct ssi_segment_attributes attributes;
	struct ssi_segment_name name;
	int r;

	hidden_name(a, &name);
	r = ssi_rs_segment_lookup(&name, &attributes);
	if (!r)
		ssi_segment_update(d_inode(a->segment.dentry), &attributes);
	return r;
}

/* ---- Removal. ---- */

/* Returns whether the segment no longer has its hidden name. ESTALE: another node was first. */
static bool unname(struct ssi_alias *a)
{
	const int r = a->has_named ? set_name(a, false) : 0;

	return !r || r == -ESTALE;
}

/* The name goes first. So a node that gets an alias meanwhile either finds the segment without it, or is told. */
static void remove_elsewhere(struct work_struct *work)
{
	struct ssi_alias *a = container_of(work, struct ssi_alias, removal);
	bool is_unnamed;
	u64 unused;

	wait_for_completion(&a->decided);
	is_unnamed = unname(a);
	if (a->has_named && a->is_live && ssi_rs_segment_ask_all(ssi_alias_segment(a), SSI_ASK_REMOVE_ALIAS, &unused))
		pr_warn("ssi: segment %llu: another node may keep an alias that was removed\n", ssi_alias_segment(a));
	complete_all(&a->removed);
	for (int left = TRIES; !is_unnamed && left; left--) {
		msleep(MSEC_PER_SEC);
		is_unnamed = unname(a);
	}
	if (!is_unnamed)
		pr_warn("ssi: segment %llu was removed, but stays until its node boots\n", ssi_alias_segment(a));
	ssi_alias_put(a);
}

/* A program has removed an alias here. Has the others removed, too. Does not sleep. */
void ssi_alias_remove(struct ssi_alias *a)
{
	if (!atomic_xchg(&a->is_removed, true))
		queue_work(removals, &get(a)->removal);
}

/* Removes the alias of a segment on this node only. For `only_if_nameless`, the node must be a member. */
void ssi_alias_remove_here(u64 segment, bool only_if_nameless)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);
	const bool is_due = a && !(only_if_nameless && d_inode(a->segment.dentry)->i_nlink);

	if (is_due && !atomic_xchg(&a->is_removed, true)) {
		if (ssi_alias_is_sysv(a))
			ssi_sysv_remove(a->id, inode);
		else
			ssi_names_delete(a->mnt, inode);
		complete_all(&a->removed);
	}
	iput(inode);
}

static void unlist(struct ssi_alias *a)
{
	ssi_alias_ungate(a->inode);
	guard(spinlock)(&aliases_lock);
	hash_del(&a->by_inode);
	hash_del(&a->by_segment);
	hash_del(&a->by_id);
	count--;
}

static int changed(struct fsnotify_mark *mark, u32 mask, struct inode *inode, struct inode *dir, const struct qstr *name,
		   u32 cookie)
{
	struct ssi_alias *a = container_of(mark, struct ssi_alias, mark);

	if (!ssi_alias_is_sysv(a) && !READ_ONCE(a->inode->i_nlink) && !atomic_read(&a->is_removed)) {
		ssi_alias_remove(a);
		ssi_alias_return_when_removed(a);
	}
	return 0;
}

/* Nothing leads to the inode any more. */
static void ended(struct fsnotify_mark *mark, struct fsnotify_group *group)
{
	struct ssi_alias *a = container_of(mark, struct ssi_alias, mark);

	unlist(a);
	/* If no probe has seen the removal, as that by a 32-bit program. */
	ssi_alias_remove(a);
}

static void free_mark(struct fsnotify_mark *mark)
{
	ssi_alias_put(container_of(mark, struct ssi_alias, mark));
}

static const struct fsnotify_ops watcher_ops = {
	.handle_inode_event = changed,
	.freeing_mark = ended,
	.free_mark = free_mark,
};

/* ---- The beginning. ---- */

static int list(struct ssi_alias *a)
{
	guard(spinlock)(&aliases_lock);
	if (count == MAX_ALIASES)
		return -ENOSPC;
	if (!ssi_alias_gate(a->inode, !ssi_alias_is_sysv(a)))
		return -EBUSY;
	hash_add(by_inode, &a->by_inode, (unsigned long)a->inode);
	if (ssi_alias_is_sysv(a))
		hash_add(by_id, &a->by_id, a->id);
	count++;
	return 0;
}

/*
 * Begins to make an alias of a file with a name, or of attached System V memory. From now on, whoever opens or attaches it waits
 * for ssi_alias_end(); ssi_shared_files() counts those who were faster. The caller keeps `f` until then.
 */
struct ssi_alias *ssi_alias_begin(struct file *f)
{
	struct ssi_alias *a = kzalloc(sizeof(*a), GFP_KERNEL);
	int r;

	if (!a)
		return ERR_PTR(-ENOMEM);
	__module_get(THIS_MODULE);
	refcount_set(&a->refs, 1);
	init_completion(&a->decided);
	init_completion(&a->removed);
	INIT_WORK(&a->removal, remove_elsewhere);
	a->inode = file_inode(f);
	a->id = ssi_is_attached(f) ? a->inode->i_ino : -1;
	if (!ssi_alias_is_sysv(a))
		a->mnt = mntget(f->f_path.mnt);
	r = list(a);
	if (r) {
		ssi_alias_put(a);
		return ERR_PTR(r);
	}
	if (ssi_alias_is_sysv(a))
		a->memory = ssi_sysv_gate(f);
	smp_mb();
	return a;
}

static int watch(struct ssi_alias *a)
{
	int r;

	fsnotify_init_mark(&get(a)->mark, watcher);
	a->mark.mask = FS_ATTRIB;
	r = fsnotify_add_inode_mark(&a->mark, a->inode, 0);
	a->has_mark = !r;
	if (r)
		fsnotify_put_mark(&a->mark);
	return r;
}

/*
 * Does all that can fail. `is_first`: the segment is new, and gets its hidden name unless the memory is removed already.
 * EAGAIN: the memory has just changed.
 */
int ssi_alias_prepare(struct ssi_alias *a, struct file *segment, bool is_first)
{
	struct ssi_sysv_facts facts;
	int r;

	a->segment = segment->f_path;
	path_get(&a->segment);
	r = watch(a);
	if (r)
		return r;
	if (!ssi_alias_is_sysv(a)) {
		if (!READ_ONCE(a->inode->i_nlink) || ssi_has_acl(a->inode))
			return -EAGAIN;
	} else if (!ssi_sysv_facts(a->id, a->inode, &facts)) {
		return -EAGAIN;
	} else if (facts.is_removed) {
		return 0;
	}
	a->has_named = true;
	return is_first ? set_name(a, true) : 0;
}

/* Decides whether it is an alias, and ends the caller's reference. Nobody may have the old pages mapped if it is one. */
void ssi_alias_end(struct ssi_alias *a, bool is_live)
{
	if (is_live) {
		scoped_guard(spinlock, &a->inode->i_lock) {
			/* The kernel remembers that the inode had no function of its own to check permissions. */
			a->inode->i_opflags &= ~IOP_FASTPERM;
			/* To clear these bits, truncate(2) would give this mode to the segment. */
			a->inode->i_mode &= ~(S_ISUID | S_ISGID);
		}
		/* If the name was deleted meanwhile, Linux 7.2 may have ended the mark already. */
		scoped_guard(spinlock, &aliases_lock)
			if (hash_hashed(&a->by_inode))
				hash_add(by_segment, &a->by_segment, ssi_alias_segment(a));
	}
	if (a->memory)
		ssi_sysv_ungate(a->memory, is_live);
	if (!a->has_mark)
		unlist(a);
	else if (!is_live)
		fsnotify_destroy_mark(&a->mark, watcher);
	if (a->has_mark)
		fsnotify_put_mark(&a->mark);
	smp_store_release(&a->is_live, is_live);
	complete_all(&a->decided);
	/* shmat(2) and shmdt(2) need the size. */
	if (is_live && !ssi_alias_is_sysv(a))
		i_size_write(a->inode, 0);
	if (is_live)
		shmem_truncate_range(a->inode, 0, -1);
	ssi_alias_put(a);
}

/* Makes an alias of new, empty memory, which only the caller has. EBUSY: somebody else has found it. */
int ssi_alias_adopt(struct file *f, struct file *segment)
{
	struct ssi_alias *a;
	u32 owner;
	int r;

	if (!ssi_is_cluster_memory(file_inode(segment)) || !shmem_mapping(f->f_mapping))
		return -EINVAL;
	/* Its owner can remove it on all nodes. */
	if (!ssi_memory_alias_owner(f, &owner) || owner != i_uid_read(file_inode(segment)))
		return -EPERM;
	a = ssi_alias_begin(f);
	if (IS_ERR(a))
		return PTR_ERR(a);
	r = ssi_shared_files(f) > 1 + ssi_alias_is_sysv(a) ? -EBUSY : ssi_alias_prepare(a, segment, false);
	/* The name belongs to the other aliases. */
	if (r)
		a->has_named = false;
	ssi_alias_end(a, !r);
	/* The rights may have changed since the process has left its old node. */
	if (!r)
		ssi_alias_follow(file_inode(segment)->i_ino);
	return r;
}

/* ---- Questions about the alias of a segment. ---- */

bool ssi_alias_exists(u64 segment)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);

	iput(inode);
	return a;
}

/* Writes its path in /dev/shm to `to`. Returns the length, 0 if there is none. */
int ssi_alias_path(u64 segment, char *to, int max)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);
	const int n = a && a->mnt ? ssi_shared_name_of(a->mnt, inode, to, max) : 0;

	iput(inode);
	return n;
}

/* Writes what people call it to `to`, which has SSI_ALIAS_NAME_BYTES. Returns the length, 0 if there is no alias. */
int ssi_alias_name(u64 segment, char *to)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);

	iput(inode);
	if (a && ssi_alias_is_sysv(a))
		return scnprintf(to, SSI_ALIAS_NAME_BYTES, "sysv:%d", a->id);
	return ssi_alias_path(segment, to, SSI_ALIAS_NAME_BYTES);
}

/* How often it is attached on this node. */
u64 ssi_alias_attachments(u64 segment)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);
	struct ssi_sysv_facts facts;
	const bool is_known = a && ssi_sysv_facts(a->id, inode, &facts);

	iput(inode);
	return is_known ? facts.attachments : 0;
}

/* The user and the group that have created System V memory. */
bool ssi_alias_creator(u64 segment, u32 *ids)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);
	struct ssi_sysv_facts facts = {};
	const bool is_known = a && ssi_sysv_facts(a->id, inode, &facts);

	iput(inode);
	ids[0] = facts.creator_uid;
	ids[1] = facts.creator_gid;
	return is_known;
}

void ssi_alias_set_creator(u64 segment, const u32 *ids, u32 pid)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);

	if (a)
		ssi_sysv_set_creator(a->id, inode, ids[0], ids[1], pid);
	iput(inode);
}

/* Gives the alias what this node knows of the rights of its segment. Those of a file only decide who may delete it. */
void ssi_alias_follow(u64 segment)
{
	struct inode *inode;
	struct ssi_alias *a __free(alias) = of_segment(segment, &inode);

	if (a) {
		struct inode *from = d_inode(a->segment.dentry);

		guard(spinlock)(&from->i_lock);
		if (ssi_alias_is_sysv(a))
			ssi_sysv_set_rights(a->id, inode, from->i_mode, i_uid_read(from), i_gid_read(from));
		else
			WRITE_ONCE(inode->i_uid, from->i_uid);
	}
	iput(inode);
}

/* The rights of a segment have changed. If it has aliases, these follow on all nodes. */
int ssi_aliases_follow(u64 segment)
{
	u64 unused;

	if (!ssi_alias_exists(segment))
		return 0;
	ssi_alias_follow(segment);
	return ssi_rs_segment_ask_all(segment, SSI_ASK_FOLLOW, &unused);
}

int ssi_aliases_open(void)
{
	removals = alloc_workqueue("ssi-aliases", WQ_UNBOUND, 0);
	if (!removals)
		return -ENOMEM;
	watcher = fsnotify_alloc_group(&watcher_ops, 0);
	if (IS_ERR(watcher))
		destroy_workqueue(removals);
	return PTR_ERR_OR_ZERO(watcher);
}

/* Each alias keeps the module loaded, so none is left. The tasks that have freed the last ones may still run its code. */
void ssi_aliases_close(void)
{
	destroy_workqueue(removals);
	fsnotify_wait_marks_destroyed();
	fsnotify_put_group(watcher);
}
