// SPDX-License-Identifier: GPL-2.0-only
/* The state of io_uring. Only rings that cannot be resized get here, except to ssi_ring_flags(). */
#include <linux/io_uring_types.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include <linux/uaccess.h>
#include "ring.h"

u32 ssi_ring_flags(struct file *f)
{
	return READ_ONCE(((struct io_ring_ctx *)f->private_data)->flags);
}

/* Returns false if the ring is locked. Its user can keep it so for any time. */
bool ssi_ring_look(struct file *f, struct ssi_ring *r)
{
	struct io_ring_ctx *ctx = f->private_data;
	struct io_wq_work_node *one;
	u32 unused = 0;

	if (!mutex_trylock(&ctx->uring_lock))
		return false;
	for (one = ctx->submit_state.free_list.next; one; one = one->next) {
		unused++;
		cond_resched();
	}
	*r = (struct ssi_ring){
		.flags = ctx->flags,
		.sq_entries = ctx->sq_entries,
		.cq_entries = ctx->cq_entries,
		.cq_offset = offsetof(struct io_rings, cqes),
		.array_offset = ctx->sq_array ? (void *)ctx->sq_array - (void *)ctx->rings : 0,
		.sq_head = ctx->cached_sq_head,
		.cq_tail = ctx->cached_cq_tail,
		.is_busy = unused != ctx->nr_req_allocated || READ_ONCE(ctx->check_cq) || wq_has_sleeper(&ctx->cq_wait),
		.has_registered = ctx->int_flags & ~(IO_RING_F_POLL_ACTIVATED | IO_RING_F_OFF_TIMEOUT_USED) ||
				  ctx->file_table.data.nr || ctx->buf_table.nr || !xa_empty(&ctx->io_bl_xa) ||
				  !xa_empty(&ctx->personalities) || !xa_empty(&ctx->zcrx_ctxs) ||
				  ctx->param_region.nr_pages || ctx->bpf_filters || ctx->bpf_ops ||
				  ctx->clockid != CLOCK_MONOTONIC,
	};
#ifdef CONFIG_NET_RX_BUSY_POLL
	r->has_registered |= ctx->napi_track_mode != IO_URING_NAPI_TRACKING_INACTIVE;
#endif
	mutex_unlock(&ctx->uring_lock);
	return true;
}

/* Sets the counters, unless the ring has been used. */
bool ssi_ring_resume(struct file *f, u32 sq_head, u32 cq_tail)
{
	struct io_ring_ctx *ctx = f->private_data;
	bool is_new;

	if (!mutex_trylock(&ctx->uring_lock))
		return false;
	spin_lock(&ctx->completion_lock);
	is_new = !ctx->nr_req_allocated && !ctx->cqe_cached;
	if (is_new) {
		ctx->cached_sq_head = sq_head;
		ctx->cached_cq_tail = cq_tail;
	}
	spin_unlock(&ctx->completion_lock);
	mutex_unlock(&ctx->uring_lock);
	return is_new;
}

void *ssi_ring_memory(struct file *f, bool submissions, size_t *bytes)
{
	struct io_ring_ctx *ctx = f->private_data;
	struct io_mapped_region *region = submissions ? &ctx->sq_region : &ctx->ring_region;

	*bytes = (size_t)region->nr_pages << PAGE_SHIFT;
	return region->ptr;
}

/* The kernel takes no address for a ring. So its search for a free place begins at the wanted one, in either direction. */
unsigned long ssi_ring_map(struct file *f, u64 at, u64 len, u32 prot, u64 offset)
{
	struct mm_struct *mm = current->mm;
	unsigned long down = xchg(&mm->mmap_base, at + len), up = xchg(&mm->mmap_legacy_base, at);
	unsigned long r = vm_mmap(f, 0, len, prot, MAP_SHARED, offset);

	WRITE_ONCE(mm->mmap_base, down);
	WRITE_ONCE(mm->mmap_legacy_base, up);
	return r;
}

/* The answer is certain only if the task stands still: its exec frees what is read here. */
bool ssi_has_registered_rings(struct task_struct *t)
{
	struct io_uring_task *tctx = READ_ONCE(t->io_uring);
	struct file *rings[IO_RINGFD_REG_MAX];

	return tctx && !copy_from_kernel_nofault(rings, tctx->registered_rings, sizeof(rings)) &&
	       memchr_inv(rings, 0, sizeof(rings)) && tctx == READ_ONCE(t->io_uring);
}

bool ssi_has_ring_requests(void)
{
	struct io_uring_task *tctx = current->io_uring;

	return tctx && percpu_counter_sum(&tctx->inflight) != tctx->cached_refs;
}
