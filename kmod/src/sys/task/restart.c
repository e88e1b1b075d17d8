// SPDX-License-Identifier: GPL-2.0-only
/* Interrupted system calls, which continue through a restart block or are made again. */
#include <linux/fprobe.h>
#include <linux/hrtimer.h>
#include <linux/kallsyms.h>
#include <linux/ptrace.h>
#include <linux/random.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/sched/task_stack.h>
#include <linux/time64.h>
#include <asm/compat.h>
#include <asm/unistd.h>
#include "task.h"

/*
 * ---- sigtimedwait(2), semtimedop(2) and epoll_wait(2). ----
 *
 * These calls have no restart block, and keep their deadline on the kernel stack. So a probe notes it when they go to sleep, and
 * shortens the sleep of a call that is made again. The note is in the futex fields of the task's unused restart block.
 */

/* The kind of restart that stands for such a note. */
#define TIMED_WAIT 4

/* Set in the number of a call that is made again. The kernel ignores the upper half. RESUMED_CALL of image/thread.rs. */
#define RESUMED_CALL BIT_ULL(32)

/* Tells a note from other contents of the block, and from the notes of a module that was loaded earlier. */
static u32 note_mark;

static bool is_timed_wait(const struct pt_regs *regs)
{
	switch ((u32)regs->orig_ax) {
	case __NR_rt_sigtimedwait:
	case __NR_semtimedop:
	case __NR_epoll_wait:
	case __NR_epoll_pwait:
	case __NR_epoll_pwait2:
		return !in_ia32_syscall();
	}
	return false;
}

static bool has_note(void)
{
	const struct restart_block *r = &current->restart_block;

	return r->fn == init_task.restart_block.fn && r->futex.flags == note_mark;
}

/* The stack pointer tells the call from one that a signal handler makes meanwhile. */
static void note_deadline(unsigned long sp, ktime_t deadline)
{
	struct restart_block *r = &current->restart_block;

	/* do_no_restart_syscall(), which is not exported. restart_syscall(2) must not use the note. */
	r->fn = init_task.restart_block.fn;
	r->futex.flags = note_mark;
	r->futex.uaddr = (u32 __user *)sp;
	r->futex.time = deadline;
}

static void drop_note(void)
{
	if (has_note())
		current->restart_block.futex.flags = 0;
}

/* epoll_wait(2) can fail with EINTR before it sleeps. Then the note of an earlier call must not be taken for its own. */
static int epoll_begins(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *fregs, void *data)
{
	if (!(current_pt_regs()->orig_ax & RESUMED_CALL))
		drop_note();
	return 0;
}

/* schedule_hrtimeout_range(expires, slack, mode). The other two calls get here before they can fail with EINTR. */
static int sleeps(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *fregs, void *data)
{
	ktime_t *expires = (ktime_t *)ftrace_regs_get_argument(fregs, 0);
	const bool is_relative = ftrace_regs_get_argument(fregs, 2) & HRTIMER_MODE_REL;
	const struct pt_regs *regs = current_pt_regs();
	struct restart_block *r = &current->restart_block;
	ktime_t base;

	if (current->flags & (PF_KTHREAD | PF_USER_WORKER) || !is_timed_wait(regs))
		return 0;
	/* Another sleep: after the call has returned, or in a driver during a page fault. */
	if (regs->ax != (unsigned long)-ENOSYS || READ_ONCE(current->__state) & TASK_UNINTERRUPTIBLE)
		return 0;
	if (!expires) {
		drop_note();
		return 0;
	}
	base = is_relative ? ktime_get() : 0;
	if (regs->orig_ax & RESUMED_CALL && has_note() && (unsigned long)r->futex.uaddr == regs->sp)
		*expires = min(*expires, max_t(ktime_t, r->futex.time - base, 0));
	note_deadline(regs->sp, ktime_add_safe(base, *expires));
	return 0;
}

static struct fprobe sleep_probe = { .entry_handler = sleeps };
static struct fprobe epoll_probe = { .entry_handler = epoll_begins };

int ssi_deadlines_open(void)
{
	const char *waits[] = { "__x64_sys_epoll_wait", "__x64_sys_epoll_pwait", "__x64_sys_epoll_pwait2" };
	const char *sleep = "schedule_hrtimeout_range";
	int r;

	/* No other use of the block sets the top bit there. */
	note_mark = get_random_u32() | BIT(31);
	r = register_fprobe_syms(&epoll_probe, waits, ARRAY_SIZE(waits));
	if (r)
		return r;
	r = register_fprobe_syms(&sleep_probe, &sleep, 1);
	if (r)
		unregister_fprobe(&epoll_probe);
	return r;
}

void ssi_deadlines_close(void)
{
	unregister_fprobe(&sleep_probe);
	unregister_fprobe(&epoll_probe);
}

/* ---- Restart blocks. ---- */

/* The functions that restart 1 nanosleep, 2 poll and 3 futex, which ssi_restart_learn() finds; 0 is any other call. */
static long (*restart_fn[4])(struct restart_block *);

