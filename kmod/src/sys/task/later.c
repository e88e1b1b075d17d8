// SPDX-License-Identifier: GPL-2.0-only
/* Stops, timers and processors: state of the caller that is neither a register nor a file. */
#include <linux/audit.h>
#include <linux/hrtimer.h>
#include <linux/mm.h>
#include <linux/posix-timers.h>
#include <linux/sched/cputime.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/wait.h>
#include "task.h"

/* ---- Processes that a signal has stopped. ---- */

/*
 * Wakes a task that a signal has stopped, so that it runs task work. Its process counts as stopped all the time, and nobody
 * hears of this. The task takes no signal before ssi_mask_set() gives it `mask` again. Returns whether it was stopped.
 */
int ssi_stopped_wake(struct task_struct *t, u64 *mask)
{
	struct wait_queue_entry entry = { .private = t };
	unsigned long flags;
	struct sighand_struct *h = ssi_signals_lock(t, &flags);
	bool stopped;

	if (!h)
		return 0;
	stopped = task_is_stopped(t) && !task_is_traced(t);
	if (stopped) {
		/* The kernel puts back what sigsuspend(2) and similar calls have replaced. */
		*mask = test_tsk_restore_sigmask(t) ? t->saved_sigmask.sig[0] : t->blocked.sig[0];
		sigfillset(&t->blocked);
		t->jobctl &= ~JOBCTL_STOPPED;
	}
	spin_unlock_irqrestore(&h->siglock, flags);
	if (stopped)
		default_wake_function(&entry, __TASK_STOPPED, 0, NULL);
	return stopped;
}

/* Whether the caller's process is stopped, or about to stop. The caller holds siglock. */
static bool is_stopped(void)
{
	return (current->signal->flags & SIGNAL_STOP_STOPPED) || current->signal->group_stop_count;
}

/* Whether the process of `t` is stopped, or has got SIGSTOP and no SIGCONT since. */
bool ssi_is_stopping(struct task_struct *t)
{
	unsigned long flags;
	struct sighand_struct *h = ssi_signals_lock(t, &flags);
	bool is;

	if (!h)
		return false;
	is = (t->signal->flags & SIGNAL_STOP_STOPPED) || t->signal->group_stop_count ||
	     sigismember(&t->signal->shared_pending.signal, SIGSTOP);
	spin_unlock_irqrestore(&h->siglock, flags);
	return is;
}

/* If the caller's process is stopped, the caller stops when it returns to user mode. */
void ssi_stop_again(void)
{
	spin_lock_irq(&current->sighand->siglock);
	if (is_stopped()) {
		/* A tracer that attaches sees the signal. */
		if (!(current->jobctl & JOBCTL_STOP_SIGMASK))
			current->jobctl |= SIGSTOP;
		current->jobctl |= JOBCTL_STOP_PENDING;
		set_thread_flag(TIF_SIGPENDING);
	}
	spin_unlock_irq(&current->sighand->siglock);
}

/* A process that is stopped needs no further signal for that. Only SIGCONT would take it away. */
void ssi_stop_once(void)
{
	bool stopped;

	spin_lock_irq(&current->sighand->siglock);
	stopped = is_stopped();
	spin_unlock_irq(&current->sighand->siglock);
	if (stopped) {
		ssi_waiting_drop(0, SIGSTOP);
		ssi_waiting_drop(1, SIGSTOP);
	}
}

/*
 * A process that was stopped when it was captured was continued before it left. The kernel drops such a signal if no handler
 * waits for it, but the process needs it where it runs.
 */
void ssi_continue_again(void)
{
	const u64 known = sigmask(SIGCONT) | SIG_KERNEL_STOP_MASK;
	bool missing;

	/* It may wait for a handler, or the process may have been told to stop again. */
	spin_lock_irq(&current->sighand->siglock);
	missing = !is_stopped() && !(current->signal->shared_pending.signal.sig[0] & known) &&
		  !(current->pending.signal.sig[0] & known);
	spin_unlock_irq(&current->sighand->siglock);
	if (missing)
		send_sig(SIGCONT, current, 1);
}

