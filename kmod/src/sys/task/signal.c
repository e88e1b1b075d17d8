// SPDX-License-Identifier: GPL-2.0-only
/*
 * Signals and the real-time interval timer: the pending signals of a task and of its process, and sending signals on
 * behalf of another sender. Rust decides when these functions are called.
 *
 * The kernel exports a function that sends a signal with data to one thread, but none that sends it to a process. So a
 * signal for a process is sent to a thread, and its entry is then moved to the common queue.
 */
#include <linux/hrtimer.h>
#include <linux/rcupdate.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/signalfd.h>
#include <linux/uaccess.h>
#include "task.h"

static_assert(offsetof(struct ssi_siginfo, thread_directed) == sizeof(kernel_siginfo_t));

void ssi_mask_set(u64 blocked, u64 saved, int saved_set)
{
	sigset_t set = { .sig = { blocked } };

	sigdelsetmask(&set, sigmask(SIGKILL) | sigmask(SIGSTOP));
	sigprocmask(SIG_SETMASK, &set, NULL);
	if (saved_set) {
		current->saved_sigmask.sig[0] = saved & ~(sigmask(SIGKILL) | sigmask(SIGSTOP));
		set_restore_sigmask();
	}
}

void ssi_mask_awaited(u64 signals)
{
	spin_lock_irq(&current->sighand->siglock);
	current->real_blocked.sig[0] = signals;
	spin_unlock_irq(&current->sighand->siglock);
}

/* ---- Dispositions. ---- */

void ssi_actions_get(struct ssi_action *a)
{
	struct sighand_struct *h = current->sighand;
	int i;

	spin_lock_irq(&h->siglock);
	for (i = 0; i < _NSIG; i++) {
		a[i].handler = (unsigned long)h->action[i].sa.sa_handler;
		a[i].flags = h->action[i].sa.sa_flags;
		a[i].restorer = (unsigned long)h->action[i].sa.sa_restorer;
		a[i].mask = h->action[i].sa.sa_mask.sig[0];
	}
	spin_unlock_irq(&h->siglock);
}

static void action_set(struct k_sigaction *to, const struct ssi_action *a)
{
	to->sa.sa_handler = (__sighandler_t)a->handler;
	to->sa.sa_flags = a->flags;
	to->sa.sa_restorer = (__sigrestore_t)a->restorer;
	to->sa.sa_mask.sig[0] = a->mask & ~(sigmask(SIGKILL) | sigmask(SIGSTOP));
}

void ssi_actions_set(const struct ssi_action *a)
{
	struct sighand_struct *h = current->sighand;
	int i;

	spin_lock_irq(&h->siglock);
	for (i = 0; i < _NSIG; i++)
		if (i + 1 != SIGKILL && i + 1 != SIGSTOP)
			action_set(&h->action[i], &a[i]);
	spin_unlock_irq(&h->siglock);
}

/* Sets the disposition `a` for all signals, but keeps what decides about zombies. */
void ssi_actions_all(const struct ssi_action *a)
{
	struct sighand_struct *h = current->sighand;
	int i;

	spin_lock_irq(&h->siglock);
	for (i = 0; i < _NSIG; i++) {
		struct k_sigaction *to = &h->action[i];
		unsigned long kept = i + 1 == SIGCHLD ? to->sa.sa_flags & (SA_NOCLDSTOP | SA_NOCLDWAIT) : 0;

		if (i + 1 == SIGKILL || i + 1 == SIGSTOP || (i + 1 == SIGCHLD && to->sa.sa_handler == SIG_IGN))
			continue;
		action_set(to, a);
		to->sa.sa_flags |= kept;
	}
	spin_unlock_irq(&h->siglock);
}

/* Sets the default disposition for this signal, or for all if `sig` is 0. */
void ssi_action_default(int sig)
{
	const struct ssi_action none = { 0 };
	struct sighand_struct *h = current->sighand;
	int i;

	spin_lock_irq(&h->siglock);
	for (i = 0; i < _NSIG; i++)
		if ((!sig || i + 1 == sig) && i + 1 != SIGKILL && i + 1 != SIGSTOP)
			action_set(&h->action[i], &none);
	spin_unlock_irq(&h->siglock);
}

