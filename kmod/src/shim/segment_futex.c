// SPDX-License-Identifier: GPL-2.0-only
/*
 * The threads of this node that wait for futexes in segments.
 *
 * They sleep in the kernel's own call, but only these lists decide which of them are woken. A thread is listed if its word has
 * the expected value. So no wake-up is lost: it was listed before the write completed, and so before the waker asked this node.
 */
#include <linux/futex.h>
#include <linux/hashtable.h>
#include <linux/module.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <linux/uaccess.h>
#include "segment.h"

#define BUCKET_BITS 8

struct waiter {
	struct list_head in_bucket;	/* empty once it is woken */
	struct hlist_node of_task;
	struct task_struct *task;
	struct ssi_futex word;
	u32 bitset;
	int priority;
	int index;			/* what its call returns if it is woken */
	bool is_robust, is_requeued;
	unsigned long call, ip;		/* to notice if a debugger has changed the registers */
	struct callback_head on_return;
};

static DEFINE_SPINLOCK(lock);
static struct list_head buckets[1 << BUCKET_BITS];
static DEFINE_HASHTABLE(by_task, BUCKET_BITS);

static struct list_head *bucket_of(struct ssi_futex w)
{
	return &buckets[hash_64(w.segment + w.offset, BUCKET_BITS)];
}

/* As in the kernel, real-time threads come first, and the others in the order of their arrival. */
static void enqueue(struct waiter *w)
{
	struct list_head *bucket = bucket_of(w->word), *before;

	list_for_each_prev(before, bucket)
		if (list_entry(before, struct waiter, in_bucket)->priority <= w->priority)
			break;
	list_add(&w->in_bucket, before);
}

static void interrupt(struct waiter *w)
{
	set_tsk_thread_flag(w->task, TIF_NOTIFY_SIGNAL);
	wake_up_process(w->task);
}

u32 ssi_segment_futex_order(const struct ssi_futex_order *order)
{
	struct list_head *bucket = bucket_of((struct ssi_futex){ order->segment, order->offset });
	struct waiter *w, *next;
	LIST_HEAD(requeued);
	u32 n = 0;

	guard(spinlock)(&lock);
	list_for_each_entry_safe(w, next, bucket, in_bucket) {
		if (n == (u64)order->wakes + order->requeues)
			break;
		if (w->word.segment != order->segment || w->word.offset != order->offset ||
		    !(w->bitset & order->bitset))
			continue;
		list_del_init(&w->in_bucket);
		if (n++ < order->wakes || !order->to_segment)
			interrupt(w);
		else
			list_add_tail(&w->in_bucket, &requeued);
	}
	list_for_each_entry_safe(w, next, &requeued, in_bucket) {
		list_del(&w->in_bucket);
		w->word = (struct ssi_futex){ order->to_segment, order->to_offset };
		w->is_requeued = true;
		w->is_robust = false;
		enqueue(w);
	}
	return n;
}

void ssi_segment_futex_wake(u64 segment, u64 offset, u32 count, u32 bitset)
{
	ssi_segment_futex_order(&(struct ssi_futex_order){ segment, offset, .wakes = count, .bitset = bitset });
}

/* Has all threads that wait in a segment read their words again, because wake-ups may have been lost. */
void ssi_segment_futex_recheck(u64 segment)
{
	struct waiter *w;
	int bucket;

	guard(spinlock)(&lock);
	hash_for_each(by_task, bucket, w, of_task)
		if (w->word.segment == segment)
			interrupt(w);
}

/* The lowest offset from `from` on of a robust mutex for which a thread of this node waits; U64_MAX if there is none. */
u64 ssi_segment_futex_next_robust(u64 segment, u64 from)
{
	u64 lowest = U64_MAX;
	struct waiter *w;
	int bucket;

	guard(spinlock)(&lock);
	hash_for_each(by_task, bucket, w, of_task)
		if (w->is_robust && w->word.segment == segment && w->word.offset >= from)
			lowest = min(lowest, w->word.offset);
	return lowest;
}

/* Runs in a waiter when its call has ended, and before the kernel decides whether to restart it. */
static void end_wait(struct callback_head *work)
{
	struct waiter *w = container_of(work, struct waiter, on_return);
	struct pt_regs *regs = task_pt_regs(current);
	const long result = regs->ax;
	bool is_woken;

	spin_lock(&lock);
	is_woken = list_empty(&w->in_bucket);
	list_del(&w->in_bucket);
	hash_del(&w->of_task);
	spin_unlock(&lock);
	/* After a restart it would wait for its first futex again. */
	if (w->is_requeued && (result == -ERESTARTSYS || result == -ERESTART_RESTARTBLOCK) && !task_sigpending(current))
		is_woken = true;
	if (is_woken && regs->orig_ax == w->call && regs->ip == w->ip)
		regs->ax = max_t(long, result, w->index);
	kfree(w);
	module_put(THIS_MODULE);
}

/* The C library notes a robust mutex in its list before it waits. Nothing else tells such a word from a number. */
static bool is_robust(unsigned long address)
{
	struct robust_list_head __user *list = current->futex.robust_list;
	struct robust_list_head head;

	return list && !copy_from_user_nofault(&head, list, sizeof(head)) &&
	       ((unsigned long)head.list_op_pending & ~3UL) + head.futex_offset == address;
}

static bool has_value(unsigned long address, u32 value)
{
	u32 found;

	guard(pagefault)();
	return !get_user(found, (u32 __user *)address) && found == value;
}

/* Lists the caller until its call returns. If that fails, the call is restarted instead of sleeping. Does not sleep. */
void ssi_segment_futex_wait(struct ssi_futex word, unsigned long address, u32 value, u32 bitset, int index)
{
	const struct pt_regs *regs = task_pt_regs(current);
	struct waiter *w;

	guard(spinlock)(&lock);
	/* After a page fault, the same call comes here again. */
	hash_for_each_possible(by_task, w, of_task, (unsigned long)current)
		if (w->task == current && w->index == index)
			return;
	w = has_value(address, value) ? kmalloc(sizeof(*w), GFP_ATOMIC | __GFP_NOWARN) : NULL;
	if (w) {
		*w = (struct waiter){
			.task = current,
			.word = word,
			.bitset = bitset,
			.priority = min(current->normal_prio, MAX_RT_PRIO),
			.index = index,
			.is_robust = is_robust(address),
			.call = regs->orig_ax,
			.ip = regs->ip,
		};
		init_task_work(&w->on_return, end_wait);
	}
	if (!w || task_work_add(current, &w->on_return, TWA_RESUME)) {
		kfree(w);
		set_thread_flag(TIF_NOTIFY_SIGNAL);
		return;
	}
	__module_get(THIS_MODULE);
	hash_add(by_task, &w->of_task, (unsigned long)current);
	enqueue(w);
}

/* Waiters of an earlier mount may still be on their way out. */
void ssi_segment_futex_init(void)
{
	int i;

	for (i = 0; i < ARRAY_SIZE(buckets); i++)
		INIT_LIST_HEAD(&buckets[i]);
}
