/* SPDX-License-Identifier: GPL-2.0-only */
/* Records that are also defined in image/ipc.rs and sys/ipc.rs. Both sides assert the sizes. */
#ifndef SSI_IPC_H
#define SSI_IPC_H

#include <linux/types.h>

struct pid;
struct task_struct;

/* image::ipc::IpcKind. The kernel has its tables in the same order. */
enum { SSI_IPC_SET, SSI_IPC_QUEUE };

/* image::ipc::IpcObject */
struct ssi_ipc {
	u32 kind, id, key, mode, gid, creator_gid, count, continues;
	u64 room;
	s64 changed, used[2];
	u32 users[2];
};

/* image::ipc::Semaphore */
struct ssi_semaphore {
	u32 index;
	s32 value;
	u32 pid;
};

/* sys::ipc::Use */
struct ssi_ipc_use {
	u32 id, theirs, others, waits, may_be_made, is_inherited;
};

int ssi_ipc_next(u32 kind, int index, struct task_struct *const *tasks, int n, struct ssi_ipc_use *use);
int ssi_ipc_describe(u32 kind, u32 id, struct task_struct *const *tasks, int n, char *to, int max);
int ssi_ipc_restore(const struct ssi_ipc *o, const struct ssi_semaphore *values);

/* ipc_ids.c */
int ssi_ipc_ids_open(void);
void ssi_ipc_ids_close(void);
void ssi_ipc_for_each_asker(u32 kind, u32 id, void (*f)(struct pid *process, void *data), void *data);

#endif
