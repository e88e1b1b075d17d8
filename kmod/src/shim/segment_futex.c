// SPDX-License-Identifier: GPL-2.0-only
/*
 * Futexes in segments.
 *
 * Every operation on a futex begins with futex_hash(), which is traced while the file system is mounted. A thread that
 * is about to wait is listed there, before the kernel reads the word. A thread that wakes others tells the other members
 * of the segment when its call returns. No wake-up is lost: if a waiter has read the old value, it was listed before the
 * write completed, and so before the message was sent.
 */
#include <linux/compat.h>
#include <linux/ftrace.h>
#include <linux/futex.h>
#include <linux/hash.h>
#include <linux/module.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <asm/unistd_32_ia32.h>
#include "segment.h"

#define BUCKET_BITS 8

/* A futex. */
struct word {
	u64 segment, offset;
};

struct waiter {
	struct list_head in_bucket;
	struct task_struct *task;
	struct word word;
	u32 bitset;
	u32 woken_by;		/* the bitset of the wake-up of another node that is meant for it, or 0 */
	bool returns_zero;	/* its call says "woken" in this way; others are only restarted, and read the word again */
	bool is_robust;
	unsigned long call, ip;	/* to notice if the registers are no longer those of its call */
	refcount_t works;
	struct callback_head on_return, on_wake;
};

struct waker {
	struct callback_head on_return;
	struct word word;
	u32 count, bitset;
	bool counts_woken;	/* its call returns the number of threads that it has woken here */
};

static struct bucket {
	spinlock_t lock;
	struct list_head waiters;
} buckets[1 << BUCKET_BITS];

static struct bucket *bucket_of(struct word w)
{
	return &buckets[hash_64(w.segment + w.offset, BUCKET_BITS)];
}

static bool is_same(struct word a, struct word b)
{
	return a.segment == b.segment && a.offset == b.offset;
}

/* Wakes at most `count` threads of this node. Returns their number. */
u32 ssi_segment_futex_wake(u64 segment, u64 offset, u32 count, u32 bitset)
{
	const struct word word = { segment, offset };
	struct bucket *b = bucket_of(word);
	struct waiter *w;
	u32 n = 0;

	spin_lock(&b->lock);
	list_for_each_entry(w, &b->waiters, in_bucket) {
		if (n == count)
			break;
		if (w->woken_by || !is_same(w->word, word) || !(w->bitset & bitset))
			continue;
		/* It cannot return while the lock is held, so the work is not done before it is counted. */
		if (task_work_add(w->task, &w->on_wake, TWA_SIGNAL))
			continue;
		refcount_inc(&w->works);
		w->woken_by = bitset;
		n++;
	}
	spin_unlock(&b->lock);
	return n;
}

/* Has all threads that wait in a segment read their words again, because wake-ups may have been lost. */
void ssi_segment_futex_recheck(u64 segment)
{
	struct waiter *w;
	struct bucket *b;

	for (b = buckets; b < buckets + ARRAY_SIZE(buckets); b++) {
		spin_lock(&b->lock);
		list_for_each_entry(w, &b->waiters, in_bucket) {
			if (w->word.segment != segment)
				continue;
			set_tsk_thread_flag(w->task, TIF_NOTIFY_SIGNAL);
			wake_up_process(w->task);
		}
		spin_unlock(&b->lock);
	}
}

/* The lowest offset from `from` on of a robust mutex for which a thread of this node waits; U64_MAX if there is none. */
u64 ssi_segment_futex_next_robust(u64 segment, u64 from)
{
	u64 lowest = U64_MAX;
	struct waiter *w;
	struct bucket *b;

	for (b = buckets; b < buckets + ARRAY_SIZE(buckets); b++) {
		spin_lock(&b->lock);
		list_for_each_entry(w, &b->waiters, in_bucket)
			if (w->is_robust && w->word.segment == segment && w->word.offset >= from)
				lowest = min(lowest, w->word.offset);
		spin_unlock(&b->lock);
	}
	return lowest;
}