/* From now on, the children of the caller leave no zombies, and it gets no signal when they end. */
void ssi_child_signals_ignore(void)
{
	struct sighand_struct *h = current->sighand;

	spin_lock_irq(&h->siglock);
	h->action[SIGCHLD - 1].sa.sa_handler = SIG_IGN;
	spin_unlock_irq(&h->siglock);
}

/* Returns 0 for default, 1 for ignored, 2 for caught. */
int ssi_signal_disposition(struct task_struct *t, int sig)
{
	struct sighand_struct *h;
	__sighandler_t f = SIG_DFL;

	/* Under RCU, this memory stays a table of dispositions. At worst, the result is out of date. */
	rcu_read_lock();
	h = rcu_dereference(t->sighand);
	if (h)
		f = READ_ONCE(h->action[sig - 1].sa.sa_handler);
	rcu_read_unlock();
	return f == SIG_DFL ? 0 : f == SIG_IGN ? 1 : 2;
}

/* ---- Sending. ---- */

/* Programs may send data of their own in all of it. */
static void info_from(kernel_siginfo_t *info, const struct ssi_siginfo *i)
{
	memcpy(info, i, sizeof(*info));
}

/* Sends a signal to one thread, as if it came from the sender in `i`. */
int ssi_signal_send(struct task_struct *t, const struct ssi_siginfo *i)
{
	kernel_siginfo_t info;

	info_from(&info, i);
	return send_sig_info(i->signo, &info, t);
}

/* Takes the lock of `t`'s signals. Returns NULL if the task has ended. */
struct sighand_struct *ssi_signals_lock(struct task_struct *t, unsigned long *flags)
{
	struct sighand_struct *h;

	rcu_read_lock();
	while ((h = rcu_dereference(t->sighand))) {
		spin_lock_irqsave(&h->siglock, *flags);
		/* An exec may give the task a table of its own. */
		if (h == rcu_access_pointer(t->sighand))
			break;
		spin_unlock_irqrestore(&h->siglock, *flags);
	}
	rcu_read_unlock();
	return h;
}

static bool waits(const struct sigpending *p, int sig)
{
	const struct sigqueue *q;

	list_for_each_entry(q, &p->list, list)
		if (q->info.si_signo == sig)
			return true;
	return false;
}

/* Corrects the sets of both queues after entries for `sig` went from one to the other. */
static void moved(struct sigpending *from, struct sigpending *to, int sig)
{
	if (!waits(from, sig))
		sigdelset(&from->signal, sig);
	sigaddset(&to->signal, sig);
}

/*
 * Moves the entry that was just made from `i` from the queue `from` to the first or last place of `to`. Both queues
 * have the same lock, which is held. Returns false if there is no entry: there was no memory, or the signal was taken
 * already.
 */
static bool move_newest(struct sigpending *from, struct sigpending *to, const struct ssi_siginfo *i, bool first)
{
	struct sigqueue *q;

	list_for_each_entry_reverse(q, &from->list, list) {
		if (q->info.si_signo != i->signo || q->info.si_code != i->code ||
		    q->info.si_ptr != (void __user *)i->value)
			continue;
		if (first)
			list_move(&q->list, &to->list);
		else
			list_move_tail(&q->list, &to->list);
		moved(from, to, i->signo);
		return true;
	}
	return false;
}

/* In `flags`: marks an entry of the common queue that a thread holds for a moment. The kernel uses the lowest bit. */
#define LENT (1 << 30)

/*
 * Lends the signals `sig` of the common queue `from` to `to`, the queue of a thread. Both have the same lock, which is
 * held. The thread looks into its own queue first, and a newer signal that is there for a moment must not overtake
 * these.
 */
