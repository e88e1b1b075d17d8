// SPDX-License-Identifier: GPL-2.0-only
/* The values that /proc shows about a task: to read them here costs far less than to parse the kernel's own text. */
#include <linux/cgroup.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/fs_struct.h>
#include <linux/magic.h>
#include <linux/math64.h>
#include <linux/mm.h>
#include <linux/module.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/pid_namespace.h>
#include <linux/proc_fs.h>
#include <linux/ptrace.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/seq_file.h>
#include <linux/tty.h>
#include <linux/tty_driver.h>
#include "task.h"
#include "view.h"

static void add_thread(struct ssi_record *r, struct task_struct *t, u64 *run)
{
	r->user_ns += t->utime;
	r->system_ns += t->stime;
	*run += t->se.sum_exec_runtime;
	r->minor_faults += t->min_flt;
	r->major_faults += t->maj_flt;
	r->io[0] += t->ioac.rchar;
	r->io[1] += t->ioac.wchar;
	r->io[2] += t->ioac.syscr;
	r->io[3] += t->ioac.syscw;
	r->io[4] += t->ioac.read_bytes;
	r->io[5] += t->ioac.write_bytes;
	r->io[6] += t->ioac.cancelled_write_bytes;
}

static u32 terminal_of(const struct tty_struct *tty)
{
	return new_encode_dev(MKDEV(tty->driver->major, tty->driver->minor_start) + tty->index);
}

/* The caller's terminal; 0 for none. */
u32 ssi_terminal_get(void)
{
	u32 r;

	spin_lock_irq(&current->sighand->siglock);
	r = current->signal->tty ? terminal_of(current->signal->tty) : 0;
	spin_unlock_irq(&current->sighand->siglock);
	return r;
}

/* The caller holds the lock of the task's signals. */
static void signals_get(struct task_struct *t, int whole, struct ssi_record *r)
{
	struct signal_struct *sig = t->signal;
	struct task_struct *other;
	u64 run = 0, ticks;
	int i;

	if (sig->tty) {
		struct pid *pgrp = tty_get_pgrp(sig->tty);

		r->tty_pgrp = pid_nr(pgrp);
		put_pid(pgrp);
		r->tty = terminal_of(sig->tty);
	}
	r->pending = t->pending.signal.sig[0];
	r->shared_pending = sig->shared_pending.signal.sig[0];
	r->blocked = t->blocked.sig[0];
	for (i = 0; i < _NSIG; i++) {
		__sighandler_t f = t->sighand->action[i].sa.sa_handler;

		if (f == SIG_IGN)
			r->ignored |= 1ull << i;
		else if (f != SIG_DFL)
			r->caught |= 1ull << i;
	}
	r->threads = get_nr_threads(t);
	r->rss_limit_bytes = sig->rlim[RLIMIT_RSS].rlim_cur;
	r->children_user_ns = sig->cutime;
	r->children_system_ns = sig->cstime;
	r->children_minor_faults = sig->cmin_flt;
	r->children_major_faults = sig->cmaj_flt;
	if (whole) {
		r->user_ns = sig->utime;
		r->system_ns = sig->stime;
		run = sig->sum_sched_runtime;
		r->minor_faults = sig->min_flt;
		r->major_faults = sig->maj_flt;
		r->io[0] = sig->ioac.rchar;
		r->io[1] = sig->ioac.wchar;
		r->io[2] = sig->ioac.syscr;
		r->io[3] = sig->ioac.syscw;
		r->io[4] = sig->ioac.read_bytes;
		r->io[5] = sig->ioac.write_bytes;
		r->io[6] = sig->ioac.cancelled_write_bytes;
		__for_each_thread(sig, other)
			add_thread(r, other, &run);
	} else {
		add_thread(r, t, &run);
	}
	/* The scheduler knows the exact run time, and the ticks tell how it is divided. */
	ticks = r->user_ns + r->system_ns;
	r->system_ns = ticks ? mul_u64_u64_div_u64(run, r->system_ns, ticks) : 0;
	r->user_ns = run - r->system_ns;
}

static void memory_get(struct mm_struct *mm, struct ssi_record *r)
{
	u64 code = (PAGE_ALIGN(mm->end_code) - (mm->start_code & PAGE_MASK)) >> PAGE_SHIFT;

	r->has_memory = 1;
	r->size = mm->total_vm;
	r->peak_size = max_t(u64, mm->hiwater_vm, mm->total_vm);
	r->locked = mm->locked_vm;
	r->pinned = atomic64_read(&mm->pinned_vm);
	r->anon = get_mm_counter_sum(mm, MM_ANONPAGES);
	r->file = get_mm_counter_sum(mm, MM_FILEPAGES);
	r->shmem = get_mm_counter_sum(mm, MM_SHMEMPAGES);
	r->peak_rss = max_t(u64, mm->hiwater_rss, r->anon + r->file + r->shmem);
	r->swap = get_mm_counter_sum(mm, MM_SWAPENTS);
	r->data = mm->data_vm;
	r->stack = mm->stack_vm;
	r->code = min_t(u64, code, mm->exec_vm);
	r->library = mm->exec_vm - r->code;
	r->tables_bytes = mm_pgtables_bytes(mm);
}

