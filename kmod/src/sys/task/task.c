// SPDX-License-Identifier: GPL-2.0-only
/* Tasks: finding them, giving them work, and noticing their end. Rust decides when these functions are called. */
#include <linux/delay.h>
#include <linux/pid_namespace.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <linux/tracepoint.h>
#include <linux/uaccess.h>
#include "task.h"

struct task_struct *ssi_task_find(u32 tid)
{
	struct task_struct *t;

	rcu_read_lock();
	t = pid_task(find_pid_ns(tid, &init_pid_ns), PIDTYPE_PID);
	if (t)
		get_task_struct(t);
	rcu_read_unlock();
	return t;
}

/* The main thread of a process, or the oldest other one if only the main thread has ended. NULL if `pid` is no process. */
struct task_struct *ssi_process_find(u32 pid)
{
	struct task_struct *leader, *t;

	guard(rcu)();
	leader = pid_task(find_pid_ns(pid, &init_pid_ns), PIDTYPE_TGID);
	if (!leader)
		return NULL;
	if (READ_ONCE(leader->exit_state))
		for_each_thread(leader, t)
			if (!(t->flags & PF_EXITING))
				return get_task_struct(t);
	return get_task_struct(leader);
}

void ssi_task_put(struct task_struct *t)
{
	put_task_struct(t);
}

u32 ssi_task_tgid(struct task_struct *t)
{
	return t->tgid;
}

u32 ssi_current_tid(void)
{
	return current->pid;
}

u32 ssi_current_tgid(void)
{
	return current->tgid;
}

/* Whether something waits until the caller returns to user mode, like the end of a file that it has closed. */
int ssi_has_work(void)
{
	return task_work_pending(current);
}

int ssi_signal_pending(void)
{
	return signal_pending(current);
}

int ssi_fatal_signal_pending(void)
{
	return fatal_signal_pending(current);
}

int ssi_task_threads(struct task_struct *leader, u32 *tids, int max)
{
	struct task_struct *t;
	int n = 0;

	rcu_read_lock();
	for_each_thread(leader, t) {
		if (t->exit_state || (t->flags & PF_EXITING))
			continue;
		if (n < max)
			tids[n] = t->pid;
		n++;
	}
	rcu_read_unlock();
	return n;
}

/* Whether a thread is ending (1), or has ended (2). It may be gone. */
int ssi_thread_ending(u32 tid)
{
	struct task_struct *t;
	int r = 2;

	rcu_read_lock();
	t = pid_task(find_pid_ns(tid, &init_pid_ns), PIDTYPE_PID);
	if (t)
		r = READ_ONCE(t->exit_state) ? 2 : !!(t->flags & PF_EXITING);
	rcu_read_unlock();
	return r;
}

/* The same for all threads of a process. */
int ssi_process_ending(u32 pid)
{
	struct task_struct *t, *leader;
	int r = 2;

	rcu_read_lock();
	leader = pid_task(find_pid_ns(pid, &init_pid_ns), PIDTYPE_PID);
	if (leader)
		for_each_thread(leader, t)
			if (!READ_ONCE(t->exit_state))
				r = min(r, !!(t->flags & PF_EXITING));
	rcu_read_unlock();
	return r;
}

struct ssi_work {
	struct callback_head cb;
	void *arg;
};

static void ssi_work_fn(struct callback_head *cb)
{
	struct ssi_work *w = container_of(cb, struct ssi_work, cb);
	void *arg = w->arg;

	kfree(w);
	ssi_rs_task_work(arg);
}

/* Has `t` call ssi_rs_task_work(arg). Returns 0 or an errno. */
int ssi_task_work_add(struct task_struct *t, void *arg, int mode, gfp_t gfp)
{
	struct ssi_work *w = kmalloc(sizeof(*w), gfp);
	int r;

	if (!w)
		return -ENOMEM;
	w->arg = arg;
	init_task_work(&w->cb, ssi_work_fn);
	r = task_work_add(t, &w->cb, mode);
	if (r)
		kfree(w);
	return r;
}