/* Whether the caller's process counts as stopped. If so, its parent has yet to see `status`, unless that is 0. */
static void set_stopped(bool stopped, u32 status)
{
	struct signal_struct *sig = current->signal;

	spin_lock_irq(&current->sighand->siglock);
	if (sig->flags & SIGNAL_GROUP_EXIT) {
		/* It is ending, and has its status. */
	} else if (!stopped) {
		sig->flags &= ~SIGNAL_STOP_STOPPED;
	} else if (!(sig->flags & SIGNAL_STOP_STOPPED) && !sigismember(&sig->shared_pending.signal, SIGCONT) &&
		   !sigismember(&current->pending.signal, SIGCONT)) {
		/* Otherwise a deputy has stopped with its process, and its parent may have seen that. */
		sig->flags = (sig->flags & ~SIGNAL_STOP_CONTINUED) | SIGNAL_STOP_STOPPED;
		sig->group_exit_code = status;
	}
	spin_unlock_irq(&current->sighand->siglock);
}

void ssi_stop_forget(void)
{
	set_stopped(false, 0);
}

/* Whether the parent of the caller's process has yet to see that it was continued. */
static void set_continued(bool is_news)
{
	struct signal_struct *sig = current->signal;

	spin_lock_irq(&current->sighand->siglock);
	if (!is_stopped() && !(sig->flags & SIGNAL_GROUP_EXIT))
		sig->flags = is_news ? sig->flags | SIGNAL_STOP_CONTINUED : sig->flags & ~SIGNAL_STOP_CONTINUED;
	spin_unlock_irq(&current->sighand->siglock);
}

/* ---- All that the threads share. ---- */

static void used(u64 *virtual, u64 *prof)
{
	struct ssi_usage now;

	ssi_usage_get(&now);
	*virtual = now.utime_ns;
	*prof = now.utime_ns + now.stime_ns;
}

void ssi_later_get(struct ssi_later *l)
{
	struct signal_struct *sig = current->signal;
	u64 now[2];
	int i;

	memset(l, 0, sizeof(*l));
	used(&now[CPUCLOCK_VIRT], &now[CPUCLOCK_PROF]);
	spin_lock_irq(&current->sighand->siglock);
	if (is_stopped())
		l->stopped = 1 + sig->group_exit_code;
	l->continued = 1 + !!(sig->flags & SIGNAL_STOP_CONTINUED);
	for (i = 0; i < 2; i++) {
		const struct cpu_itimer *it = &sig->it[i ? CPUCLOCK_PROF : CPUCLOCK_VIRT];
		u64 t = now[i ? CPUCLOCK_PROF : CPUCLOCK_VIRT];

		if (it->expires) {
			l->cpu_timers[i][0] = it->expires > t ? it->expires - t : 1;
			l->cpu_timers[i][1] = it->incr;
		}
	}
	spin_unlock_irq(&current->sighand->siglock);
	l->reaper = sig->is_child_subreaper;
	l->login_uid = 1 + from_kuid(&init_user_ns, audit_get_loginuid(current));
	l->login_session = audit_get_sessionid(current);
	l->denies_write_execute = mm_flags_test(MMF_HAS_MDWE, current->mm) | mm_flags_test(MMF_HAS_MDWE_NO_INHERIT, current->mm) << 1;
	l->core_filter = 1;
	for (i = 0; i < MMF_DUMP_FILTER_BITS; i++)
		l->core_filter += mm_flags_test(MMF_DUMP_FILTER_SHIFT + i, current->mm) << i;
	l->no_huge_pages = ssi_thp_disabled(current->mm);
}

/* Only what no system call can set. */
void ssi_later_set(const struct ssi_later *l)
{
	struct task_struct *t;

	set_stopped(l->stopped, l->stopped ? l->stopped - 1 : 0);
	if (l->continued && !l->stopped)
		set_continued(l->continued == 2);
	for (int i = 0; l->core_filter && i < MMF_DUMP_FILTER_BITS; i++)
		if ((l->core_filter - 1) & BIT(i))
			mm_flags_set(MMF_DUMP_FILTER_SHIFT + i, current->mm);
		else
			mm_flags_clear(MMF_DUMP_FILTER_SHIFT + i, current->mm);
	/* No page may become executable afterwards, so this has to come last. */
	if (l->denies_write_execute & 1)
		mm_flags_set(MMF_HAS_MDWE, current->mm);
	if (l->denies_write_execute == 3)
		mm_flags_set(MMF_HAS_MDWE_NO_INHERIT, current->mm);
#ifdef CONFIG_AUDIT
	/* Threads that it creates later inherit this. */
	if (!l->login_uid)
		return;
	rcu_read_lock();
	for_each_thread(current, t) {
		t->loginuid = make_kuid(&init_user_ns, l->login_uid - 1);
		t->sessionid = l->login_session;
	}
	rcu_read_unlock();
#endif
}