static void lend(struct sigpending *from, struct sigpending *to, int sig)
{
	struct sigqueue *q, *next;
	bool any = false;

	list_for_each_entry_safe(q, next, &from->list, list) {
		if (q->info.si_signo != sig || q->flags)
			continue;
		q->flags = LENT;
		list_move_tail(&q->list, &to->list);
		any = true;
	}
	if (any)
		moved(from, to, sig);
}

/* Moves what is left of the lent signals back to the front of the common queue `to`. */
static void give_back(struct sigpending *from, struct sigpending *to, int sig)
{
	struct sigqueue *q, *next;
	bool any = false;

	list_for_each_entry_safe_reverse(q, next, &from->list, list) {
		if (q->info.si_signo != sig || q->flags != LENT)
			continue;
		q->flags = 0;
		list_move(&q->list, &to->list);
		any = true;
	}
	if (any)
		moved(from, to, sig);
}

/* A thread of `leader`'s process that can take `sig` now, or else one that has not ended, or else the leader. */
static struct task_struct *taker(struct task_struct *leader, int sig)
{
	struct task_struct *t, *found = NULL;

	for_each_thread(leader, t) {
		if (t->flags & PF_EXITING)
			continue;
		if (!sigismember(&t->blocked, sig))
			return t;
		if (!found)
			found = t;
	}
	return found ?: leader;
}

/*
 * Sends a signal to the process of `leader` through the queue of one thread. *ended: that thread ended before
 * it could get the signal. If *look is set afterwards, that thread, with a reference, has to look for signals once more.
 */
static int send_through_thread(struct task_struct *leader, const struct ssi_siginfo *i, struct task_struct **look,
			       bool *ended)
{
	struct sigpending *common = &leader->signal->shared_pending;
	struct task_struct *t, *other;
	struct sighand_struct *h;
	unsigned long flags;
	int sig = i->signo, r;

	rcu_read_lock();
	/* What is lent to a thread is lost when that thread ends. The main thread stays until all others have ended. */
	t = sig >= SIGRTMIN && !(leader->flags & PF_EXITING) ? leader : taker(leader, sig);
	get_task_struct(t);
	rcu_read_unlock();
	h = sig >= SIGRTMIN ? ssi_signals_lock(t, &flags) : NULL;
	if (h) {
		if (!(t->flags & PF_EXITING))
			lend(common, &t->pending, sig);
		spin_unlock_irqrestore(&h->siglock, flags);
	}
	r = ssi_signal_send(t, i);
	h = ssi_signals_lock(t, &flags);
	*ended = !h;
	if (h) {
		give_back(&t->pending, common, sig);
		/* If all threads block it, the first to unblock it or wait for it must find it. */
		if (!r && !(sig < SIGRTMIN && sigismember(&common->signal, sig)) &&
		    !move_newest(&t->pending, common, i, false))
			*ended = t->flags & PF_EXITING;
		if (sigismember(&common->signal, sig)) {
			signalfd_notify(t, sig);
			other = sigismember(&t->blocked, sig) ? taker(t, sig) : t;
			if (other != t && !sigismember(&other->blocked, sig) && !*look) {
				get_task_struct(other);
				*look = other;
			}
		}
		spin_unlock_irqrestore(&h->siglock, flags);
	}
	put_task_struct(t);
	return r;
}

/* These have no data. The kernel exports a function that sends them to a process, whichever of its threads are ending. */
static int stop_or_kill(struct task_struct *leader, int sig)
{
	struct pid *pid;
	int r;

	rcu_read_lock();
	pid = get_pid(task_tgid(leader));
	rcu_read_unlock();
	r = pid ? kill_pid(pid, sig, 1) : -ESRCH;
	put_pid(pid);
	return r;
}

/*
 * Sends a signal to the process of `leader`, as if it came from where `i` says. If *look is set
 * afterwards, that thread, with a reference, has to look for signals once more.
 */
