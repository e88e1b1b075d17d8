/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/task/running.rs calls. */
#ifndef SSI_RUNNING_H
#define SSI_RUNNING_H

#include <linux/types.h>

struct sched_attr;
struct task_struct;

int ssi_io_priority_get(struct task_struct *t);
int ssi_affinity_set(struct task_struct *t, const u64 *mask, u32 words);
int ssi_limits_get(struct task_struct *t, u64 (*limits)[2]);
int ssi_limit_replace(struct task_struct *t, u32 which, const u64 *from, const u64 *to);
void ssi_scheduling_get(struct task_struct *t, struct sched_attr *a);

#endif