/* Whether a timer of timer_create() counts processor time. */
static bool counts_use(const struct k_itimer *t)
{
	return t->it_clock < 0;
}

/* The caller's process runs elsewhere from now on, and so do its timers of processor time. Its other threads stand still. */
void ssi_cpu_timers_stop(void)
{
	struct k_itimer *t;

	spin_lock_irq(&current->sighand->siglock);
	memset(current->signal->it, 0, sizeof(current->signal->it));
	hlist_for_each_entry(t, &current->signal->posix_timers, list)
		if (counts_use(t))
			cpu_timer_dequeue(&t->it.cpu);
	spin_unlock_irq(&current->sighand->siglock);
}

/* ---- Timers of timer_create(). ---- */

/* For a timer of CLOCK_REALTIME. The time of day is ahead of the monotonic clock. */
static bool is_monotonic(struct hrtimer *timer)
{
	const ktime_t now = hrtimer_cb_get_time(timer);

	return now <= ktime_get();
}

static bool has_hrtimer(const struct k_itimer *t)
{
	return t->it_clock == CLOCK_REALTIME || t->it_clock == CLOCK_MONOTONIC || t->it_clock == CLOCK_BOOTTIME;
}

/* The thread of the caller's process whose time a timer counts, or its main thread if it counts that of all. NULL for another one. */
static struct task_struct *counted_by(const struct k_itimer *t)
{
	struct task_struct *p;

	guard(rcu)();
	p = pid_task(t->it.cpu.pid, PIDTYPE_PID);
	return p && same_thread_group(p, current) ? p : NULL;
}

/* The time on the clock of such a timer, as kernel/time/posix-cpu-timers.c reads it. */
static u64 use_so_far(const struct k_itimer *t, const struct task_struct *p)
{
	const struct task_cputime_atomic *sum = &current->signal->cputimer.cputime_atomic;
	struct ssi_usage u = { .utime_ns = p->utime, .stime_ns = p->stime, .runtime_ns = p->se.sum_exec_runtime };

	if (CPUCLOCK_PERTHREAD(t->it_clock)) {
		/* That of the thread. */
	} else if (READ_ONCE(current->signal->posix_cputimers.timers_active)) {
		u.utime_ns = atomic64_read(&sum->utime);
		u.stime_ns = atomic64_read(&sum->stime);
		u.runtime_ns = atomic64_read(&sum->sum_exec_runtime);
	} else {
		ssi_usage_get(&u);
	}
	switch (CPUCLOCK_WHICH(t->it_clock)) {
	case CPUCLOCK_PROF:
		return u.utime_ns + u.stime_ns;
	case CPUCLOCK_VIRT:
		return u.utime_ns;
	default:
		return u.runtime_ns;
	}
}

/*
 * Describes a timer of processor time by the time that is left. It need not be stopped: only a thread that returns to user mode
 * lets it expire.
 */
static void describe_use(struct k_itimer *t, struct ssi_timer *s)
{
	u64 expires = cpu_timer_getexpires(&t->it.cpu), now;
	struct task_struct *p;

	guard(rcu)();
	p = counted_by(t);
	if (!p)
		return;
	/* Without a number it would be the clock of the thread that creates the timer. */
	if (CPUCLOCK_PERTHREAD(t->it_clock))
		s->clock = make_thread_cpuclock(p->pid, CPUCLOCK_WHICH(t->it_clock));
	now = use_so_far(t, p);
	if (expires > now)
		s->expires_ns = expires - now;
	else if (cpu_timer_queued(&t->it.cpu))
		s->expires_ns = 1;
	else if (expires && s->interval_ns)
		s->expires_ns = s->interval_ns - (now - expires) % s->interval_ns;
	s->is_armed = s->expires_ns != 0;
}

