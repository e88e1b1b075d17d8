/* SPDX-License-Identifier: GPL-2.0-only */
/* Macros of the kernel about tasks. */
#include <linux/delay.h>
#include <linux/hrtimer.h>
#include <linux/pid_namespace.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>

/* Where for_each_thread() begins. */
static inline struct task_struct *ssi_first_thread(struct task_struct *t)
{
	return list_first_or_null_rcu(&t->signal->thread_head, struct task_struct, thread_node);
}
