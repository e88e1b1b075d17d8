// SPDX-License-Identifier: GPL-2.0-only
/* The state that the threads of a process share. */
#include <linux/cred.h>
#include <linux/fs_struct.h>
#include <linux/mm.h>
#include <linux/namei.h>
#include <linux/nsproxy.h>
#include <linux/pid_namespace.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/task_io_accounting_ops.h>
#include <linux/time_namespace.h>
#include <uapi/linux/membarrier.h>
#include "sys/mm/mm.h"

/* The commands of membarrier(2) with which the user of `mm` has registered. */
static u32 membarriers_of(const struct mm_struct *mm)
{
	int state = atomic_read(&mm->membarrier_state);
	u32 r = 0;

	if (state & MEMBARRIER_STATE_GLOBAL_EXPEDITED_READY)
		r |= MEMBARRIER_CMD_REGISTER_GLOBAL_EXPEDITED;
	if (state & MEMBARRIER_STATE_PRIVATE_EXPEDITED_READY)
		r |= MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED;
	if (state & MEMBARRIER_STATE_PRIVATE_EXPEDITED_SYNC_CORE_READY)
		r |= MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED_SYNC_CORE;
	if (state & MEMBARRIER_STATE_PRIVATE_EXPEDITED_RSEQ_READY)
		r |= MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED_RSEQ;
	return r;
}

void ssi_process_get(struct ssi_process *p)
{
	struct mm_struct *mm = current->mm;
	struct time_namespace *tns = current->nsproxy->time_ns;
	struct timespec64 ts;
	int i;

	memset(p, 0, sizeof(*p));
	spin_lock(&mm->arg_lock);
	p->mm[0] = mm->start_code;
	p->mm[1] = mm->end_code;
	p->mm[2] = mm->start_data;
	p->mm[3] = mm->end_data;
	p->mm[4] = mm->start_brk;
	p->mm[5] = mm->brk;
	p->mm[6] = mm->start_stack;
	p->mm[7] = mm->arg_start;
	p->mm[8] = mm->arg_end;
	p->mm[9] = mm->env_start;
	p->mm[10] = mm->env_end;
	spin_unlock(&mm->arg_lock);
	task_lock(current->group_leader);
	for (i = 0; i < RLIM_NLIMITS && i < 16; i++) {
		p->rlim[i][0] = current->signal->rlim[i].rlim_cur;
		p->rlim[i][1] = current->signal->rlim[i].rlim_max;
	}
	task_unlock(current->group_leader);
	p->umask = current->fs->umask;
	p->personality = current->personality;
	p->dumpable = ssi_dumpable_of(current);
	p->exit_signal = current->group_leader->exit_signal;
	p->oom_score_adj = current->signal->oom_score_adj;
	p->future_locks = ssi_future_locks(mm);
	ktime_get_ts64(&ts);
	p->monotonic_ns = timespec64_to_ns(&ts) + timespec64_to_ns(&tns->offsets.monotonic);
	ktime_get_boottime_ts64(&ts);
	p->boottime_ns = timespec64_to_ns(&ts) + timespec64_to_ns(&tns->offsets.boottime);
	ssi_usage_get(&p->usage);
	p->membarriers = membarriers_of(mm);
	p->amx = ssi_may_use_amx();
}

/* The caller holds siglock. */
static void usage_of(struct task_struct *process, struct ssi_usage *u)
{
	const struct signal_struct *sig = process->signal;
	struct task_struct *t;

	u->utime_ns = sig->utime;
	u->stime_ns = sig->stime;
	u->runtime_ns = sig->sum_sched_runtime;
	u->minflt = sig->min_flt;
	u->majflt = sig->maj_flt;
	u->nvcsw = sig->nvcsw;
	u->nivcsw = sig->nivcsw;
	u->inblock = sig->inblock;
	u->oublock = sig->oublock;
	for_each_thread(process, t) {
		u->utime_ns += t->utime;
		u->stime_ns += t->stime;
		u->runtime_ns += t->se.sum_exec_runtime;
		u->minflt += t->min_flt;
		u->majflt += t->maj_flt;
		u->nvcsw += t->nvcsw;
		u->nivcsw += t->nivcsw;
		u->inblock += task_io_get_inblock(t);
		u->oublock += task_io_get_oublock(t);
	}
	u->maxrss_pages = sig->maxrss;
}

