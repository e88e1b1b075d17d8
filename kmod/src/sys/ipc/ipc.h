/* SPDX-License-Identifier: GPL-2.0-only */
/* System V semaphores and message queues. */
#ifndef SSI_IPC_H
#define SSI_IPC_H

#include <linux/types.h>
#include "generated/shared.h"

struct pid;
struct task_struct;

int ssi_ipc_next(u32 kind, int index, struct task_struct *const *tasks, int n, struct ssi_ipc_use *use);
int ssi_ipc_describe(u32 kind, u32 id, struct task_struct *const *tasks, int n, char *to, int max);
int ssi_ipc_restore(const struct ssi_ipc *o, const struct ssi_semaphore *values);

/* ipc_ids.c */
int ssi_ipc_ids_open(void);
void ssi_ipc_ids_close(void);
void ssi_ipc_for_each_asker(u32 kind, u32 id, void (*f)(struct pid *process, void *data), void *data);

#endif
