// SPDX-License-Identifier: GPL-2.0-only
/* Files that send signals: because of O_ASYNC, or because another process wants a file on which there is a lease. */
#include <linux/file.h>
#include <linux/filelock.h>
#include <linux/fprobe.h>
#include <linux/fs.h>
#include <linux/sched/signal.h>
#include "file.h"

static_assert(sizeof(struct ssi_file_signals) == 24);

/* Fills all but `pid` and `fd`. */
void ssi_file_signals_get(struct file *f, struct ssi_file_signals *r)
{
	struct fown_struct *owner = file_f_owner(f);

	memset(r, 0, sizeof(*r));
	r->is_async = !!(ssi_locks_of(f, NULL) & SSI_LOCKED_ASYNC);
	if (!owner)
		return;
	read_lock_irq(&owner->lock);
	r->signal = owner->signum;
	rcu_read_lock();
	if (pid_task(owner->pid, owner->pid_type))
		r->owner = pid_nr(owner->pid);
	rcu_read_unlock();
	r->owner_type = owner->pid_type == PIDTYPE_PID ? F_OWNER_TID : owner->pid_type == PIDTYPE_TGID ? F_OWNER_PID : F_OWNER_PGRP;
	read_unlock_irq(&owner->lock);
}

/* Nobody gets the signals of the file any more. */
void ssi_file_signals_end(struct file *f)
{
	if (file_f_owner(f))
		__f_setown(f, NULL, PIDTYPE_PID, 1);
}

/* ---- Leases on a file that is open on another node. They are there, where others open the file. ---- */

/* The kernel frees `*lease` and `*priv`. */
int ssi_proxy_setlease(struct file *f, int type, struct file_lease **lease, void **priv)
{
	struct ssi_lock l = { .cmd = F_SETLK, .type = type, .owner = SSI_LOCK_LEASE };
	const struct fown_struct *owner = file_f_owner(f);
	int r;

	if (lease) {
		if ((*lease)->c.flc_flags != FL_LEASE || !priv)
			return -EINVAL;
		l.start = ((const struct fasync_struct *)*priv)->fa_fd;
	}
	l.end = owner ? owner->signum : 0;
	r = ssi_rs_file_lock(f->private_data, f, &l);
	/* As for any lease. Its deputy, which owns the file at home, may be gone when the process returns. */
	if (!r && lease && !file_f_owner_allocate(f))
		__f_setown(f, task_tgid(current), PIDTYPE_TGID, 0);
	return r;
}

static long ask_for_lease(struct file *f, u32 cmd, u32 arg, long here)
{
	struct ssi_lock l = { .cmd = F_GETLK, .type = F_UNLCK, .owner = SSI_LOCK_LEASE };

	return ssi_rs_file_lock(f->private_data, f, &l) ? here : l.type;
}

/* Probes fcntl_getlease(file), which asks no operation of the file. Its result is replaced when the system call returns. */
static int lease_asked(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	struct file *f = (struct file *)ftrace_regs_get_argument(regs, 0);

	if (f->f_op->setlease == ssi_proxy_setlease)
		ssi_fcntl_answer_later(f, F_GETLEASE, 0, ask_for_lease);
	return 0;
}

static struct fprobe probe = { .entry_handler = lease_asked };

int ssi_leases_probe(void)
{
	const char *name = "fcntl_getlease";

	return register_fprobe_syms(&probe, &name, 1);
}

void ssi_leases_unprobe(void)
{
	unregister_fprobe(&probe);
}