/* The resources that the caller's process has used so far. */
void ssi_usage_get(struct ssi_usage *u)
{
	spin_lock_irq(&current->sighand->siglock);
	usage_of(current, u);
	spin_unlock_irq(&current->sighand->siglock);
	if (current->mm)
		u->maxrss_pages = max_t(u64, u->maxrss_pages, get_mm_hiwater_rss(current->mm));
}

/* The caller holds siglock. */
static void raise_usage(struct task_struct *process, const struct ssi_usage *u)
{
	struct signal_struct *sig = process->signal;
	struct ssi_usage now;

	usage_of(process, &now);
	write_seqlock(&sig->stats_lock);
#define RAISE(to, field) do { if (u->field > now.field) sig->to += u->field - now.field; } while (0)
	RAISE(utime, utime_ns);
	RAISE(stime, stime_ns);
	RAISE(sum_sched_runtime, runtime_ns);
	RAISE(min_flt, minflt);
	RAISE(maj_flt, majflt);
	RAISE(nvcsw, nvcsw);
	RAISE(nivcsw, nivcsw);
	RAISE(inblock, inblock);
	RAISE(oublock, oublock);
	RAISE(maxrss, maxrss_pages);
#undef RAISE
	write_sequnlock(&sig->stats_lock);
}

/* Raises the used resources of the caller's process to at least `u`. */
void ssi_usage_raise(const struct ssi_usage *u)
{
	spin_lock_irq(&current->sighand->siglock);
	raise_usage(current, u);
	spin_unlock_irq(&current->sighand->siglock);
}

static_assert(sizeof(struct task_io_accounting) == sizeof_field(struct ssi_counts, io));

/* The caller holds stats_lock, and the RCU read lock. */
static void io_of(struct signal_struct *sig, u64 *io)
{
	struct task_io_accounting sum = sig->ioac;
	struct task_struct *t;

	__for_each_thread(sig, t)
		task_io_accounting_add(&sum, &t->ioac);
	memcpy(io, &sum, sizeof(sum));
}

void ssi_counts_get(struct task_struct *t, struct ssi_counts *c)
{
	struct signal_struct *sig = t->signal;

	guard(rcu)();
	read_seqlock_excl_irq(&sig->stats_lock);
	c->children = (struct ssi_usage){
		.utime_ns = sig->cutime, .stime_ns = sig->cstime, .minflt = sig->cmin_flt, .majflt = sig->cmaj_flt,
		.nvcsw = sig->cnvcsw, .nivcsw = sig->cnivcsw, .inblock = sig->cinblock, .oublock = sig->coublock,
		.maxrss_pages = sig->cmaxrss,
	};
	io_of(sig, c->io);
	read_sequnlock_excl_irq(&sig->stats_lock);
}

void ssi_counts_set(struct task_struct *t, const struct ssi_counts *c)
{
	struct signal_struct *sig = t->signal;
	u64 now[ARRAY_SIZE(c->io)], *of_ended = (u64 *)&sig->ioac;
	int i;

	guard(rcu)();
	write_seqlock_irq(&sig->stats_lock);
	sig->cutime = c->children.utime_ns;
	sig->cstime = c->children.stime_ns;
	sig->cmin_flt = c->children.minflt;
	sig->cmaj_flt = c->children.majflt;
	sig->cnvcsw = c->children.nvcsw;
	sig->cnivcsw = c->children.nivcsw;
	sig->cinblock = c->children.inblock;
	sig->coublock = c->children.oublock;
	sig->cmaxrss = c->children.maxrss_pages;
	io_of(sig, now);
	/* Only the sums are shown, so this part may wrap around. */
	for (i = 0; i < ARRAY_SIZE(now); i++)
		of_ended[i] += c->io[i] - now[i];
	write_sequnlock_irq(&sig->stats_lock);
}

