// SPDX-License-Identifier: GPL-2.0-only
/*
 * System calls on futexes in segments.
 *
 * Every operation on a futex begins with futex_hash(), which is traced while the file system is mounted. A thread that is about
 * to wait is listed there, and gets a key under which no waker looks. So the kernel only checks the arguments of a call that
 * wakes. The rest is done when that call returns, where it can wait for other nodes.
 */
#include <linux/compat.h>
#include <linux/ftrace.h>
#include <linux/futex.h>
#include <linux/hashtable.h>
#include <linux/mm.h>
#include <linux/module.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <asm/futex.h>
#include <asm/syscall.h>
#include <asm/unistd_32_ia32.h>
#include "segment.h"

#define ANY FUTEX_BITSET_MATCH_ANY
/* The parts of the last argument of FUTEX_WAKE_OP. */
#define OPERATION(code) ((code) >> 28 & 7)
#define COMPARISON(code) ((code) >> 24 & 15)
#define COMPARISON_BITS 0x0f000fff

struct waker {
	struct callback_head on_return;
	struct hlist_node of_task;
	struct task_struct *task;
	/* Gets what the kernel has returned, and returns the result of the call. Without it, all waiters are woken. */
	long (*finish)(struct waker *w, u32 done);
	/* For calls with one futex. */
	struct ssi_futex word;
	/* For those with two. */
	unsigned long addresses[2];
	int counts[2];
	/* A bitset, the value to compare with, or an operation. */
	u32 value;
	bool compares;
	unsigned long call, ip;
};

static DEFINE_SPINLOCK(lock);
static DEFINE_HASHTABLE(wakers, 6);

/* The caller holds the lock of its memory. */
static struct ssi_futex word_at(unsigned long address)
{
	const struct vm_area_struct *vma = vma_lookup(current->mm, address);

	if (!vma || !vma->vm_file || (vma->vm_flags & (VM_MAYSHARE | VM_WRITE)) == VM_WRITE)
		return (struct ssi_futex){};
	return (struct ssi_futex){ ssi_segment_of(vma->vm_file), (vma->vm_pgoff << PAGE_SHIFT) + address - vma->vm_start };
}

/* ---- When a call returns. ---- */

static bool find_words(const struct waker *w, struct ssi_futex words[2])
{
	if (mmap_read_lock_killable(current->mm))
		return false;
	words[0] = word_at(w->addresses[0]);
	words[1] = word_at(w->addresses[1]);
	mmap_read_unlock(current->mm);
	return true;
}

static u32 wake(struct ssi_futex word, int count, u32 bitset, u32 done)
{
	return ssi_rs_segment_futex(&(struct ssi_futex_order){ word.segment, word.offset, .wakes = max(count, 1), .bitset = bitset }, done);
}

static long finish_wake(struct waker *w, u32 done)
{
	return wake(w->word, w->counts[0], w->value, done);
}

static long finish_requeue(struct waker *w, u32 done)
{
	struct ssi_futex words[2];
	u32 value;

	if (!find_words(w, words))
		return -EINTR;
	done = ssi_rs_segment_futex(&(struct ssi_futex_order){ words[0].segment, words[0].offset, words[1].segment, words[1].offset,
							       w->counts[0], w->counts[1], ANY }, done);
	/* If the word has changed since the kernel compared it, a thread may have been requeued that came too late for that. */
	if (w->compares && done > w->counts[0] && (get_user(value, (u32 __user *)w->addresses[0]) || value != w->value))
		wake(words[1], INT_MAX, ANY, 0);
	return done;
}

/* Carries out the operation of FUTEX_WAKE_OP. Returns the result of its comparison, or an errno. */
static int operate(u32 code, unsigned long address)
{
	const int operand = code >> 28 & FUTEX_OP_OPARG_SHIFT ? 1U << (code >> 12 & 31) : sign_extend32(code >> 12, 11);
	const int other = sign_extend32(code, 11);
	int old = 0;
	const int r = arch_futex_atomic_op_inuser(OPERATION(code), operand, &old, (u32 __user *)address);
	const bool results[] = {
		[FUTEX_OP_CMP_EQ] = old == other, [FUTEX_OP_CMP_NE] = old != other, [FUTEX_OP_CMP_LT] = old < other,
		[FUTEX_OP_CMP_LE] = old <= other, [FUTEX_OP_CMP_GT] = old > other,  [FUTEX_OP_CMP_GE] = old >= other,
	};

	return r ?: COMPARISON(code) < ARRAY_SIZE(results) ? results[COMPARISON(code)] : -ENOSYS;
}

/* If the kernel has carried out the operation, the comparison counts as true. */
static long finish_wake_op(struct waker *w, u32 done)
{
	struct ssi_futex words[2];
	const int holds = !find_words(w, words) ? -EINTR : w->compares ? operate(w->value, w->addresses[1]) : 1;

	if (holds < 0)
		return holds;
	done += wake(words[0], w->counts[0], ANY, 0);
	return done + (holds ? wake(words[1], w->counts[1], ANY, 0) : 0);
}

