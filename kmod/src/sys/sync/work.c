// SPDX-License-Identifier: GPL-2.0-only
/* Wrappers for workqueues, threads and allocation scopes. */
#include <linux/delay.h>
#include <linux/kthread.h>
#include <linux/module.h>
#include <linux/rcupdate.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/version.h>
#include <linux/wait.h>
#include <linux/workqueue.h>
#include "work.h"

/* The jobs of an `urgent` queue run before those of programs. */
struct workqueue_struct *ssi_workqueue(int max_active, int urgent)
{
	return alloc_workqueue("ssi", WQ_UNBOUND | (urgent ? WQ_HIGHPRI : 0), max_active);
}

void ssi_work_init(struct work_struct *work, work_func_t f)
{
	INIT_WORK(work, f);
}

void ssi_work_queue(struct workqueue_struct *wq, struct work_struct *work)
{
	queue_work(wq, work);
}

unsigned int ssi_noio_save(void)
{
	return memalloc_noio_save();
}

void ssi_noio_restore(unsigned int flags)
{
	memalloc_noio_restore(flags);
}

int ssi_thread_stopping(void)
{
	return (current->flags & PF_KTHREAD) && kthread_should_stop();
}

void ssi_sleep_us(u32 us)
{
	usleep_range_idle(us, us + us / 8);
}

/* ---- Threads of the module whose waits can be interrupted. ---- */

#define INTERRUPT SIGUSR1

/* Gives the caller the priority of an ordinary thread, and lets others interrupt it. */
void ssi_thread_interruptible(void)
{
	sched_set_normal(current, 0);
	allow_kernel_signal(INTERRUPT);
}

void ssi_thread_interrupt(struct task_struct *t)
{
	send_sig(INTERRUPT, t, 1);
}

void ssi_thread_settle(void)
{
	flush_signals(current);
}

struct task_struct *ssi_current_get(void)
{
	get_task_struct(current);
	return current;
}

/* Like prepare_to_wait_exclusive(), but the task that came last is woken first. */
void ssi_wait_last_first(struct wait_queue_head *head, struct wait_queue_entry *entry, int state)
{
	unsigned long flags;

	spin_lock_irqsave(&head->lock, flags);
	if (list_empty(&entry->entry))
		__add_wait_queue_exclusive(head, entry);
	set_current_state(state);
	spin_unlock_irqrestore(&head->lock, flags);
}

/* ---- The module itself. ---- */

int ssi_module_get(void)
{
	return try_module_get(THIS_MODULE);
}

void ssi_module_put(void)
{
	module_put(THIS_MODULE);
}

/* The version of the kernel for which the module is built, which is the one that runs: 0x703 for 7.3. */
u32 ssi_linux_series(void)
{
	return LINUX_VERSION_CODE >> 8;
}

/* Waits for all tasks that may still be between their last module_put() and the end of the module's code. */
void ssi_text_left(void)
{
	synchronize_rcu_tasks();
	rcu_barrier();
}

unsigned int ssi_processors(void)
{
	return num_online_cpus();
}
