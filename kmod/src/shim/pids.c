// SPDX-License-Identifier: GPL-2.0-only
/* Wrappers for the allocation of PIDs: a probe, the cursor, and the list of all PIDs. */
#include <linux/cred.h>
#include <linux/delay.h>
#include <linux/fprobe.h>
#include <linux/ftrace.h>
#include <linux/idr.h>
#include <linux/module.h>
#include <linux/pid.h>
#include <linux/pid_namespace.h>
#include <linux/sched.h>
#include <linux/sched/task.h>
#include <linux/semaphore.h>
#include <linux/slab.h>
#include <linux/stop_machine.h>
#include <linux/string.h>
#include "pids.h"

/*
 * Above this number of PIDs in use, no task gets one that it has not chosen. Otherwise the kernel would take one from the
 * range of the next node. Not all of them are in the range of this node. So while this permits one more, that range and its
 * margin have free PIDs: as many as the margin has, at least.
 */
static unsigned int most_pids;
/*
 * A namespace without PIDs. If alloc_pid() gets it in place of that of the caller, it fails with EAGAIN, as it does when no
 * PID is free. Of this one it only uses the fields that ssi_pids_probe() sets.
 */
static struct pid_namespace *empty;
static bool empty_used;

/*
 * Probes alloc_pid(ns, set_tid, set_tid_size). The caller has chosen the PID in the initial namespace only if it names
 * one for every level.
 */
static int ssi_alloc_pid(struct fprobe *fp, unsigned long ip, unsigned long ret_ip,
			 struct ftrace_regs *regs, void *data)
{
	struct pid_namespace *ns = (struct pid_namespace *)ftrace_regs_get_argument(regs, 0);
	unsigned long size = ftrace_regs_get_argument(regs, 2);

	if (unlikely((READ_ONCE(init_pid_ns.pid_allocated) & ~PIDNS_ADDING) >= most_pids && size <= ns->level)) {
		WRITE_ONCE(empty_used, true);
		arch_ftrace_regs(regs)->regs.di = (unsigned long)empty;
		arch_ftrace_regs(regs)->regs.dx = 0;
		return 0;
	}
	ssi_rs_alloc_pid((unsigned long)current, size > ns->level);
	return 0;
}

static struct fprobe ssi_probe;

int ssi_pids_probe(unsigned int most)
{
	const char *name = "alloc_pid";
	int r;

	empty = kzalloc(sizeof(*empty), GFP_KERNEL);
	if (!empty)
		return -ENOMEM;
	idr_init(&empty->idr);
	empty->pid_cachep = init_pid_ns.pid_cachep;
	empty->pid_max = 1;
	/* Its references are counted, but never reach zero. */
	refcount_set(&empty->ns.__ns_ref, 1);
	empty->ns.ns_id = U64_MAX;
	empty_used = false;
	most_pids = most;
	memset(&ssi_probe, 0, sizeof(ssi_probe));
	ssi_probe.entry_handler = ssi_alloc_pid;
	r = register_fprobe_syms(&ssi_probe, &name, 1);
	if (r)
		kfree(empty);
	return r;
}

void ssi_pids_unprobe(void)
{
	unregister_fprobe(&ssi_probe);
	/* A task that got it may still sleep in alloc_pid(), and nothing tells when it has left. */
	if (!empty_used)
		kfree(empty);
}

/* ---- PIDs for a task that may not choose any. ---- */

static DEFINE_SEMAPHORE(choice_free, 1);
static struct task_struct *chooser;
static bool choosing;
static pid_t choice;	/* 0: none yet */
static const struct cred *choice_rights, *chooser_rights;

/*
 * These two run around alloc_pid(). In there, only one check uses the credentials, and nothing returns to user mode.
 * The credentials of the new task were copied before.
 */
static int choice_begins(struct fprobe *fp, unsigned long ip, unsigned long ret_ip,
			 struct ftrace_regs *regs, void *data)
{
	const pid_t *chosen = (const pid_t *)ftrace_regs_get_argument(regs, 1);