static void waker_returns(struct callback_head *work)
{
	struct waker *w = container_of(work, struct waker, on_return);
	struct pt_regs *regs = task_pt_regs(current);

	scoped_guard(spinlock, &lock)
		hash_del(&w->of_task);
	if (!w->finish)
		ssi_rs_segment_wake_others(w->word.segment, w->word.offset);
	else if (!current->mm)
		ssi_rs_segment_wake_missed();
	else if (regs->orig_ax != w->call || regs->ip != w->ip)
		/* A debugger has changed the registers. */
		w->finish(w, 0);
	else if ((long)regs->ax >= 0)
		regs->ax = w->finish(w, regs->ax);
	kfree(w);
	module_put(THIS_MODULE);
}

/* ---- In the probes, which must not sleep. ---- */

/* Has the caller do this when its call returns. A call comes here for each of its futexes, and again after a page fault. */
static bool begin_wake(struct waker what)
{
	struct waker *w;

	guard(spinlock)(&lock);
	hash_for_each_possible(wakers, w, of_task, (unsigned long)current)
		if (w->task == current && what.finish)
			return false;
	what.task = current;
	what.call = task_pt_regs(current)->orig_ax;
	what.ip = task_pt_regs(current)->ip;
	init_task_work(&what.on_return, waker_returns);
	w = kmemdup(&what, sizeof(what), GFP_ATOMIC | __GFP_NOWARN);
	if (!w || task_work_add(current, &w->on_return, TWA_RESUME)) {
		kfree(w);
		ssi_rs_segment_wake_missed();
		return false;
	}
	__module_get(THIS_MODULE);
	if (w->finish)
		hash_add(wakers, &w->of_task, (unsigned long)current);
	return true;
}

static void wake_all(struct ssi_futex word)
{
	ssi_segment_futex_wake(word.segment, word.offset, U32_MAX, ANY);
	begin_wake((struct waker){ .word = word });
}

/* The number of the caller's system call on x86-64 and its arguments; -1 if it uses a futex for another reason. */
static long call_of(unsigned long a[6])
{
	struct pt_regs *regs = task_pt_regs(current);
	const int call = regs->orig_ax;
	int i;

	/* A thread that ends releases its robust mutexes. io_uring also works while another call returns. */
	if (current->flags & (PF_EXITING | PF_IO_WORKER) || (current->io_uring && regs->ax != -ENOSYS && !in_ia32_syscall()))
		return -1;
	syscall_get_arguments(current, regs, a);
	if (!in_ia32_syscall())
		return call;
	for (i = 0; i < 6; i++)
		a[i] = (u32)a[i];
	if (call == __NR_ia32_futex || call == __NR_ia32_futex_time64)
		return __NR_futex;
	return call == __NR_ia32_restart_syscall ? __NR_restart_syscall : call >= __NR_futex_waitv ? call : -1;
}

/* futex(2) with two futexes. */
static bool begin_both(long (*finish)(struct waker *, u32), const unsigned long a[6], bool compares)
{
	return begin_wake((struct waker){ .finish = finish, .addresses = { a[0], a[4] }, .counts = { a[2], a[3] },
					  .value = a[5], .compares = compares });
}

/* futex(2). Returns whether it waits. */
static bool futex_call(struct ssi_futex word, const unsigned long a[6])
{
	const int command = a[1] & FUTEX_CMD_MASK;
	const u32 bitset = command == FUTEX_WAIT || command == FUTEX_WAKE ? ANY : a[5];

	switch (command) {
	case FUTEX_WAIT:
	case FUTEX_WAIT_BITSET:
		ssi_segment_futex_wait(word, a[0], a[2], bitset, 0);
		return true;
	case FUTEX_WAKE:
	case FUTEX_WAKE_BITSET:
		begin_wake((struct waker){ .finish = finish_wake, .word = word, .counts = { a[2] }, .value = bitset });
		break;
	case FUTEX_REQUEUE:
	case FUTEX_CMP_REQUEUE:
		begin_both(finish_requeue, a, command == FUTEX_CMP_REQUEUE);
		break;
	case FUTEX_WAKE_OP:
		begin_both(finish_wake_op, a, false);
		break;
	default:
		wake_all(word);
	}
	return false;
}