/* `whole`: the sums over all threads of its process; otherwise only this thread. */
void ssi_record_get(struct task_struct *t, int whole, struct ssi_record *r)
{
	const struct cred *cred;
	struct sighand_struct *h;
	struct task_struct *tracer;
	unsigned long flags;

	memset(r, 0, sizeof(*r));
	r->tid = t->pid;
	r->tgid = t->tgid;
	r->tty_pgrp = -1;
	rcu_read_lock();
	r->ppid = task_ppid_nr(t);
	r->pgrp = pid_nr(task_pgrp(t));
	r->session = pid_nr(task_session(t));
	tracer = ptrace_parent(t);
	r->tracer = tracer ? tracer->pid : 0;
	cred = __task_cred(t);
	r->uid[0] = from_kuid_munged(&init_user_ns, cred->uid);
	r->uid[1] = from_kuid_munged(&init_user_ns, cred->euid);
	r->uid[2] = from_kuid_munged(&init_user_ns, cred->suid);
	r->uid[3] = from_kuid_munged(&init_user_ns, cred->fsuid);
	r->gid[0] = from_kgid_munged(&init_user_ns, cred->gid);
	r->gid[1] = from_kgid_munged(&init_user_ns, cred->egid);
	r->gid[2] = from_kgid_munged(&init_user_ns, cred->sgid);
	r->gid[3] = from_kgid_munged(&init_user_ns, cred->fsgid);
	r->capabilities[0] = cred->cap_inheritable.val;
	r->capabilities[1] = cred->cap_permitted.val;
	r->capabilities[2] = cred->cap_effective.val;
	r->capabilities[3] = cred->cap_bset.val;
	r->capabilities[4] = cred->cap_ambient.val;
	r->dumpable = ssi_dumpable_of(t) == 1;
	rcu_read_unlock();
	h = ssi_signals_lock(t, &flags);
	if (h) {
		signals_get(t, whole, r);
		spin_unlock_irqrestore(&h->siglock, flags);
	}
	r->program = t->self_exec_id;
	r->flags = t->flags;
	r->processor = task_cpu(t);
	r->policy = t->policy;
	r->rt_priority = t->rt_priority;
	r->exit_signal = t->exit_signal;
	r->priority = t->prio - MAX_RT_PRIO;
	r->nice = task_nice(t);
	r->oom_score_adj = t->signal->oom_score_adj;
	r->no_new_privs = task_no_new_privs(t);
	r->seccomp = t->seccomp.mode;
	r->state = task_state_to_char(t);
	r->started_ns = t->start_boottime;
	r->voluntary_switches = t->nvcsw;
	r->involuntary_switches = t->nivcsw;
	task_lock(t);
	if (t->fs)
		r->umask = t->fs->umask;
	if (t->files) {
		rcu_read_lock();
		r->fd_size = files_fdtable(t->files)->max_fds;
		rcu_read_unlock();
	}
	if (t->mm && !(t->flags & PF_KTHREAD))
		memory_get(t->mm, r);
	strscpy_pad(r->comm, t->comm, sizeof(r->comm));
	task_unlock(t);
}

static int take_path(const struct path *path, char *buf, int max)
{
	char *p = d_path(path, buf, max);
	int n = IS_ERR(p) ? 0 : strlen(p);

	memmove(buf, p, n);
	return n;
}

/* The path of its program. Returns the length. */
int ssi_exe_get(struct task_struct *t, char *buf, int max)
{
	struct file *exe = NULL;
	int n = 0;

	task_lock(t);
	if (t->mm && !(t->flags & PF_KTHREAD)) {
		rcu_read_lock();
		exe = get_file_rcu(&t->mm->exe_file);
		rcu_read_unlock();
	}
	task_unlock(t);
	if (exe) {
		n = take_path(&exe->f_path, buf, max);
		fput(exe);
	}
	return n;
}

int ssi_cwd_get(struct task_struct *t, char *buf, int max)
{
	struct path pwd = {};
	int n = 0;

	task_lock(t);
	if (t->fs && !(t->flags & PF_KTHREAD))
		get_fs_pwd(t->fs, &pwd);
	task_unlock(t);
	if (pwd.dentry) {
		n = take_path(&pwd, buf, max);
		path_put(&pwd);
	}
	return n;
}

int ssi_cgroup_get(struct task_struct *t, char *buf, int max)
{
	int n;

	rcu_read_lock();
	n = cgroup_path(task_dfl_cgroup(t), buf, max);
	rcu_read_unlock();
	return n > 0 && n < max ? n : 0;
}

/* The mount options of this machine's /proc that hide processes; see Hiding in proto/view.rs. */
void ssi_hiding_get(u32 *hidepid, u32 *gid)
{
	struct task_struct *init = init_pid_ns.child_reaper;
	struct path root, proc;

	*hidepid = *gid = 0;
	task_lock(init);
	get_fs_root(init->fs, &root);
	task_unlock(init);
	if (!vfs_path_lookup(root.dentry, root.mnt, "proc", 0, &proc)) {
		if (proc.dentry->d_sb->s_magic == PROC_SUPER_MAGIC) {
			const struct proc_fs_info *info = proc_sb_info(proc.dentry->d_sb);

			*hidepid = info->hide_pid;
			*gid = from_kgid_munged(&init_user_ns, info->pid_gid);
		}
		path_put(&proc);
	}
	path_put(&root);
}
