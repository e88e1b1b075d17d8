/* SPDX-License-Identifier: GPL-2.0-only */
/* What is a macro in the kernel, at least in one with lockdep. */
#ifndef SSI_WORK_H
#define SSI_WORK_H

#include <linux/delay.h>
#include <linux/kthread.h>
#include <linux/module.h>
#include <linux/rtmutex.h>
#include <linux/sched/mm.h>
#include <linux/version.h>
#include <linux/workqueue.h>

static inline struct workqueue_struct *ssi_workqueue(int max_active, bool is_urgent)
{
	return alloc_workqueue("ssi", WQ_UNBOUND | (is_urgent ? WQ_HIGHPRI : 0), max_active);
}

static inline void ssi_rt_mutex_lock(struct rt_mutex *lock)
{
	rt_mutex_lock(lock);
}

static inline void ssi_rt_mutex_assert_held(struct rt_mutex *lock)
{
	lockdep_assert_held(lock);
}

static inline void ssi_synchronize_rcu_tasks(void)
{
	synchronize_rcu_tasks();
}

/* Like prepare_to_wait_exclusive(), but the task that came last is woken first. */
static inline void ssi_wait_last_first(struct wait_queue_head *head, struct wait_queue_entry *entry, int state)
{
	guard(spinlock_irqsave)(&head->lock);
	if (list_empty(&entry->entry))
		__add_wait_queue_exclusive(head, entry);
	set_current_state(state);
}

#endif
