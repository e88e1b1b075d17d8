// SPDX-License-Identifier: GPL-2.0-only
/* The descendants of a process, and what decides how parents and children see each other. */
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/timer.h>
#include <linux/wait.h>
#include "task.h"

static struct task_struct *parent_of(struct task_struct *t)
{
	return rcu_dereference(t->real_parent)->group_leader;
}

static u32 state_of(struct task_struct *t)
{
	if (t->exit_state == EXIT_ZOMBIE && !thread_group_empty(t)) {
		/* Only its main thread has ended, or the others are about to. */
		return t->signal->flags & SIGNAL_GROUP_EXIT || t->signal->group_exec_task ||
		       !atomic_read(&t->signal->live) ? SSI_MEMBER_ENDING : SSI_MEMBER_ALIVE;
	}
	if (t->exit_state == EXIT_ZOMBIE)
		return SSI_MEMBER_ZOMBIE;
	/* A child of vfork() must run until it has memory of its own, because its parent waits for that. */
	if ((t->flags & PF_EXITING) || READ_ONCE(t->vfork_done))
		return SSI_MEMBER_ENDING;
	return SSI_MEMBER_ALIVE;
}

/*
 * Fills `v` with the process `root` and its descendants, parents first, and returns their number, which may be larger
 * than `max`. Modules cannot take the lock of the lists of children, so this looks at all processes.
 */
int ssi_family(u32 root, struct ssi_member *v, int max)
{
	struct task_struct *t, *p;
	int n = 0, steps;

	rcu_read_lock();
	for_each_process(t) {
		struct ssi_member *m = v + n;

		/* It was waited for, and its PID becomes free. */
		if (t->exit_state == EXIT_DEAD)
			continue;
		/* If one has more ancestors below the root, there are more than `max` members anyway. */
		steps = 0;
		for (p = t; p->pid > 1 && p->pid != root && steps <= SSI_MAX_MEMBERS; p = parent_of(p))
			steps++;
		if (p->pid != root || n++ >= max)
			continue;
		memset(m, 0, sizeof(*m));
		m->pid = t->pid;
		m->parent = parent_of(t)->pid;
		m->group = task_pgrp_nr_ns(t, &init_pid_ns);
		m->session = task_session_nr_ns(t, &init_pid_ns);
		m->exit_signal = t->exit_signal;
		m->state = state_of(t);
		m->status = t->signal->flags & SIGNAL_GROUP_EXIT ? t->signal->group_exit_code : t->exit_code;
		m->reaper = t->signal->is_child_subreaper;
	}
	rcu_read_unlock();
	return n;
}

/* The signal that the caller gets when its parent ends. Changes of credentials clear it. */
void ssi_parent_death_signal_set(int sig)
{
	current->pdeath_signal = sig;
}

/* Returns that signal of `t`, and replaces it unless `new` is negative. */
int ssi_parent_death_signal_of(struct task_struct *t, int new)
{
	return valid_signal(new) ? xchg(&t->pdeath_signal, new) : READ_ONCE(t->pdeath_signal);
}

/* Sets the signal that the parent of the caller gets when its process ends. There is no system call for that. */
void ssi_exit_signal_set(int sig)
{
	current->group_leader->exit_signal = sig;
}

/* ---- Waits for children that are on another node. ---- */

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

void ssi_sleep_interruptible(u32 ms)
{
	schedule_timeout_interruptible(msecs_to_jiffies(ms));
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