	if (current != READ_ONCE(chooser) || ftrace_regs_get_argument(regs, 2) != 1 ||
	    chosen[0] != READ_ONCE(choice))
		return 1;
	WRITE_ONCE(choosing, true);
	chooser_rights = override_creds(choice_rights);
	return 0;
}

static void choice_ends(struct fprobe *fp, unsigned long ip, unsigned long ret_ip,
			struct ftrace_regs *regs, void *data)
{
	revert_creds(chooser_rights);
	WRITE_ONCE(choosing, false);
}

static struct fprobe choice_probe;

/*
 * Prepares ssi_pids_choice_set() for `t`, until ssi_pids_choice_end(). Only for one task at a time. Adding and removing
 * the probe takes some 20 ms.
 */
int ssi_pids_choice(struct task_struct *t)
{
	const char *name = "alloc_pid";
	struct cred *rights;
	int r;

	if (down_timeout(&choice_free, 20 * HZ))
		return -EBUSY;
	rights = prepare_kernel_cred(t);
	if (!rights) {
		up(&choice_free);
		return -ENOMEM;
	}
	cap_raise(rights->cap_effective, CAP_CHECKPOINT_RESTORE);
	choice_rights = rights;
	choice = 0;
	chooser = t;
	memset(&choice_probe, 0, sizeof(choice_probe));
	choice_probe.entry_handler = choice_begins;
	choice_probe.exit_handler = choice_ends;
	r = register_fprobe_syms(&choice_probe, &name, 1);
	if (r) {
		put_cred(rights);
		up(&choice_free);
	}
	return r;
}

/* Allows the task to give the PID `nr` to a new task, and no other PID any more. */
void ssi_pids_choice_set(u32 nr)
{
	WRITE_ONCE(choice, nr);
}

/* From now on, this task may choose instead of the one before. The caller holds references to both. */
void ssi_pids_choice_for(struct task_struct *t)
{
	WRITE_ONCE(choice, 0);
	/* choice_begins() reads them in the opposite order. */
	smp_wmb();
	WRITE_ONCE(chooser, t);
}

void ssi_pids_choice_end(void)
{
	/* A task inside alloc_pid() must leave it with its own credentials, so the probe stays until then. */
	WRITE_ONCE(chooser, NULL);
	synchronize_rcu();
	while (READ_ONCE(choosing))
		msleep(1);
	unregister_fprobe(&choice_probe);
	put_cred(choice_rights);
	up(&choice_free);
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

/*
 * If only a process group or a session has the number `nr`, gives it one in `first..end`. Modules can take neither
 * pidmap_lock nor tasklist_lock, but nobody holds them while all CPUs are stopped, except with PREEMPT_RT.
 */
void ssi_pids_renumber(u32 nr, u32 first, u32 end)
{
	struct renumbering r = { nr, first, end };

	if (!IS_ENABLED(CONFIG_PREEMPT_RT) && first < end && leaderless(nr))
		stop_machine(renumber, &r, NULL);
}

unsigned int ssi_pids_cursor(void)
{
	return idr_get_cursor(&init_pid_ns.idr);
}

void ssi_pids_cursor_set(unsigned int at)
{
	idr_set_cursor(&init_pid_ns.idr, at);
}

int ssi_pids_max(void)
{
	return READ_ONCE(init_pid_ns.pid_max);
}

unsigned int ssi_task_number(struct task_struct *t)
{
	return t->pid;
}

/* The first PID in use from `nr` on, with the name of its task if it has one; 0 if there is none. */
unsigned int ssi_pids_next(unsigned int nr, char *comm)
{
	struct task_struct *t;
	struct pid *pid;
	unsigned int found = 0;

	rcu_read_lock();
	pid = find_ge_pid(nr, &init_pid_ns);
	if (pid) {
		found = pid_nr(pid);
		t = pid_task(pid, PIDTYPE_PID);
		strscpy_pad(comm, t ? t->comm : "", TASK_COMM_LEN);
	}
	rcu_read_unlock();
	return found;
}