/*
 * Stops the timers of the caller's process, whose other threads stand still, and describes them. Returns how many there are,
 * or EOPNOTSUPP if one has another clock. Only ssi_timers_resume() starts them again.
 */
int ssi_timers_pause(struct ssi_timer *v, int max)
{
	struct k_itimer *t;
	int n = 0;

	hlist_for_each_entry(t, &current->signal->posix_timers, list) {
		if (counts_use(t) ? !counted_by(t) : !has_hrtimer(t))
			return -EOPNOTSUPP;
		if (n++ >= max)
			return -E2BIG;
	}
	n = 0;
	hlist_for_each_entry(t, &current->signal->posix_timers, list) {
		struct hrtimer *timer = &t->it.real.timer;
		struct ssi_timer *s = v + n;
		s64 rest;

		n++;
		*s = (struct ssi_timer){
			.id = t->it_id,
			.clock = t->it_clock,
			.notify = t->it_sigev_notify,
			.signo = ssi_timer_signal(t)->si_signo,
			.value = (unsigned long)ssi_timer_signal(t)->si_value.sival_ptr,
			.tid = t->it_sigev_notify & SIGEV_THREAD_ID ? pid_nr(t->it_pid) : 0,
			.interval_ns = ktime_to_ns(t->it_interval),
		};
		if (counts_use(t)) {
			describe_use(t, s);
			continue;
		}
		/* It may expire just now. */
		s->is_armed = hrtimer_cancel(timer);
		rest = ktime_to_ns(ktime_sub(hrtimer_get_expires(timer), hrtimer_cb_get_time(timer)));
		if (t->it_sigev_notify == SIGEV_NONE)
			s->is_armed = rest > 0;
		/* Its last signal waits to be delivered, and then it would start again. */
		if (!s->is_armed && s->interval_ns && rest <= 0) {
			s->is_armed = 1;
			rest += DIV64_U64_ROUND_UP(-rest + 1, s->interval_ns) * s->interval_ns;
		}
		if (s->is_armed)
			s->expires_ns = ssi_clock_ns(t->it_clock) + rest;
		if (s->is_armed && t->it_clock == CLOCK_REALTIME && is_monotonic(timer))
			s->is_armed = 2; /* PosixTimer::RELATIVE */
	}
	return n;
}

/* Starts those timers again that ssi_timers_pause() has stopped. The others start with their signal. */
void ssi_timers_resume(const struct ssi_timer *v, int n)
{
	struct k_itimer *t;
	int i = 0;

	hlist_for_each_entry(t, &current->signal->posix_timers, list) {
		if (i >= n || v[i].id != t->it_id)
			return;
		if (v[i++].is_armed && ssi_timer_is_armed(t) && has_hrtimer(t) && t->it_sigev_notify != SIGEV_NONE)
			hrtimer_start_expires(&t->it.real.timer, HRTIMER_MODE_ABS);
	}
}

/* Turns a new monotonic timer of the caller's process into one of CLOCK_REALTIME that was set to a span. */
void ssi_timer_make_relative(u32 id)
{
	struct k_itimer *t;

	guard(spinlock_irq)(&current->sighand->siglock);
	hlist_for_each_entry(t, &current->signal->posix_timers, list)
		if (t->it_id == id && t->it_clock == CLOCK_MONOTONIC)
			WRITE_ONCE(t->it_clock, CLOCK_REALTIME);
}

/* ---- Processors. ---- */

/* The processors on which the caller may run, if a program has restricted them. Returns the number of bytes, or 0. */
int ssi_own_affinity(u8 *to, int max)
{
	int bytes = min_t(int, BITS_TO_LONGS(nr_cpu_ids) * sizeof(long), max);
	unsigned long flags;

	/* Another process may set them now. */
	raw_spin_lock_irqsave(&current->pi_lock, flags);
	if (!current->user_cpus_ptr || cpumask_subset(cpu_possible_mask, current->user_cpus_ptr))
		bytes = 0;
	else
		memcpy(to, cpumask_bits(current->user_cpus_ptr), bytes);
	raw_spin_unlock_irqrestore(&current->pi_lock, flags);
	return bytes;
}
