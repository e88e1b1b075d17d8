/* SPDX-License-Identifier: GPL-2.0-only */
/* System V semaphores and message queues. */
#ifndef SSI_IPC_H
#define SSI_IPC_H

#include <linux/ipc_namespace.h>
#include "generated/shared.h"

struct pid;
struct task_struct;

u64 ssi_stack_start(struct task_struct *t);
int ssi_ipc_next(u32 kind, int index, struct task_struct *const *tasks, int n, struct ssi_ipc_use *use);
int ssi_ipc_describe(u32 kind, u32 id, struct task_struct *const *tasks, int n, char *to, int max);
int ssi_ipc_restore(const struct ssi_ipc *o, const struct ssi_semaphore *values);

static inline void *ssi_ipc_table(u32 kind)
{
	return &init_ipc_ns.ids[kind];
}

/* Implemented in askers.rs. */
u32 ssi_rs_next_asker(u32 kind, u32 id, u32 pid);
struct inode;
bool ssi_mqueue_look(struct inode *inode, u32 *capacity, u32 *message_bytes);
int ssi_mqueue_messages(struct inode *inode, char *to, int max);

#endif
