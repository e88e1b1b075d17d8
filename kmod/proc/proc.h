/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * Inside ssi_proc.ko: instance.c has the mounts and their root, elsewhere.c the directories of remote processes. Both
 * stand on view.c, which asks ssi.ko for processes, and says who may see which of them.
 */
#ifndef SSI_PROC_H
#define SSI_PROC_H

#include <linux/fs.h>
#include "view.h"
#include "sys/compat.h"

/* Every call into ssi.ko is between these two. view_get() returns NULL while ssi.ko is not loaded. */
const struct ssi_view *view_get(int *held);
void view_put(int held);

/* Without ssi.ko, these behave as if there were no other nodes. */
int place_of(u32 pid);
void refresh(u32 wanted);
/* The first process on another node with at least this PID, or U32_MAX. */
u32 next_elsewhere(u32 from);

/* Creates and removes /proc/ssi_ends, which has nothing to do with the mounts. */
int ends_create(void);
void ends_remove(void);

/* Converts a name to a PID, as procfs does; 0 if it is none. */
u32 number_of(const struct qstr *name);
/*
 * Whether the caller may read private data of a process with this owner, by the kernel's rules for ptrace. `ns` is the
 * user namespace of the process. Those of other nodes are taken for the first one, which is the strictest.
 */
bool may_look(const struct ssi_view_owner *o, struct user_namespace *ns);
/* Whether both the mount's hidepid and that of its node let the caller see a process of another node. */
bool may_see(struct super_block *sb, const struct ssi_view_owner *o, int least);
/* Whether the mount's hidepid lets the caller see a process of this node. The caller holds the RCU read lock. */
bool may_see_here(struct super_block *sb, struct task_struct *t);

/*
 * elsewhere_directory() makes the entry /proc/PID of a process on another node. elsewhere_file() makes one for a file
 * of a guest whose contents differ from the kernel's.
 */
struct dentry *elsewhere_directory(struct dentry *dentry, u32 pid);
/* Makes a file that describes all machines together. */
struct dentry *machine_file(struct dentry *dentry, u32 file);
struct dentry *elsewhere_file(struct dentry *dentry, u32 pid, u32 file);

#endif
