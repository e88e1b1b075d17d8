/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/fs/ring.rs calls. */
#ifndef SSI_RING_H
#define SSI_RING_H

#include <linux/fs.h>
#include <uapi/linux/io_uring.h>

struct ssi_ring {
	u32 flags, sq_entries, cq_entries, cq_offset, array_offset, sq_head, cq_tail;
	bool has_registered, is_busy;
};

u32 ssi_ring_flags(struct file *f);
bool ssi_ring_look(struct file *f, struct ssi_ring *r);
bool ssi_ring_resume(struct file *f, u32 sq_head, u32 cq_tail);
void *ssi_ring_memory(struct file *f, bool submissions, size_t *bytes);
unsigned long ssi_ring_map(struct file *f, u64 at, u64 len, u32 prot, u64 offset);
bool ssi_has_registered_rings(struct task_struct *t);
bool ssi_has_ring_requests(void);

#endif