void ssi_zombie_get(struct task_struct *t, struct ssi_zombie *z)
{
	unsigned long flags;
	struct sighand_struct *h = ssi_signals_lock(t, &flags);

	if (h) {
		usage_of(t, &z->usage);
		spin_unlock_irqrestore(&h->siglock, flags);
	}
	z->pid = t->pid;
	strscpy_pad(z->comm, t->comm, TASK_COMM_LEN);
	ssi_counts_get(t, &z->counts);
	scoped_guard(rcu) {
		const struct cred *c = __task_cred(t);
		const u32 uids[] = { __kuid_val(c->uid), __kuid_val(c->euid), __kuid_val(c->suid) };
		const u32 gids[] = { __kgid_val(c->gid), __kgid_val(c->egid), __kgid_val(c->sgid) };

		memcpy(z->uids, uids, sizeof(uids));
		memcpy(z->gids, gids, sizeof(gids));
	}
}

void ssi_zombie_set(struct task_struct *t, const struct ssi_zombie *z)
{
	unsigned long flags;
	struct sighand_struct *h = ssi_signals_lock(t, &flags);

	if (h) {
		raise_usage(t, &z->usage);
		spin_unlock_irqrestore(&h->siglock, flags);
	}
	memcpy(t->comm, z->comm, sizeof(z->comm) - 1);
	ssi_counts_set(t, &z->counts);
}

/* Raises a time of a thread to `least`. The difference is taken from `rest`, which its process counts for no living thread. */
static u64 raise_time(u64 *time, u64 *rest, u64 least)
{
	const u64 now = READ_ONCE(*time), missing = least > now ? least - now : 0;

	if (missing)
		WRITE_ONCE(*time, least);
	*rest -= min(*rest, missing);
	return missing;
}

/*
 * Raises the processor time of a thread of the caller's process to at least `used_ns`. The scheduler's lock is not available to
 * modules. At worst, one of two updates at the same moment is lost.
 */
void ssi_thread_time_raise(u32 tid, const u64 *used_ns)
{
	struct signal_struct *sig = current->signal;
	struct task_struct *t;

	guard(rcu)();
	t = pid_task(find_pid_ns(tid, &init_pid_ns), PIDTYPE_PID);
	if (t && same_thread_group(t, current)) {
		spin_lock_irq(&current->sighand->siglock);
		write_seqlock(&sig->stats_lock);
		raise_time(&t->utime, &sig->utime, used_ns[0]);
		raise_time(&t->stime, &sig->stime, used_ns[1]);
		/* The difference of these two is the length of its present time slice. */
		t->se.prev_sum_exec_runtime += raise_time(&t->se.sum_exec_runtime, &sig->sum_sched_runtime, used_ns[2]);
		write_sequnlock(&sig->stats_lock);
		spin_unlock_irq(&current->sighand->siglock);
	}
}

/*
 * Makes the timers of processor time count what ssi_usage_raise() has added. Once the process has such a timer or a
 * limit, the kernel keeps a sum of its own for them.
 */
void ssi_processor_time_count(void)
{
	struct task_cputime_atomic *sum = &current->signal->cputimer.cputime_atomic;
	struct ssi_usage now;

	spin_lock_irq(&current->sighand->siglock);
	usage_of(current, &now);
#define RAISE(to, field) do { \
	s64 missing = now.field - atomic64_read(&sum->to); \
	if (missing > 0) \
		atomic64_add(missing, &sum->to); \
	} while (0)
	RAISE(utime, utime_ns);
	RAISE(stime, stime_ns);
	RAISE(sum_exec_runtime, runtime_ns);
#undef RAISE
	spin_unlock_irq(&current->sighand->siglock);
}

/* Reports a core dump to the parent of the caller, which a signal is ending. */
void ssi_say_core_dumped(void)
{
	spin_lock_irq(&current->sighand->siglock);
	if ((current->signal->flags & SIGNAL_GROUP_EXIT) && (current->signal->group_exit_code & 0x7f))
		current->signal->group_exit_code |= 0x80;
	spin_unlock_irq(&current->sighand->siglock);
}