int ssi_signal_process(struct task_struct *leader, const struct ssi_siginfo *i, struct task_struct **look)
{
	int sig = i->signo, tries = 8, r;
	bool ended;

	*look = NULL;
	if (sig == SIGKILL || sig == SIGSTOP)
		return stop_or_kill(leader, sig);
	/* At most one of these waits. A stop signal or SIGCONT also has an effect when it is sent. */
	if (sig < SIGRTMIN && sig != SIGCONT && !sig_kernel_stop(sig) &&
	    sigismember(&leader->signal->shared_pending.signal, sig))
		return 0;
	do
		r = send_through_thread(leader, i, look, &ended);
	while (ended && --tries);
	return r;
}

/* Makes the caller notice a signal that was moved into the queue of its process. */
void ssi_signal_look(void)
{
	spin_lock_irq(&current->sighand->siglock);
	recalc_sigpending();
	spin_unlock_irq(&current->sighand->siglock);
}

/* ---- Pending signals. ---- */

/* Whether this signal is pending for the caller, blocked or not. */
int ssi_pending(int sig)
{
	int r;

	spin_lock_irq(&current->sighand->siglock);
	r = sigismember(&current->pending.signal, sig) ||
	    sigismember(&current->signal->shared_pending.signal, sig);
	spin_unlock_irq(&current->sighand->siglock);
	return r;
}

static void info_to(struct ssi_siginfo *i, const kernel_siginfo_t *info)
{
	memcpy(i, info, sizeof(*info));
	i->thread_directed = info->si_code == SI_TKILL;
	i->reserved = 0;
}

/* Reads the siginfo that the kernel has written for a signal handler. */
int ssi_siginfo_read(u64 at, struct ssi_siginfo *i)
{
	siginfo_t info;

	if (copy_from_user(&info, (void __user *)at, sizeof(info)))
		return -EFAULT;
	info_to(i, (const kernel_siginfo_t *)&info);
	return 0;
}

static struct sigpending *queue_of(struct task_struct *t, int common)
{
	return common ? &t->signal->shared_pending : &t->pending;
}

/*
 * The pending signals of `t` or of its process, the oldest first. Returns their number, which may be larger than `max`.
 */
int ssi_waiting_get(struct task_struct *t, int common, struct ssi_siginfo *out, int max)
{
	struct sigpending *p = queue_of(t, common);
	struct sighand_struct *h;
	kernel_siginfo_t info;
	unsigned long flags;
	struct sigqueue *q;
	sigset_t left;
	int n = 0, sig;

	h = ssi_signals_lock(t, &flags);
	if (!h)
		return 0;
	left = p->signal;
	sigdelsetmask(&left, sigmask(SIGKILL) | sigmask(SIGSTOP));
	list_for_each_entry(q, &p->list, list) {
		sig = q->info.si_signo;
		if (sig == SIGKILL || sig == SIGSTOP)
			continue;
		info = q->info;
		/* A timer of Linux 6.12 keeps a count there, which no program sees. */
		if (q->flags & SIGQUEUE_PREALLOC)
			info.si_sys_private = 0;
		if (n < max)
			info_to(&out[n], &info);
		n++;
		sigdelset(&left, sig);
	}
	/* Signals for which the kernel had no memory, so that it knows only their numbers. */
	for (sig = 1; sig <= _NSIG; sig++) {
		if (!sigismember(&left, sig))
			continue;
		clear_siginfo(&info);
		info.si_signo = sig;
		info.si_code = SI_USER;
		if (n < max)
			info_to(&out[n], &info);
		n++;
	}
	spin_unlock_irqrestore(&h->siglock, flags);
	return n;
}

/* Removes the oldest signal `sig` from the caller's queue, or from that of its process. */
void ssi_waiting_drop(int common, int sig)
{
	struct sigpending *other = queue_of(current, !common);
	kernel_siginfo_t info;
	enum pid_type type;
	sigset_t mask, aside;

	sigfillset(&mask);
	sigdelset(&mask, sig);
	spin_lock_irq(&current->sighand->siglock);
	/* dequeue_signal() looks into both queues, as far as these bits are set. */
	aside = other->signal;
	sigemptyset(&other->signal);
	dequeue_signal(&mask, &info, &type);
	/* Linux 6.12 drops the lock there to start a timer again, so more may have come. */
	sigorsets(&other->signal, &other->signal, &aside);
	recalc_sigpending();
	spin_unlock_irq(&current->sighand->siglock);
}

