// SPDX-License-Identifier: GPL-2.0-only
/* Process groups and sessions. */
#include <linux/delay.h>
#include <linux/idr.h>
#include <linux/kthread.h>
#include <linux/pid.h>
#include <linux/pid_namespace.h>
#include <linux/rculist.h>
#include <linux/sched/signal.h>
#include <linux/stop_machine.h>
#include "groups.h"

bool ssi_group_exists(u32 nr)
{
	guard(rcu)();
	return pid_task(find_pid_ns(nr, &init_pid_ns), PIDTYPE_PGID);
}

void ssi_group_interrupt(int signal)
{
	guard(rcu)();
	kill_pgrp(task_pgrp(current), signal, 1);
	/* Another thread may take the signal. */
	set_thread_flag(TIF_SIGPENDING);
}

/* Modules can take neither pidmap_lock nor tasklist_lock. Nobody holds them while all CPUs are stopped, except with PREEMPT_RT. */
bool ssi_group_can_create(u32 nr)
{
	guard(rcu)();
	return !IS_ENABLED(CONFIG_PREEMPT_RT) && !find_pid_ns(nr, &init_pid_ns);
}

/* Only a new task gets a struct pid. So a thread that never runs provides that of a new group or session. */
struct founder {
	struct task_struct *task;
	u32 nr;
};

struct parting {
	struct pid *leader;
	struct founder group, session;
};

static int never_runs(void *unused)
{
	return 0;
}

static int founder_start(struct founder *f)
{
	struct task_struct *t = kthread_create(never_runs, NULL, "ssi-group");

	if (IS_ERR(t))
		return PTR_ERR(t);
	f->task = t;
	return 0;
}

static int founder_renumber(const struct founder *f)
{
	struct task_struct *t = f->task;
	const int nr = t ? idr_alloc(&init_pid_ns.idr, task_pid(t), f->nr, f->nr + 1, GFP_ATOMIC) : 0;

	if (nr <= 0)
		return nr;
	idr_remove(&init_pid_ns.idr, t->pid);
	task_pid(t)->numbers[0].nr = t->pid = t->tgid = nr;
	return 0;
}

static void founder_end(const struct founder *f)
{
	struct pid *pid;

	if (!f->task)
		return;
	pid = get_pid(task_pid(f->task));
	kthread_stop(f->task);
	/* Until it is gone, it hides the process of another node that has this PID. */
	for (int tries = 0; tries < 1000 && pid_has_task(pid, PIDTYPE_PID); tries++)
		msleep(1);
	put_pid(pid);
}

/* Like change_pid() for all but the leader, which keeps its struct pid in use. */
static void move_others(struct pid *leader, enum pid_type type, struct pid *to)
{
	struct hlist_node *next;
	struct task_struct *t;

	hlist_for_each_entry_safe(t, next, &leader->tasks[type], pid_links[type]) {
		if (task_tgid(t) == leader)
			continue;
		hlist_del_rcu(&t->pid_links[type]);
		WRITE_ONCE(t->signal->pids[type], to);
		hlist_add_head_rcu(&t->pid_links[type], &to->tasks[type]);
	}
}

static int part(void *data)
{
	const struct parting *p = data;
	const int r = founder_renumber(&p->group) ?: founder_renumber(&p->session);

	if (r)
		return r;
	move_others(p->leader, PIDTYPE_PGID, task_pid(p->group.task));
	if (p->session.nr)
		move_others(p->leader, PIDTYPE_SID, task_pid(p->session.task ?: p->group.task));
	return 0;
}

/* If `session` is 0, they stay in the caller's. */
int ssi_group_leave_behind(u32 group, u32 session)
{
	struct parting p = { .leader = task_tgid(current), .group.nr = group, .session.nr = session };
	int r = ssi_group_can_create(group) ? founder_start(&p.group) : -ENOSPC;

	if (!r && session && session != group)
		r = founder_start(&p.session);
	if (!r)
		r = stop_machine(part, &p, NULL);
	founder_end(&p.group);
	founder_end(&p.session);
	return r;
}

/* The PID `nr`, if no task has it, but a process group or a session. */
static struct pid *leaderless(u32 nr)
{
	struct pid *pid;

	guard(rcu)();
	pid = find_pid_ns(nr, &init_pid_ns);
	if (!pid || pid_has_task(pid, PIDTYPE_PID) || pid_has_task(pid, PIDTYPE_TGID))
		return NULL;
	return pid_has_task(pid, PIDTYPE_PGID) || pid_has_task(pid, PIDTYPE_SID) ? pid : NULL;
}

struct renumbering {
	u32 nr, first, end;
};

static int renumber(void *data)
{
	const struct renumbering *r = data;
	struct pid *pid = leaderless(r->nr);
	int nr = pid ? idr_alloc_cyclic(&init_pid_ns.idr, pid, r->first, r->end, GFP_NOWAIT) : -ESRCH;

	if (nr < 0)
		return nr;
	WRITE_ONCE(pid->numbers[0].nr, nr);
	idr_remove(&init_pid_ns.idr, r->nr);
	return 0;
}

/* If only a process group or a session has the number `nr`, gives it one in `first..end`. */
void ssi_pids_renumber(u32 nr, u32 first, u32 end)
{
	struct renumbering r = { nr, first, end };

	if (!IS_ENABLED(CONFIG_PREEMPT_RT) && first < end && leaderless(nr))
		stop_machine(renumber, &r, NULL);
}