/* Runs in a waiter when its call has ended, and before the kernel decides whether to restart it. */
static void end_wait(struct waiter *w)
{
	struct pt_regs *regs = task_pt_regs(current);
	struct bucket *b = bucket_of(w->word);
	const long result = regs->ax;
	u32 woken_by;

	spin_lock(&b->lock);
	woken_by = list_empty(&w->in_bucket) ? 0 : w->woken_by;
	list_del_init(&w->in_bucket);
	spin_unlock(&b->lock);
	if (woken_by) {
		if (w->returns_zero && regs->orig_ax == w->call && regs->ip == w->ip &&
		    !fatal_signal_pending(current) && !(current->flags & PF_EXITING) &&
		    (result == -ERESTARTSYS || result == -ERESTART_RESTARTBLOCK || result == -ETIMEDOUT))
			regs->ax = 0;
		else
			/* It may not have needed the wake-up, which another thread may. */
			ssi_segment_futex_wake(w->word.segment, w->word.offset, 1, woken_by);
	}
	if (refcount_dec_and_test(&w->works)) {
		kfree(w);
		module_put(THIS_MODULE);
	}
}

static void waiter_returns(struct callback_head *work)
{
	end_wait(container_of(work, struct waiter, on_return));
}

static void waiter_is_woken(struct callback_head *work)
{
	end_wait(container_of(work, struct waiter, on_wake));
}

/* The C library notes a robust mutex in its list before it waits. Nothing else tells such a word from a number. */
static bool is_robust(unsigned long address)
{
	struct robust_list_head __user *list = current->futex.robust_list;
	struct robust_list_head head;

	return list && !copy_from_user_nofault(&head, list, sizeof(head)) &&
	       ((unsigned long)head.list_op_pending & ~3UL) + head.futex_offset == address;
}

static void begin_wait(struct word word, u32 bitset, bool returns_zero, unsigned long address)
{
	struct pt_regs *regs = task_pt_regs(current);
	struct bucket *b = bucket_of(word);
	bool is_listed = false;
	struct waiter *w;

	/* After a page fault, the same call comes here again. */
	spin_lock(&b->lock);
	list_for_each_entry(w, &b->waiters, in_bucket)
		is_listed |= w->task == current && is_same(w->word, word);
	spin_unlock(&b->lock);
	if (is_listed)
		return;
	w = kzalloc(sizeof(*w), GFP_ATOMIC | __GFP_NOWARN);
	if (!w) {
		/* The call is restarted instead of sleeping. */
		set_thread_flag(TIF_NOTIFY_SIGNAL);
		return;
	}
	w->task = current;
	w->word = word;
	w->bitset = bitset;
	w->returns_zero = returns_zero;
	w->is_robust = is_robust(address);
	w->call = regs->orig_ax;
	w->ip = regs->ip;
	refcount_set(&w->works, 1);
	init_task_work(&w->on_return, waiter_returns);
	init_task_work(&w->on_wake, waiter_is_woken);
	if (task_work_add(current, &w->on_return, TWA_RESUME)) {
		kfree(w);
		return;
	}
	__module_get(THIS_MODULE);
	spin_lock(&b->lock);
	list_add_tail(&w->in_bucket, &b->waiters);
	spin_unlock(&b->lock);
}

static void waker_returns(struct callback_head *work)
{
	struct waker *w = container_of(work, struct waker, on_return);
	const long woken = task_pt_regs(current)->ax;

	if (w->counts_woken && woken > 0)
		w->count -= min_t(long, woken, w->count);
	if (w->count)
		ssi_rs_segment_wake(w->word.segment, w->word.offset, w->count, w->bitset);
	kfree(w);
	module_put(THIS_MODULE);
}

static void begin_wake(struct word word, u32 count, u32 bitset, bool counts_woken)
{
	struct waker *w = kmalloc(sizeof(*w), GFP_ATOMIC | __GFP_NOWARN);

	if (w) {
		*w = (struct waker){ .word = word, .count = count, .bitset = bitset, .counts_woken = counts_woken };
		init_task_work(&w->on_return, waker_returns);
		if (!task_work_add(current, &w->on_return, TWA_RESUME)) {
			__module_get(THIS_MODULE);
			return;
		}
		kfree(w);
	}
	ssi_rs_segment_wake_missed();
}

