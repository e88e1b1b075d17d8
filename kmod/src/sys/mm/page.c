// SPDX-License-Identifier: GPL-2.0-only
/* Reading the pages of a process, and the number of free ones. */
#include <linux/fs.h>
#include <linux/highmem.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/vmstat.h>
#include "mm.h"

/*
 * The entry of the page table for `addr`. NULL if there is none: `hole` tells whether there was never a page, or there
 * is a huge one. `bytes` is the size of the aligned range around `addr` for which the answer is the same. The caller
 * holds the lock of `mm`.
 */
pmd_t *ssi_pmd_at(struct mm_struct *mm, unsigned long addr, bool *hole, unsigned long *bytes)
{
	pgd_t *pgd = pgd_offset(mm, addr);
	p4d_t *p4d;
	pud_t *pud;

	*hole = true;
	*bytes = PGDIR_SIZE;
	if (pgd_none(*pgd))
		return NULL;
	p4d = p4d_offset(pgd, addr);
	*bytes = P4D_SIZE;
	if (p4d_none(*p4d))
		return NULL;
	pud = pud_offset(p4d, addr);
	*bytes = PUD_SIZE;
	if (pud_none(*pud))
		return NULL;
	*hole = false;
	if (pud_leaf(*pud))
		return NULL;
	*bytes = PMD_SIZE;
	return pmd_offset(pud, addr);
}

/*
 * An address up to which there is no page from `addr` on, at most `end`. It is `addr` only if that has a page. Looks at
 * one page table. The caller holds the lock of `mm`. With `zeros`, the zero pages of anonymous memory do not count.
 */
unsigned long ssi_skip_hole(struct mm_struct *mm, unsigned long addr, unsigned long end, bool zeros)
{
	unsigned long bytes;
	bool hole;
	pmd_t *pmd = ssi_pmd_at(mm, addr, &hole, &bytes);

	end = min(ALIGN_DOWN(addr, bytes) + bytes, end);
	if (!pmd)
		return hole ? end : addr;
	/* Under these locks reclaim clears entries for a moment, and an empty page table is freed. */
	guard(spinlock)(pmd_lockptr(mm, pmd));
	if (!pmd_present(*pmd) || pmd_leaf(*pmd))
		return pmd_none(*pmd) || (zeros && pmd_present(*pmd) && !PageAnon(pmd_page(*pmd))) ? end : addr;
	BUILD_BUG_ON(!IS_ENABLED(CONFIG_SPLIT_PTE_PTLOCKS));
	spin_lock_nested(pte_lockptr(mm, pmd), SINGLE_DEPTH_NESTING);
	for (; addr < end; addr += PAGE_SIZE) {
		pte_t pte = ptep_get(pte_offset_kernel(pmd, addr));

		if (!pte_none(pte) && !(zeros && pte_present(pte) && pte_special(pte)))
			break;
	}
	spin_unlock(pte_lockptr(mm, pmd));
	return addr;
}

/* Whether a private mapping has no page of its own at `addr`. */
static bool is_hole(struct mm_struct *mm, unsigned long addr)
{
	return ssi_skip_hole(mm, addr, addr + PAGE_SIZE, false) != addr;
}

/* Whether `addr` is behind the end of the mapped file. */
static bool is_behind_end(struct vm_area_struct *vma, unsigned long addr)
{
	return linear_page_index(vma, addr) >= DIV_ROUND_UP(i_size_read(file_inode(vma->vm_file)), PAGE_SIZE);
}

/* Why a page cannot be read: 0 if it is a guard page without contents, -EFAULT if it is lost, or another errno. */
static int why_not(struct vm_area_struct *vma, unsigned long addr)
{
	vm_fault_t r = handle_mm_fault(vma, addr, FAULT_FLAG_REMOTE, NULL);

	if (r & VM_FAULT_SIGSEGV)
		return 0;
	if (r & VM_FAULT_OOM)
		return -ENOMEM;
	return r & VM_FAULT_ERROR ? -EFAULT : -EAGAIN;
}

/*
 * Copies a page out of `mm`, and never changes the memory. Returns 0 if there was never a page, so that it reads as
 * zeros; 1 if it was copied; 2 if it is the file's own page, or is behind the end of the file (only with
 * `file_is_known`); or an errno. With `nowait`, returns -EAGAIN instead of waiting.
 */
int ssi_page_read(struct mm_struct *mm, u64 addr, void *to, int file_is_known, int nowait)
{
	struct vm_area_struct *vma;
	struct page *page;
	unsigned int flags = FOLL_FORCE | (nowait ? FOLL_NOWAIT : 0);
	int locked = 1;
	long n;
	int r;

	if (!nowait)
		mmap_read_lock(mm);
	else if (!mmap_read_trylock(mm))
		return -EAGAIN;
	vma = vma_lookup(mm, addr);
	r = 0;
	if (!vma)
		goto unlock;
	/* The file is not read only to learn that: it may be large, or unreadable. */
	r = 2;
	if (vma->vm_file && file_is_known && is_hole(mm, addr))
		goto unlock;
	if (!vma->vm_file)
		flags |= FOLL_DUMP;
	n = get_user_pages_remote(mm, addr, 1, flags, &page, &locked);
	if (n == -EFAULT && (flags & FOLL_DUMP) && locked) {
		/* A hole, zeros that were only read, a huge page that is being moved, or an error. */
		r = 0;
		if (is_hole(mm, addr))
			goto unlock;
		n = get_user_pages_remote(mm, addr, 1, flags & ~FOLL_DUMP, &page, &locked);
	}
	if (n == -EFAULT && !locked) {
		/* The kernel drops the lock for each read from storage, also for one that fails again and again. */
		mmap_read_lock(mm);
		locked = 1;
		vma = vma_lookup(mm, addr);
	}
	if (n == 1) {
		if (locked && vma->vm_file && !PageAnon(page) && file_is_known) {
			r = 2;
		} else {
			copy_page(to, page_address(page));
			r = 1;
		}
		put_page(page);
	} else if (n != -EFAULT || !vma) {
		r = n < 0 ? n : -EAGAIN;
	} else if (vma->vm_file && file_is_known && is_hole(mm, addr)) {
		r = 2;
	} else if (vma->vm_file && is_behind_end(vma, addr)) {
		r = 0;
	} else {
		r = nowait ? -EAGAIN : why_not(vma, addr);
	}
unlock:
	if (locked)
		mmap_read_unlock(mm);
	return r;
}

/*
 * Whether the kernel can give out `count` pages without reclaiming others first. It fills all memory with files, down
 * to these marks. See __zone_watermark_ok().
 */
bool ssi_has_free_pages(unsigned long count)
{
	struct zone *z;
	int node, i;

	for_each_online_node(node) {
		for (i = 0; i < MAX_NR_ZONES; i++) {
			z = &NODE_DATA(node)->node_zones[i];
			if (populated_zone(z) && zone_page_state(z, NR_FREE_PAGES) >
						 low_wmark_pages(z) + z->lowmem_reserve[ZONE_MOVABLE] + count)
				return true;
		}
	}
	return false;
}

/* A memory that has lost pages to the OOM reaper can no longer be trusted. */
int ssi_mm_unstable(struct mm_struct *mm)
{
	return mm_flags_test(MMF_UNSTABLE, mm);
}
