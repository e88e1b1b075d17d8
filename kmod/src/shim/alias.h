/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * An alias is a file in the /dev/shm of one node, or System V memory of one node, that leads to a segment. It has no pages
 * of its own. Memory that programs can find leaves one behind when it becomes a segment, and each node to which one of its
 * users moves gets another. To remove one is to remove all.
 *
 * An alias does not keep its node a member. The segment has a hidden name instead, so it stays when its last user has gone.
 */
#ifndef SSI_ALIAS_H
#define SSI_ALIAS_H

#include <linux/cleanup.h>
#include <linux/completion.h>
#include <linux/fs.h>
#include <linux/fsnotify_backend.h>
#include <linux/path.h>
#include <linux/refcount.h>
#include <linux/workqueue.h>
#include "segment.h"

/* Room for the path of an alias, or for its ID as text. */
#define SSI_ALIAS_NAME_BYTES 272

struct ssi_alias {
	refcount_t refs;	/* of its maker, its mark, its removal, and each task that uses it */
	struct hlist_node by_inode, by_segment, by_id;
	/* The inode in a tmpfs, while it is in `by_inode`; for a file also its mount. */
	struct inode *inode;
	struct vfsmount *mnt;
	/* For System V memory: its ID, otherwise -1; and the kernel's file of it, until the alias is decided. */
	int id;
	struct file *memory;
	/* Tells when the inode loses a name, and when it ends. */
	struct fsnotify_mark mark;
	bool has_mark;

	struct path segment;
	bool has_named;		/* whether the segment may have its hidden name */
	/* Whoever wants the memory waits until it is decided whether this is an alias. */
	struct completion decided;
	bool is_live;

	atomic_t is_removed;
	struct work_struct removal;
	struct completion removed;	/* on all nodes */
};

/* alias.c */
int ssi_aliases_open(void);
void ssi_aliases_close(void);
struct ssi_alias *ssi_alias_begin(struct file *f);
int ssi_alias_prepare(struct ssi_alias *a, struct file *segment, bool is_first);
void ssi_alias_end(struct ssi_alias *a, bool is_live);
struct ssi_alias *ssi_alias_of_inode(const struct inode *inode);
struct ssi_alias *ssi_alias_of_id(int id);
void ssi_alias_put(struct ssi_alias *a);
bool ssi_has_aliases(void);
int ssi_alias_wait(struct ssi_alias *a);
int ssi_alias_refresh(struct ssi_alias *a);
void ssi_alias_remove(struct ssi_alias *a);
int ssi_alias_name(u64 segment, char *to);
int ssi_aliases_follow(u64 segment);
DEFINE_FREE(alias, struct ssi_alias *, if (_T) ssi_alias_put(_T))

/* The same file, for sys/mm/alias.rs. */
int ssi_alias_adopt(struct file *f, struct file *segment);
bool ssi_alias_exists(u64 segment);
int ssi_alias_path(u64 segment, char *to, int max);
void ssi_alias_remove_here(u64 segment, bool only_if_nameless);
u64 ssi_alias_attachments(u64 segment);
void ssi_alias_follow(u64 segment);
bool ssi_alias_creator(u64 segment, u32 *ids);
void ssi_alias_set_creator(u64 segment, const u32 *ids, u32 pid);

/* alias_file.c */
extern const struct file_operations *ssi_tmpfs_fops;
bool ssi_alias_gate(struct inode *inode, bool has_name);
void ssi_alias_ungate(struct inode *inode);

/* alias_sysv.c */
struct ssi_sysv_facts {
	u64 attachments;
	u32 mode, uid, gid, creator_uid, creator_gid;
	bool is_removed, is_locked;
};

bool ssi_sysv_facts(int id, const struct inode *inode, struct ssi_sysv_facts *facts);
struct file *ssi_sysv_gate(struct file *attached);
void ssi_sysv_ungate(struct file *memory, bool is_live);
void ssi_sysv_exchange(struct vm_area_struct *vma, struct file *segment);
void ssi_sysv_attached(u64 address);
bool ssi_sysv_next_part(u64 address, struct file **attached, u64 *start, u64 *end);
void ssi_sysv_remove(int id, const struct inode *inode);
void ssi_sysv_set_rights(int id, const struct inode *inode, u32 mode, u32 uid, u32 gid);
void ssi_sysv_set_creator(int id, const struct inode *inode, u32 uid, u32 gid, u32 pid);

/* alias_calls.c */
int ssi_alias_probe_start(void);
void ssi_alias_probe_stop(void);
void ssi_alias_return_when_removed(struct ssi_alias *a);

/* A segment has no access control list. A tmpfs keeps all of its lists in the inode. */
static inline bool ssi_has_acl(const struct inode *inode)
{
	struct posix_acl *acl = READ_ONCE(inode->i_acl);

	return acl && !is_uncached_acl(acl);
}

static inline u64 ssi_alias_segment(const struct ssi_alias *a)
{
	return d_inode(a->segment.dentry)->i_ino;
}

static inline bool ssi_alias_is_sysv(const struct ssi_alias *a)
{
	return a->id >= 0;
}

#endif