/*
 * Takes the next pending signal of the caller or its process, blocked or not, except SIGKILL and SIGSTOP. Returns 0 if
 * there is none.
 */
int ssi_signal_take(struct ssi_siginfo *i)
{
	kernel_siginfo_t info;
	enum pid_type type;
	sigset_t mask;
	int sig;

	siginitset(&mask, sigmask(SIGKILL) | sigmask(SIGSTOP));
	spin_lock_irq(&current->sighand->siglock);
	sig = dequeue_signal(&mask, &info, &type);
	spin_unlock_irq(&current->sighand->siglock);
	if (!sig)
		return 0;
	info_to(i, &info);
	i->thread_directed = type == PIDTYPE_PID;
	return 1;
}

/*
 * Puts signals into the queue of the caller or of its process, in this order and before those that are already there.
 * The caller must block them, and no other thread of its process may run. Returns how many were lost.
 */
int ssi_waiting_put(int common, const struct ssi_siginfo *in, int n)
{
	struct sigpending *own = &current->pending, *to = queue_of(current, common);
	struct rlimit *limit = &current->signal->rlim[RLIMIT_SIGPENDING];
	unsigned long allowed;
	int lost = 0, sig;
	bool had;

	/* The limit was already checked where the signals were sent. */
	task_lock(current->group_leader);
	allowed = limit->rlim_cur;
	limit->rlim_cur = RLIM_INFINITY;
	task_unlock(current->group_leader);
	while (n--) {
		sig = in[n].signo;
		spin_lock_irq(&current->sighand->siglock);
		if (sig < SIGRTMIN && sigismember(&to->signal, sig)) {
			spin_unlock_irq(&current->sighand->siglock);
			continue;
		}
		/* The kernel makes no second entry for a signal that is also pending for the thread. */
		had = sigismember(&own->signal, sig);
		sigdelset(&own->signal, sig);
		spin_unlock_irq(&current->sighand->siglock);
		lost += !!ssi_signal_send(current, &in[n]);
		spin_lock_irq(&current->sighand->siglock);
		if (!move_newest(own, to, &in[n], true) && sigismember(&own->signal, sig)) {
			sigdelset(&own->signal, sig);
			sigaddset(&to->signal, sig);
		}
		if (had)
			sigaddset(&own->signal, sig);
		spin_unlock_irq(&current->sighand->siglock);
	}
	task_lock(current->group_leader);
	limit->rlim_cur = allowed;
	task_unlock(current->group_leader);
	return lost;
}

/* ---- The real-time interval timer. ---- */

/* Stops the timer of the caller's process. `t` gets the remaining time and the interval, ns. */
void ssi_itimer_take(u64 *t)
{
	struct signal_struct *sig = current->signal;
	s64 left;

	for (;;) {
		spin_lock_irq(&current->sighand->siglock);
		left = hrtimer_active(&sig->real_timer) ?
			max_t(s64, ktime_to_ns(hrtimer_get_remaining(&sig->real_timer)), 1) : 0;
		if (hrtimer_try_to_cancel(&sig->real_timer) >= 0)
			break;
		/* The timer is expiring right now, and needs the lock for that. */
		spin_unlock_irq(&current->sighand->siglock);
		cpu_relax();
	}
	t[1] = ktime_to_ns(sig->it_real_incr);
	/* A timer whose signal is still pending would be started again when the signal is taken. */
	t[0] = left ?: t[1];
	sig->it_real_incr = 0;
	spin_unlock_irq(&current->sighand->siglock);
}

void ssi_itimer_put(const u64 *t)
{
	struct signal_struct *sig = current->signal;

	spin_lock_irq(&current->sighand->siglock);
	sig->it_real_incr = ns_to_ktime(t[1]);
	hrtimer_start(&sig->real_timer, ns_to_ktime(t[0]), HRTIMER_MODE_REL);
	spin_unlock_irq(&current->sighand->siglock);
}