/* Any other operation wakes all. Threads that it moves to another futex would be listed under the old one. */
static void wake_all(struct word word)
{
	ssi_segment_futex_wake(word.segment, word.offset, U32_MAX, FUTEX_BITSET_MATCH_ANY);
	begin_wake(word, U32_MAX, FUTEX_BITSET_MATCH_ANY, false);
}

/* futex(2), with its first, second, third and last argument. */
static void futex_call(struct word word, unsigned long address, u32 operation, int value, u32 bitset)
{
	switch (operation & FUTEX_CMD_MASK) {
	case FUTEX_WAIT:
		bitset = FUTEX_BITSET_MATCH_ANY;
		fallthrough;
	case FUTEX_WAIT_BITSET:
		return begin_wait(word, bitset, true, address);
	case FUTEX_WAKE:
		bitset = FUTEX_BITSET_MATCH_ANY;
		fallthrough;
	case FUTEX_WAKE_BITSET:
		return begin_wake(word, max(value, 1), bitset, true);
	default:
		return wake_all(word);
	}
}

/* Finds out from its registers what the caller does with a futex. */
static void touched(struct word word)
{
	const struct pt_regs *regs = task_pt_regs(current);
	const bool is_32 = in_ia32_syscall();
	const unsigned long call = regs->orig_ax;

	/* A thread that ends releases its robust mutexes. */
	if (current->flags & PF_EXITING)
		wake_all(word);
	else if (is_32 && (call == __NR_ia32_futex || call == __NR_ia32_futex_time64))
		futex_call(word, 0, regs->cx, regs->dx, regs->bp);
	else if (!is_32 && call == __NR_futex)
		futex_call(word, regs->di, regs->si, regs->dx, regs->r9);
	else if (call == (is_32 ? __NR_ia32_restart_syscall : __NR_restart_syscall))
		begin_wait(word, current->restart_block.futex.bitset, true,
			   (unsigned long)current->restart_block.futex.uaddr);
	else if (call == __NR_futex_wait)
		begin_wait(word, regs->dx, true, 0);
	else if (call == __NR_futex_waitv)
		begin_wait(word, FUTEX_BITSET_MATCH_ANY, false, 0);
	else
		wake_all(word);
}

/* All other futexes of the machine pay for the first test only. */
static void hashed(unsigned long ip, unsigned long parent, struct ftrace_ops *ops, struct ftrace_regs *regs)
{
	const union futex_key *key = (void *)ftrace_regs_get_argument(regs, 0);

	if (!(key->both.offset & FUT_OFF_INODE) || key->shared.i_seq >> SSI_SEGMENT_ID_BITS != SSI_SEGMENT_FUTEX_MARK)
		return;
	/* Threads of io_uring have no system call, and their waits are not listed. */
	if (current->flags & (PF_KTHREAD | PF_IO_WORKER))
		return;
	touched((struct word){
		.segment = key->shared.i_seq & GENMASK_ULL(SSI_SEGMENT_ID_BITS - 1, 0),
		.offset = ((u64)key->shared.pgoff << PAGE_SHIFT) + (key->shared.offset & ~3),
	});
}

static struct ftrace_ops probe = {
	.func = hashed,
	.flags = FTRACE_OPS_FL_SAVE_ARGS,
};
static bool is_registered;

/* Waiters of an earlier mount may still be on their way out. */
void ssi_segment_futex_init(void)
{
	struct bucket *b;

	for (b = buckets; b < buckets + ARRAY_SIZE(buckets); b++) {
		spin_lock_init(&b->lock);
		INIT_LIST_HEAD(&b->waiters);
	}
}

int ssi_segment_futex_start(void)
{
	static char name[] = "futex_hash";
	/* Without a filter, all functions of the kernel would be traced. */
	int r = ftrace_set_filter(&probe, name, strlen(name), 1) ?: register_ftrace_function(&probe);

	is_registered = !r;
	return r;
}

void ssi_segment_futex_stop(void)
{
	if (is_registered)
		unregister_ftrace_function(&probe);
	is_registered = false;
	ftrace_free_filter(&probe);
}
