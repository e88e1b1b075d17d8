// SPDX-License-Identifier: GPL-2.0-only
/* Waits for children that are on another node. */
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/timer.h>
#include <linux/wait.h>
#include "task.h"

/* Interrupts a thread, as task work does, when a child of its process changes or when the timer expires. */
struct ssi_waiter {
	struct wait_queue_entry entry;
	struct timer_list timer;
	struct task_struct *task;
};

static int waiter_woken(struct wait_queue_entry *entry, unsigned int mode, int flags, void *key)
{
	set_tsk_thread_flag(entry->private, TIF_NOTIFY_SIGNAL);
	/* The thread must see the flag if this does not see it sleep. */
	smp_mb__after_atomic();
	return default_wake_function(entry, TASK_INTERRUPTIBLE, 0, NULL);
}

static void waiter_expired(struct timer_list *timer)
{
	waiter_woken(&container_of(timer, struct ssi_waiter, timer)->entry, 0, 0, NULL);
}

/* A waiter for the caller, or NULL. Does not sleep. */
struct ssi_waiter *ssi_waiter_new(u32 ms)
{
	struct ssi_waiter *w = kzalloc(sizeof(*w), GFP_ATOMIC);

	if (!w)
		return NULL;
	w->task = get_task_struct(current);
	init_waitqueue_func_entry(&w->entry, waiter_woken);
	w->entry.private = current;
	add_wait_queue(&current->signal->wait_chldexit, &w->entry);
	timer_setup(&w->timer, waiter_expired, 0);
	mod_timer(&w->timer, jiffies + msecs_to_jiffies(ms));
	return w;
}

void ssi_waiter_free(struct ssi_waiter *w)
{
	timer_delete_sync(&w->timer);
	remove_wait_queue(&w->task->signal->wait_chldexit, &w->entry);
	put_task_struct(w->task);
	kfree(w);
}

/* Wakes the waiters of the process of `t`. The kernel's own entries in this queue need a task as the key. */
void ssi_waiters_wake(struct task_struct *t)
{
	__wake_up(&t->signal->wait_chldexit, TASK_INTERRUPTIBLE, 0, t);
}

/* The caller's system call does not sleep, and is restarted if its result asks for that. */
void ssi_caller_interrupt(void)
{
	set_thread_flag(TIF_NOTIFY_SIGNAL);
}

/* Adds to the processor time of the children that the caller's process has reaped. */
void ssi_children_times_add(u64 user_ns, u64 system_ns)
{
	struct signal_struct *sig = current->signal;

	write_seqlock_irq(&sig->stats_lock);
	sig->cutime += user_ns;
	sig->cstime += system_ns;
	write_sequnlock_irq(&sig->stats_lock);
}
