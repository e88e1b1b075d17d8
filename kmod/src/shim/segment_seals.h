/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * The seals of a segment that was a file of memfd_create(2). They never change: fcntl(2) knows seals only for a tmpfs.
 * The leader enforces those of the size and the mode (segments/leader.rs). These checks come before anything is written.
 */
#ifndef SSI_SEGMENT_SEALS_H
#define SSI_SEGMENT_SEALS_H

#include <linux/fcntl.h>
#include <linux/mm.h>
#include "segment.h"

static inline bool ssi_segment_is_sealed(const struct inode *inode, u32 seal)
{
	return ssi_segment_origin(inode) & seal;
}

static inline bool ssi_seals_forbid_size(const struct inode *inode, loff_t end)
{
	return ssi_segment_is_sealed(inode, F_SEAL_GROW) && end > i_size_read(inode);
}

/* Whether a write that ends at `end` is forbidden. */
static inline bool ssi_seals_forbid_write(const struct inode *inode, loff_t end)
{
	return ssi_segment_is_sealed(inode, F_SEAL_WRITE) || ssi_seals_forbid_size(inode, end);
}

/* Checks a new mapping, and keeps mprotect(2) from making it writable if that is forbidden. */
static inline int ssi_seals_check_mapping(const struct inode *inode, struct vm_area_struct *vma)
{
	if (!ssi_segment_is_sealed(inode, F_SEAL_WRITE) || !(vma->vm_flags & VM_SHARED))
		return 0;
	if (vma->vm_flags & VM_WRITE)
		return -EPERM;
	vm_flags_clear(vma, VM_MAYWRITE);
	return 0;
}

#endif