/* How far the caller's clocks are ahead of this kernel's. */
void ssi_clock_offsets(s64 *monotonic_ns, s64 *boottime_ns)
{
	struct time_namespace *tns = current->nsproxy->time_ns;

	*monotonic_ns = timespec64_to_ns(&tns->offsets.monotonic);
	*boottime_ns = timespec64_to_ns(&tns->offsets.boottime);
}

/* The time of one of the caller's clocks, ns. */
u64 ssi_clock_ns(int clock)
{
	s64 monotonic_ns, boottime_ns;

	ssi_clock_offsets(&monotonic_ns, &boottime_ns);
	switch (clock) {
	case CLOCK_REALTIME:
	case CLOCK_REALTIME_ALARM:
		return ktime_get_real_ns();
	case CLOCK_BOOTTIME:
	case CLOCK_BOOTTIME_ALARM:
		return ktime_get_boottime_ns() + boottime_ns;
	default:
		return ktime_get_ns() + monotonic_ns;
	}
}

/* When the caller's process was started, on its own boot-time clock, ns. */
u64 ssi_started_get(void)
{
	return current->group_leader->start_boottime +
		timespec64_to_ns(&current->nsproxy->time_ns->offsets.boottime);
}

/* If the process was started before this kernel, its time is negative here. It sees the sum, which is right. */
void ssi_started_set(u64 ns)
{
	current->group_leader->start_boottime = ns -
		timespec64_to_ns(&current->nsproxy->time_ns->offsets.boottime);
}

void ssi_rlimits_set(const u64 (*rlim)[2])
{
	int i;

	task_lock(current->group_leader);
	for (i = 0; i < RLIM_NLIMITS && i < 16; i++) {
		current->signal->rlim[i].rlim_cur = rlim[i][0];
		current->signal->rlim[i].rlim_max = rlim[i][1];
	}
	task_unlock(current->group_leader);
}

void ssi_rlimit_set(u32 which, u64 soft, u64 hard)
{
	if (which >= RLIM_NLIMITS)
		return;
	task_lock(current->group_leader);
	current->signal->rlim[which].rlim_cur = soft;
	current->signal->rlim[which].rlim_max = hard;
	task_unlock(current->group_leader);
}

void ssi_oom_score_adj_set(s32 adj)
{
	current->signal->oom_score_adj = clamp_t(s32, adj, -1000, 1000);
}

int ssi_auxv_get(u64 *auxv, int max)
{
	int n = min_t(int, max, AT_VECTOR_SIZE);

	memcpy(auxv, current->mm->saved_auxv, n * sizeof(*auxv));
	return n;
}

int ssi_cwd(char *buf, int len)
{
	struct path pwd;
	char *p;
	int n;

	get_fs_pwd(current->fs, &pwd);
	p = d_path(&pwd, buf, len);
	if (IS_ERR(p)) {
		n = PTR_ERR(p);
	} else {
		n = strlen(p);
		memmove(buf, p, n);
	}
	path_put(&pwd);
	return n;
}

/*
 * Like chdir(2), but the caller needs no permission to search the directory. A program that was started with `sudo -u`
 * is in a directory of the user who started it. It can do nothing there, but must be able to name the directory.
 */
int ssi_cwd_set(const char *name, bool follows_links)
{
	struct path path;
	int r = kern_path(name, LOOKUP_FOLLOW | LOOKUP_DIRECTORY | (follows_links ? 0 : LOOKUP_NO_SYMLINKS), &path);

	if (r)
		return r == -ELOOP ? -ENOENT : r;
	ssi_cwd_enter(&path);
	path_put(&path);
	return 0;
}

void ssi_cwd_enter(const struct path *path)
{
	struct fs_struct *fs = current->fs;
	struct path old;

	path_get(path);
	ssi_fs_lock(fs);
	old = fs->pwd;
	fs->pwd = *path;
	ssi_fs_unlock(fs);
	path_put(&old);
}
