// SPDX-License-Identifier: GPL-2.0-only
/* Contexts for asynchronous I/O. The lock of their table keeps them alive, and `completion_lock` keeps their rings in place. */
#include <linux/mm.h>
#include "aio.h"
#include "../../../private/copies.h"
#include "sys/fs/file.h"

/* A request drops its reference last, after it has signalled its eventfd and released its file. The context has one of its own. */
static bool has_requests(struct kioctx *ctx)
{
	unsigned long __percpu *counts;
	unsigned long sum = 0;
	int cpu;

	if (!__ref_is_percpu(&ctx->reqs, &counts))
		return true;
	for_each_possible_cpu(cpu)
		sum += READ_ONCE(*per_cpu_ptr(counts, cpu));
	return sum != 1;
}

/* Describes the first context from `index` on. Returns its index, or ENOENT. */
int ssi_aio_next(struct mm_struct *mm, u32 index, struct ssi_aio *a, struct ssi_aio_use *use)
{
	struct kioctx_table *table;

	guard(spinlock)(&mm->ioctx_lock);
	for (table = rcu_dereference_raw(mm->ioctx_table); table && index < table->nr; index++) {
		struct kioctx *ctx = rcu_dereference_raw(table->table[index]);
		const struct aio_ring *ring;

		if (!ctx)
			continue;
		*use = (struct ssi_aio_use){ ssi_own_key(ctx->aio_ring_file), has_requests(ctx), !list_empty(&ctx->active_reqs) };
		guard(spinlock_irq)(&ctx->completion_lock);
		ring = folio_address(ctx->ring_folios[0]);
		*a = (struct ssi_aio){
			.address = ctx->user_id,
			.requests = ctx->max_reqs,
			.slots = ctx->nr_events,
			.head = READ_ONCE(ring->head) % ctx->nr_events,
			.tail = ctx->tail,
		};
		return index;
	}
	return -ENOENT;
}

/* Lets an unused context of the caller go on where `a` has stopped. Unread events take the room of requests. */
int ssi_aio_resume(u32 index, const struct ssi_aio *a)
{
	struct kioctx_table *table;
	struct aio_ring *ring;
	struct kioctx *ctx;
	u32 unread;

	guard(spinlock)(&current->mm->ioctx_lock);
	table = rcu_dereference_raw(current->mm->ioctx_table);
	ctx = table && index < table->nr ? rcu_dereference_raw(table->table[index]) : NULL;
	if (!ctx || ctx->nr_events != a->slots || a->head >= a->slots || a->tail >= a->slots)
		return -EBADMSG;
	unread = (a->tail + a->slots - a->head) % a->slots;
	guard(spinlock_irq)(&ctx->completion_lock);
	if (atomic_cmpxchg(&ctx->reqs_available, a->slots - 1, a->slots - 1 - unread) != a->slots - 1)
		return -EBUSY;
	ring = folio_address(ctx->ring_folios[0]);
	ring->head = a->head;
	ring->tail = ctx->tail = a->tail;
	ctx->completed_events = unread;
	return 0;
}