/*
 * Whether `fn` is the function that restarts a call of `kind`. Sleeps on a CPU-time clock are interrupted in the same
 * system calls as others, but have another function.
 */
static bool is_restart_of(u32 kind, long (*fn)(struct restart_block *))
{
	static const char * const names[] = {
		"", "hrtimer_nanosleep_restart", "do_restart_poll", "futex_wait_restart",
	};
	char name[KSYM_NAME_LEN];

	snprintf(name, sizeof(name), "%ps", fn);
	return !strcmp(name, names[kind]);
}

int ssi_restart_learn(u32 kind)
{
	struct pt_regs *regs = current_pt_regs();

	if (regs->ax != (unsigned long)-ERESTART_RESTARTBLOCK)
		return 0;
	if (!kind) {
		switch (regs->orig_ax) {
		case __NR_nanosleep:
		case __NR_clock_nanosleep:
			kind = 1;
			break;
		case __NR_poll:
			kind = 2;
			break;
		case __NR_futex:
			kind = 3;
			break;
		}
	}
	if (kind >= 1 && kind <= 3 && !READ_ONCE(restart_fn[kind]) &&
	    is_restart_of(kind, current->restart_block.fn))
		WRITE_ONCE(restart_fn[kind], current->restart_block.fn);
	return 1;
}

int ssi_restart_known(u32 kind)
{
	return kind == TIMED_WAIT || (kind >= 1 && kind <= 3 && READ_ONCE(restart_fn[kind]));
}

u32 ssi_restart_kind(void)
{
	u32 k;

	for (k = 1; k <= 3; k++)
		if (current->restart_block.fn == READ_ONCE(restart_fn[k]))
			return k;
	return has_note() ? TIMED_WAIT : 0;
}

void ssi_restart_get(struct ssi_thread *t)
{
	struct restart_block *r = &current->restart_block;

	t->restart_kind = ssi_restart_kind();
	switch (t->restart_kind) {
	case 1:
		t->restart[0] = r->nanosleep.clockid;
		t->restart[1] = r->nanosleep.type;
		t->restart[2] = (unsigned long)r->nanosleep.rmtp;
		t->restart[3] = ktime_to_ns(r->nanosleep.expires);
		break;
	case 2:
		t->restart[0] = (unsigned long)r->poll.ufds;
		t->restart[1] = r->poll.nfds;
		t->restart[2] = r->poll.has_timeout;
		t->restart[3] = timespec64_to_ns(&r->poll.end_time);
		break;
	case 3:
		t->restart[0] = (unsigned long)r->futex.uaddr;
		t->restart[1] = r->futex.val;
		t->restart[2] = r->futex.flags;
		t->restart[3] = r->futex.bitset;
		t->restart[4] = ktime_to_ns(r->futex.time);
		t->restart[5] = (unsigned long)r->futex.uaddr2;
		break;
	case TIMED_WAIT:
		t->restart[0] = (unsigned long)r->futex.uaddr;
		t->restart[4] = ktime_to_ns(r->futex.time);
		break;
	}
}

/* Times in `a` are on this kernel's own clocks. The caller has checked the pointers. */
void ssi_restart_set(u32 kind, const u64 *a)
{
	struct restart_block *r = &current->restart_block;

	if (kind == TIMED_WAIT) {
		note_deadline(a[0], min_t(u64, a[4], KTIME_MAX));
		return;
	}
	r->fn = READ_ONCE(restart_fn[kind]);
	switch (kind) {
	case 1:
		r->nanosleep.clockid = a[0];
		r->nanosleep.type = a[1];
		r->nanosleep.rmtp = (void __user *)a[2];
		r->nanosleep.expires = ns_to_ktime(a[3]);
		break;
	case 2:
		r->poll.ufds = (void __user *)a[0];
		r->poll.nfds = a[1];
		r->poll.has_timeout = !!a[2];
		r->poll.end_time = ns_to_timespec64(a[3]);
		break;
	case 3:
		r->futex.uaddr = (void __user *)a[0];
		r->futex.val = a[1];
		r->futex.flags = a[2];
		r->futex.bitset = a[3];
		r->futex.time = ns_to_ktime(a[4]);
		r->futex.uaddr2 = (void __user *)a[5];
		break;
	}
}

/* Has a system call that only the module has interrupted be made again, instead of failing. */
void ssi_restart_interrupted(void)
{
	struct pt_regs *regs = current_pt_regs();

	if (regs->ax != (unsigned long)-EINTR || (long)regs->orig_ax < 0 || task_sigpending(current))
		return;
	/* A handler for a signal that comes during the move ends these waits, as always. */
	regs->ax = is_timed_wait(regs) || regs->orig_ax == __NR_semop ? -ERESTARTNOHAND : -ERESTARTNOINTR;
	if (is_timed_wait(regs) && has_note())
		regs->orig_ax |= RESUMED_CALL;
}
