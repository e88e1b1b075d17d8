/* SPDX-License-Identifier: GPL-2.0-only */
/* Macros and nameless fields of mappings, pages and files in memory, for Rust. */
#ifndef SSI_VMA_H
#define SSI_VMA_H

#include <linux/fdtable.h>
#include <linux/mempolicy.h>
#include <linux/miscdevice.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include <linux/module.h>
#include <linux/sched/mm.h>
#include <linux/shmem_fs.h>

static inline struct page *ssi_zero_page(void)
{
	return ZERO_PAGE(0);
}

/* A poisoned page is left to the kernel. */
static inline bool ssi_is_in_large_folio(struct page *page)
{
	return PageCompound(page) && !PageHWPoison(page);
}

static inline bool ssi_vma_is_in(struct vm_area_struct *vma, struct task_struct *t, u64 start, u64 end)
{
	return vma->vm_mm == READ_ONCE(t->mm) && vma->vm_start < end && start < vma->vm_end;
}

static inline struct task_struct *ssi_mm_owner(struct mm_struct *mm)
{
	return rcu_dereference(mm->owner);
}

static inline const struct file_operations **ssi_inode_fops(struct inode *inode)
{
	return &inode->i_fop;
}

#endif
