// SPDX-License-Identifier: GPL-2.0-only
/*
 * /proc/ssi_ends tells how a process has ended, also to others than its parent. A pidfd does that only from Linux 6.15 on.
 * The file is in this module because its readers outlive ssi.ko.
 *
 * A read at the offset PID returns a struct ssi_end. The first one ties the open file to that process for good, so the answer
 * survives the process and the reuse of its PID. Everybody may ask, as with a pidfd.
 */
#include <linux/cgroup.h>
#include <linux/module.h>
#include <linux/proc_fs.h>
#include <linux/sched/signal.h>
#include <linux/slab.h>
#include <linux/uaccess.h>
#include "proc.h"

/* daemon/src/process/fate.rs reads this. */
struct ssi_end {
	s32 status;		/* as from wait(), or -1 until the process has been reaped */
	u32 shares_cgroup;	/* whether it is, or was at its end, in the cgroup of the reader */
};

struct ssi_watch {
	struct pid *pid;
	/* Its leader at the last read. That keeps the signal_struct, which has the status. */
	struct task_struct *task;
};

/* Protects the watches of all open files. */
static DEFINE_MUTEX(watches);
static struct proc_dir_entry *entry;

static int look(struct ssi_watch *w, pid_t nr, struct ssi_end *end)
{
	struct task_struct *leader;
	struct pid *pid;

	guard(mutex)(&watches);
	guard(rcu)();
	pid = w->pid ?: find_vpid(nr);
	/* A thread that executes a program replaces the leader. */
	leader = get_pid_task(pid, PIDTYPE_TGID);
	if (leader) {
		if (w->task)
			put_task_struct(w->task);
		else
			w->pid = get_pid(pid);
		w->task = leader;
	}
	if (!w->task)
		return -ESRCH;
	/* The kernel stops counting the last thread before it wakes those who poll a pidfd. */
	end->status = smp_load_acquire(&w->task->signal->nr_threads) ? -1 : w->task->signal->group_exit_code;
	end->shares_cgroup = task_dfl_cgroup(w->task) == task_dfl_cgroup(current);
	return 0;
}

static ssize_t ends_read(struct file *file, char __user *to, size_t bytes, loff_t *offset)
{
	struct ssi_end end;
	int error;

	/* To a program that reads all files, this one is empty. */
	if (!*offset)
		return 0;
	if (bytes < sizeof(end) || *offset < 0 || *offset > PID_MAX_LIMIT)
		return -EINVAL;
	error = look(file->private_data, *offset, &end);
	if (error)
		return error;
	return copy_to_user(to, &end, sizeof(end)) ? -EFAULT : sizeof(end);
}

static int ends_open(struct inode *inode, struct file *file)
{
	file->private_data = kzalloc(sizeof(struct ssi_watch), GFP_KERNEL_ACCOUNT);
	if (!file->private_data)
		return -ENOMEM;
	if (try_module_get(THIS_MODULE))
		return 0;
	kfree(file->private_data);
	return -ENOENT;
}

static int ends_release(struct inode *inode, struct file *file)
{
	struct ssi_watch *w = file->private_data;

	if (w->task)
		put_task_struct(w->task);
	put_pid(w->pid);
	kfree(w);
	/* proc_remove() waits until this function has returned. */
	module_put(THIS_MODULE);
	return 0;
}

static const struct proc_ops ends_ops = { .proc_open = ends_open, .proc_read = ends_read, .proc_release = ends_release };

int ends_create(void)
{
	entry = proc_create("ssi_ends", 0444, NULL, &ends_ops);
	return entry ? 0 : -ENOMEM;
}

void ends_remove(void)
{
	proc_remove(entry);
}