int ssi_twa_signal(void)
{
	return TWA_SIGNAL;
}

int ssi_twa_resume(void)
{
	return TWA_RESUME;
}

int ssi_twa_none(void)
{
	return TWA_NONE;
}

static void ssi_nothing_fn(struct callback_head *cb)
{
	kfree(cb);
}

/* Makes the caller handle signals, and so restart system calls, before it returns to user mode. */
int ssi_pass_signals(void)
{
	struct callback_head *cb = kmalloc(sizeof(*cb), GFP_KERNEL);
	int r;

	if (!cb)
		return -ENOMEM;
	init_task_work(cb, ssi_nothing_fn);
	r = task_work_add(current, cb, TWA_SIGNAL);
	if (r)
		kfree(cb);
	return r;
}

int ssi_exiting(void)
{
	return !!(current->flags & PF_EXITING);
}

int ssi_exit_code(struct task_struct *t)
{
	struct signal_struct *s = t->signal;

	if (s->flags & SIGNAL_GROUP_EXIT)
		return s->group_exit_code;
	return t->group_leader->exit_code;
}

void ssi_copy_comm(struct task_struct *t, u8 *comm)
{
	task_lock(t);
	strscpy_pad(comm, t->comm, TASK_COMM_LEN);
	task_unlock(t);
}

int ssi_user_write(u64 to, const void *from, size_t n)
{
	return copy_to_user((void __user *)to, from, n) ? -EFAULT : 0;
}

u64 ssi_ktime_ns(void)
{
	return ktime_get_ns();
}

void ssi_msleep(u32 ms)
{
	fsleep(1000ul * ms);
}

/* Whether the caller is a user task that still has its memory. */
int ssi_has_memory(void)
{
	return current->mm && !(current->flags & PF_KTHREAD);
}

struct mm_struct *ssi_mm_current_get(void)
{
	mmget(current->mm);
	return current->mm;
}

struct mm_struct *ssi_mm_of(struct task_struct *t)
{
	return get_task_mm(t);
}

void ssi_mm_put(struct mm_struct *mm)
{
	mmput(mm);
}

/* ---- The end of tasks, and of their programs. ---- */

static struct tracepoint *exit_tracepoint, *exec_tracepoint;

static void find_probed(struct tracepoint *tp, void *unused)
{
	if (!strcmp(tp->name, "sched_process_exit"))
		exit_tracepoint = tp;
	else if (!strcmp(tp->name, "sched_process_exec"))
		exec_tracepoint = tp;
}

static void exit_probe(void *data, struct task_struct *t, bool group_dead)
{
	/*
	 * The task may be ending because there is no free memory. It is about to release its own, so it may use the
	 * kernel's reserves. Without a report of its end, its parent on another node would wait for ever.
	 */
	unsigned int flags = memalloc_noreclaim_save();

	ssi_rs_exiting(t, t->pid, t->tgid, group_dead);
	memalloc_noreclaim_restore(flags);
}

static void exec_probe(void *data, struct task_struct *t, pid_t old_pid, struct linux_binprm *bprm)
{
	ssi_rs_executed(t, t->tgid);
}

void ssi_exit_probe_remove(void)
{
	tracepoint_probe_unregister(exec_tracepoint, exec_probe, NULL);
	tracepoint_probe_unregister(exit_tracepoint, exit_probe, NULL);
	tracepoint_synchronize_unregister();
}

int ssi_exit_probe_add(void)
{
	int r;

	for_each_kernel_tracepoint(find_probed, NULL);
	if (!exit_tracepoint || !exec_tracepoint)
		return -ENOENT;
	r = tracepoint_probe_register(exit_tracepoint, exit_probe, NULL);
	if (r)
		return r;
	r = tracepoint_probe_register(exec_tracepoint, exec_probe, NULL);
	if (r) {
		tracepoint_probe_unregister(exit_tracepoint, exit_probe, NULL);
		tracepoint_synchronize_unregister();
	}
	return r;
}