/* futex_waitv(2): lists the caller for the entries with this futex. If none is found, the call is restarted. */
static void wait_in_vector(struct ssi_futex word, const struct futex_waitv __user *vector, u32 count)
{
	struct futex_waitv one;
	struct ssi_futex found;
	bool is_found = false;
	u32 i;

	if (mmap_read_trylock(current->mm)) {
		for (i = 0; i < min(count, FUTEX_WAITV_MAX) && !copy_from_user_nofault(&one, vector + i, sizeof(one)); i++) {
			if (one.flags & FUTEX2_PRIVATE || offset_in_page(one.uaddr) != offset_in_page(word.offset))
				continue;
			found = word_at(one.uaddr);
			if (found.segment == word.segment && found.offset == word.offset) {
				ssi_segment_futex_wait(word, one.uaddr, one.val, ANY, i);
				is_found = true;
			}
		}
		mmap_read_unlock(current->mm);
	}
	if (!is_found)
		set_thread_flag(TIF_NOTIFY_SIGNAL);
}

/* Finds out from its registers what the caller does with a futex. Returns whether it waits. */
static noinline bool touched(struct ssi_futex word)
{
	const struct restart_block *r = &current->restart_block;
	struct futex_waitv two[2];
	unsigned long a[6];

	switch (call_of(a)) {
	case __NR_futex:
		return futex_call(word, a);
	case __NR_restart_syscall:
		ssi_segment_futex_wait(word, (unsigned long)r->futex.uaddr, r->futex.val, r->futex.bitset, 0);
		return true;
	case __NR_futex_wait:
		ssi_segment_futex_wait(word, a[0], a[1], a[2], 0);
		return true;
	case __NR_futex_waitv:
		wait_in_vector(word, (void __user *)a[0], a[1]);
		return true;
	case __NR_futex_wake:
		return futex_call(word, (unsigned long[]){ a[0], FUTEX_WAKE_BITSET, a[2], 0, 0, a[1] });
	case __NR_futex_requeue:
		if (!copy_from_user_nofault(two, (void __user *)a[0], sizeof(two)))
			return futex_call(word, (unsigned long[]){ two[0].uaddr, FUTEX_CMP_REQUEUE, a[2], a[3], two[1].uaddr,
								   two[0].val });
	}
	wake_all(word);
	return false;
}

/* All other futexes of the machine pay for the first test only. */
static void hashed(unsigned long ip, unsigned long parent, struct ftrace_ops *ops, struct ftrace_regs *regs)
{
	union futex_key *key = (void *)ftrace_regs_get_argument(regs, 0);
	struct ssi_futex word;

	if (!(key->both.offset & FUT_OFF_INODE) || key->shared.i_seq >> SSI_SEGMENT_ID_BITS != SSI_SEGMENT_FUTEX_MARK)
		return;
	word.segment = key->shared.i_seq & GENMASK_ULL(SSI_SEGMENT_ID_BITS - 1, 0);
	word.offset = ((u64)key->shared.pgoff << PAGE_SHIFT) + (key->shared.offset & ~3);
	if (!(current->flags & PF_KTHREAD) && touched(word))
		key->shared.i_seq ^= BIT_ULL(SSI_SEGMENT_ID_BITS);
}

/* The kernel does not tell the result of the comparison. So it gets an operation that changes nothing, and the real one follows. */
static void operates(unsigned long ip, unsigned long parent, struct ftrace_ops *ops, struct ftrace_regs *regs)
{
	unsigned long a[6], *code = &arch_ftrace_regs(regs)->regs.r9;
	bool is_in_segments;

	if (call_of(a) != __NR_futex || a[1] & FUTEX_PRIVATE_FLAG || (u32)*code != (u32)a[5] ||
	    COMPARISON(a[5]) > FUTEX_OP_CMP_GE || !mmap_read_trylock(current->mm))
		return;
	is_in_segments = word_at(a[0]).segment && word_at(a[4]).segment;
	mmap_read_unlock(current->mm);
	if (is_in_segments && begin_both(finish_wake_op, a, true))
		*code = FUTEX_OP(FUTEX_OP_ADD, 0, 0, 0) | (*code & COMPARISON_BITS);
}

static struct probe {
	char name[16];
	struct ftrace_ops ops;
	bool is_registered;
} probes[] = {
	{ "futex_hash", { .func = hashed, .flags = FTRACE_OPS_FL_SAVE_ARGS } },
	{ "futex_wake_op", { .func = operates, .flags = FTRACE_OPS_FL_SAVE_ARGS } },
};

int ssi_segment_futex_start(void)
{
	struct probe *p;
	int r = 0;

	for (p = probes; !r && p < probes + ARRAY_SIZE(probes); p++) {
		/* Without a filter, all functions of the kernel would be traced. */
		r = ftrace_set_filter(&p->ops, p->name, strlen(p->name), 1) ?: register_ftrace_function(&p->ops);
		p->is_registered = !r;
	}
	return r;
}

void ssi_segment_futex_stop(void)
{
	struct probe *p;

	for (p = probes; p < probes + ARRAY_SIZE(probes); p++) {
		if (p->is_registered)
			unregister_ftrace_function(&p->ops);
		p->is_registered = false;
		ftrace_free_filter(&p->ops);
	}
}
