// SPDX-License-Identifier: GPL-2.0-only
/*
 * How threads run: priorities, scheduling, processors and limits. The callers of these functions have checked that the
 * change is permitted: they act for a caller on another node, and have more rights than he has.
 */
#include <linux/cgroup.h>
#include <linux/cpumask.h>
#include <linux/iocontext.h>
#include <linux/ioprio.h>
#include <linux/nospec.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <uapi/linux/sched/types.h>
#include "running.h"
#include "task.h"

int ssi_io_priority_get(struct task_struct *t)
{
	int r = IOPRIO_DEFAULT;

	task_lock(t);
	if (t->io_context)
		r = t->io_context->ioprio;
	task_unlock(t);
	return r;
}

/* All resource limits of a process, soft and hard. Returns 0 if it has ended. */
int ssi_limits_get(struct task_struct *t, u64 (*limits)[2])
{
	struct sighand_struct *h;
	unsigned long flags;
	int i;

	h = ssi_signals_lock(t, &flags);
	if (!h)
		return 0;
	for (i = 0; i < RLIM_NLIMITS; i++) {
		limits[i][0] = t->signal->rlim[i].rlim_cur;
		limits[i][1] = t->signal->rlim[i].rlim_max;
	}
	spin_unlock_irqrestore(&h->siglock, flags);
	return 1;
}

/* The layouts of Limits and Scheduling in proto/remote.rs. */
static_assert(RLIM_NLIMITS == 16 && sizeof(struct sched_attr) == 56);

/* How a task is scheduled, as sched_getattr(2) tells it. */
void ssi_scheduling_get(struct task_struct *t, struct sched_attr *a)
{
	memset(a, 0, sizeof(*a));
	a->size = sizeof(*a);
	a->sched_policy = t->policy;
	a->sched_flags = t->sched_reset_on_fork ? SCHED_FLAG_RESET_ON_FORK : 0;
	switch (t->policy) {
	case SCHED_DEADLINE:
		a->sched_flags |= t->dl.flags & SCHED_FLAG_ALL;
		a->sched_runtime = t->dl.dl_runtime;
		a->sched_deadline = t->dl.dl_deadline;
		a->sched_period = t->dl.dl_period;
		break;
	case SCHED_FIFO:
	case SCHED_RR:
		a->sched_priority = t->rt_priority;
		break;
	default:
		a->sched_nice = task_nice(t);
		a->sched_runtime = t->se.slice;
	}
#ifdef CONFIG_UCLAMP_TASK
	a->sched_util_min = t->uclamp_req[UCLAMP_MIN].value;
	a->sched_util_max = t->uclamp_req[UCLAMP_MAX].value;
#endif
}

/*
 * Adds to `mask` the processors on which programs in the cpuset of a task may run. No function for modules tells those
 * of the cpuset itself. None of its programs can have others, and one that was never bound has them all.
 */
static void add_permitted(struct task_struct *t, struct cpumask *mask)
{
	struct cgroup_subsys_state *css;
	struct task_struct *p;

	rcu_read_lock();
	css = task_css(t, cpuset_cgrp_id);
	for_each_process(p)
		if (!(p->flags & PF_KTHREAD) && task_css(p, cpuset_cgrp_id) == css)
			cpumask_or(mask, mask, &p->cpus_mask);
	cpumask_or(mask, mask, &t->cpus_mask);
	rcu_read_unlock();
}

/* Lets a task run on these processors only, as sched_setaffinity(2) does. */
int ssi_affinity_set(struct task_struct *t, const u64 *mask, u32 words)
{
	/* The kernel frees it with the task. */
	struct cpumask *wanted = kzalloc(max_t(size_t, cpumask_size(), sizeof(struct rcu_head)), GFP_KERNEL);
	cpumask_var_t permitted;
	unsigned long flags;
	int r = -EINVAL;

	if (!wanted)
		return -ENOMEM;
	if (!zalloc_cpumask_var(&permitted, GFP_KERNEL)) {
		kfree(wanted);
		return -ENOMEM;
	}
	memcpy(cpumask_bits(wanted), mask, min_t(size_t, words * sizeof(*mask), cpumask_size()));
	add_permitted(t, permitted);
	cpumask_and(permitted, permitted, wanted);
	if (t->policy == SCHED_DEADLINE) {
		r = -EPERM;
	} else if (cpumask_intersects(permitted, cpu_active_mask) && !(t->flags & PF_NO_SETAFFINITY)) {
		/* What its user has asked for. Otherwise the next change of the cpuset would undo it. */
		raw_spin_lock_irqsave(&t->pi_lock, flags);
		swap(t->user_cpus_ptr, wanted);
		raw_spin_unlock_irqrestore(&t->pi_lock, flags);
		r = set_cpus_allowed_ptr(t, permitted);
	}
	free_cpumask_var(permitted);
	kfree(wanted);
	return r;
}

/*
 * Replaces a resource limit if it is still `from`. Returns 1 if it was, 0 if not, -ESRCH if the process has ended.
 * Does not start the timer that a lower limit for processor time needs.
 */
int ssi_limit_replace(struct task_struct *t, u32 which, const u64 *from, const u64 *to)
{
	struct task_struct *leader;
	struct rlimit *limit;
	int r = -ESRCH;

	if (which >= RLIM_NLIMITS)
		return -EINVAL;
	limit = &t->signal->rlim[array_index_nospec(which, RLIM_NLIMITS)];
	rcu_read_lock();
	/* The main thread is released last, so it is still there. */
	if (pid_alive(t)) {
		leader = READ_ONCE(t->group_leader);
		task_lock(leader);
		r = limit->rlim_cur == from[0] && limit->rlim_max == from[1];
		if (r) {
			limit->rlim_cur = to[0];
			limit->rlim_max = to[1];
		}
		task_unlock(leader);
	}
	rcu_read_unlock();
	return r;
}
