// SPDX-License-Identifier: GPL-2.0-only
/* Mappings whose pages are still on another node. */
#include <linux/highmem.h>
#include <linux/memcontrol.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/sched/mm.h>
#include <linux/sizes.h>
#include <linux/slab.h>
#include <linux/vmalloc.h>
#include <linux/vmstat.h>
#include "sys/mm/mm.h"

/* Maps `page` at the address of the fault, and no page beside it. */
vm_fault_t ssi_map_alone(struct vm_fault *vmf, struct page *page)
{
	int r = vm_insert_page(vmf->vma, vmf->address & PAGE_MASK, page);

	return r && r != -EBUSY ? vmf_error(r) : VM_FAULT_NOPAGE;
}

/*
 * Ends a fault with `page`, and takes over the reference to it. If a page is returned to the common path of faults, it
 * belongs to its page-table entry a moment before it is unlocked. Without another owner, such as the page cache, it
 * could be freed in between. So only a page that will be copied takes that path. A page that will be read is mapped
 * here.
 */
vm_fault_t ssi_fault_with(struct vm_fault *vmf, struct page *page)
{
	vm_fault_t r;

	if (vmf->flags & FAULT_FLAG_WRITE) {
		lock_page(page);
		vmf->page = page;
		return VM_FAULT_LOCKED;
	}
	r = ssi_map_alone(vmf, page);
	put_page(page);
	return r;
}

struct hook {
	refcount_t refs;
	void *backing;		/* provides the pages */
	const void *owner;	/* the object that backs these mappings, only to compare it */
	const struct vm_operations_struct *file_ops;	/* NULL: anonymous */
	bool populates;	/* it is locked, and VM_LOCKONFAULT ends when all pages are here */

	/* The task that is installing pages, and these pages, for faults of that task itself. */
	struct task_struct *giver;
	u64 given_addr;
	const void *given;
	size_t given_bytes;
};

static const struct vm_operations_struct hook_vm_ops;

/* The hook of a mapping, if it belongs to `owner`. */
static struct hook *hook_of(struct vm_area_struct *vma, const void *owner)
{
	struct hook *h = vma->vm_private_data;

	return vma->vm_ops == &hook_vm_ops && h->owner == owner ? h : NULL;
}

static void hook_put(struct hook *h)
{
	if (refcount_dec_and_test(&h->refs)) {
		ssi_rs_backing_free(h->backing);
		kfree(h);
	}
}

static void hook_open(struct vm_area_struct *vma)
{
	struct hook *h = vma->vm_private_data;

	refcount_inc(&h->refs);
}

static void hook_close(struct vm_area_struct *vma)
{
	struct hook *h = vma->vm_private_data;

	ssi_rs_backing_forget(h->backing, vma->vm_start, vma->vm_end);
	hook_put(h);
}

/* The page that the current task is installing at `addr`, with a reference. */
static struct page *given_page(const struct hook *h, u64 addr)
{
	struct page *page;

	if (READ_ONCE(h->giver) != current || addr - h->given_addr >= h->given_bytes)
		return NULL;
	page = vmalloc_to_page(h->given + (addr - h->given_addr));
	if (page)
		get_page(page);
	return page;
}

/*
 * Ends a fault with the page of the mapped file. To read a page of a large folio, the common path (finish_fault())
 * would map the whole folio, even pages whose private contents are still on another node.
 */
static vm_fault_t file_fault(struct vm_fault *vmf, const struct hook *h)
{
	const vm_fault_t no_page = VM_FAULT_ERROR | VM_FAULT_NOPAGE | VM_FAULT_RETRY |
				   VM_FAULT_DONE_COW;
	struct page *page;
	vm_fault_t r;

	if (!h->file_ops)
		return VM_FAULT_SIGBUS;
	r = h->file_ops->fault(vmf);
	if (r & no_page || vmf->flags & FAULT_FLAG_WRITE)
		return r;
	page = vmf->page;
	if (!PageCompound(page) || PageHWPoison(page))
		return r;
	if (!(r & VM_FAULT_LOCKED))
		lock_page(page);
	r = (r & VM_FAULT_MAJOR) | ssi_map_alone(vmf, page);
	unlock_page(page);
	put_page(page);
	return r;
}

static vm_fault_t hook_fault(struct vm_fault *vmf)
{
	struct hook *h = vmf->vma->vm_private_data;
	const bool writes = vmf->flags & FAULT_FLAG_WRITE;
	u64 addr = vmf->address & PAGE_MASK;
	enum found found;
	struct page *page;
	int interruptible;
	u64 end;

	if (writes) {
		page = given_page(h, addr);
		if (page)
			return ssi_fault_with(vmf, page);
	}
	found = ssi_rs_backing_lookup(h->backing, addr, writes, &page);
	/*
	 * Futex calls and debuggers do not repeat a fault, so they wait with the lock held. Pages arrive without that lock.
	 * The module's own threads must not wait for each other.
	 */
	while (found == FOUND_ABSENT && !(vmf->flags & FAULT_FLAG_ALLOW_RETRY) && !(current->flags & PF_KTHREAD) &&
	       !fatal_signal_pending(current)) {
		ssi_rs_backing_fetch(h->backing, addr, vmf->vma->vm_end, writes, false);
		found = ssi_rs_backing_lookup(h->backing, addr, writes, &page);
	}
	/* The page is that of the file, if there is one. */
	if (found == FOUND_REST)
		found = h->file_ops ? FOUND_FILE : FOUND_ZERO;
	switch (found) {
	case FOUND_DATA:
		return ssi_fault_with(vmf, page);
	case FOUND_FILE:
		return file_fault(vmf, h);
	case FOUND_ZERO:
		if (writes) {
			page = alloc_page(GFP_HIGHUSER | __GFP_ZERO);
			if (!page)
				return VM_FAULT_OOM;
		} else {
			/* The kernel does the same where nothing was ever written. */
			page = ZERO_PAGE(addr);
			get_page(page);
		}
		return ssi_fault_with(vmf, page);
	case FOUND_ABSENT:
		break;
	default:
		return VM_FAULT_SIGBUS;
	}
	if (!(vmf->flags & FAULT_FLAG_ALLOW_RETRY))
		return VM_FAULT_SIGBUS;
	if (vmf->flags & FAULT_FLAG_RETRY_NOWAIT)
		return VM_FAULT_RETRY;
	end = vmf->vma->vm_end;
	/* Signals end a fault only in user mode. In a system call, the kernel would repeat it at once. */
	interruptible = (vmf->flags & FAULT_FLAG_INTERRUPTIBLE) && (vmf->flags & FAULT_FLAG_USER);
	/* The mapping may go away meanwhile. */
	refcount_inc(&h->refs);
	release_fault_lock(vmf);
	ssi_rs_backing_fetch(h->backing, addr, end, writes, interruptible);
	hook_put(h);
	return VM_FAULT_RETRY;
}

static const struct vm_operations_struct hook_vm_ops = {
	.open = hook_open,
	.close = hook_close,
	.fault = hook_fault,
};

/* Has `backing` provide the pages of the caller's mapping [start, end), and takes it over unless there is an error. */
int ssi_hook(u64 start, u64 end, void *backing, const void *owner)
{
	struct mm_struct *mm = current->mm;
	struct vm_area_struct *vma;
	struct hook *h = kzalloc(sizeof(*h), GFP_KERNEL);
	int r = -EINVAL;

	if (!h)
		return -ENOMEM;
	refcount_set(&h->refs, 1);
	h->backing = backing;
	h->owner = owner;
	mmap_write_lock(mm);
	vma = find_vma(mm, start);
	/* Its pages are taken only where there are none yet. */
	if (vma && vma->vm_start == start && vma->vm_end == end && !(vma->vm_flags & VM_SHARED) && !vma->anon_vma &&
	    (!vma->vm_ops || (vma->vm_file && vma->vm_ops->fault && !vma->vm_ops->close))) {
		vma_start_write(vma);
		h->file_ops = vma->vm_ops;
		vma->vm_private_data = h;
		/* Meanwhile this prevents merging, and keeps reclaim, khugepaged and others away. */
		vm_flags_set(vma, VM_MIXEDMAP);
		/* Otherwise mprotect(2) would wait for all its pages, with the lock that their installer needs. */
		h->populates = (vma->vm_flags & VM_LOCKED_MASK) == VM_LOCKED;
		if (h->populates)
			vm_flags_set(vma, VM_LOCKONFAULT);
		vma->vm_ops = &hook_vm_ops;
		r = 0;
	}
	mmap_write_unlock(mm);
	if (r)
		kfree(h);
	return r;
}

/* Turns the hooked mappings of `owner` in `mm` into ordinary ones. Returns their number. */
int ssi_unhook(struct mm_struct *mm, const void *owner)
{
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, 0);
	int n = 0;

	mmap_write_lock(mm);
	for_each_vma(vmi, vma) {
		struct hook *h = hook_of(vma, owner);

		if (!h)
			continue;
		vma_start_write(vma);
		vma->vm_ops = h->file_ops;
		vma->vm_private_data = NULL;
		vm_flags_clear(vma, VM_MIXEDMAP);
		/* Reclaim marks the pages as locked when it finds them. */
		if (h->populates)
			vm_flags_clear(vma, VM_LOCKONFAULT);
		hook_put(h);
		n++;
	}
	mmap_write_unlock(mm);
	return n;
}

/*
 * Installs up to `count` pages in `mm` for good, from `addr` on, within a hooked mapping of `owner`. Returns their
 * number, 0 if there is no such mapping, -EAGAIN to try again, or another errno.
 */
int ssi_install(struct mm_struct *mm, u64 addr, int count, const void *owner)
{
	struct vm_area_struct *vma;
	int locked = 1;
	long n;
	int r = 0;

	mmap_read_lock(mm);
	vma = vma_lookup(mm, addr);
	if (vma && hook_of(vma, owner)) {
		n = min_t(u64, count, (vma->vm_end - addr) >> PAGE_SHIFT);
		n = get_user_pages_remote(mm, addr, n, FOLL_WRITE | FOLL_FORCE, NULL, &locked);
		r = n ? n : -EAGAIN;
	}
	if (locked)
		mmap_read_unlock(mm);
	return r;
}

/*
 * Whether the kernel can give out `count` pages without reclaiming others first. It fills all memory with files, down
 * to these marks. See __zone_watermark_ok().
 */
static bool has_free_pages(unsigned long count)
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

/* Whether the machine and a control group have so much free memory that no page must be reclaimed first. */
bool ssi_has_plenty(struct mem_cgroup *group)
{
	/* 1 MiB: more than one frame of pages. */
	const unsigned long some = SZ_1M >> PAGE_SHIFT;
	bool plenty = has_free_pages(some);

	for (; group && plenty; group = parent_mem_cgroup(group)) {
		unsigned long most = min(READ_ONCE(group->memory.max), READ_ONCE(group->memory.high));

		plenty = most == PAGE_COUNTER_MAX || page_counter_read(&group->memory) + some < most;
	}
	return plenty;
}

static bool has_plenty(struct mm_struct *mm)
{
	struct mem_cgroup *group = get_mem_cgroup_from_mm(mm);
	bool plenty = ssi_has_plenty(group);

	mem_cgroup_put(group);
	return plenty;
}

/*
 * Copies up to `count` pages of data into `mm`, from `addr` on, where there are no pages yet. The data must be in pages
 * from vmalloc(). Stops where it would have to wait for another task, or for memory. Returns the number of pages.
 */
int ssi_give(struct mm_struct *mm, u64 addr, const void *data, int count, const void *owner)
{
	unsigned int noio = current->flags & PF_MEMALLOC_NOIO;
	struct vm_area_struct *vma;
	struct hook *h;
	long n = 0;

	if (!is_vmalloc_addr(data) || offset_in_page(data))
		return 0;
	if (!has_plenty(mm))
		return 0;
	if (!mmap_read_trylock(mm))
		return 0;
	vma = vma_lookup(mm, addr);
	h = vma ? hook_of(vma, owner) : NULL;
	if (!h || cmpxchg(&h->giver, NULL, current))
		goto unlock;
	n = min_t(u64, count, (vma->vm_end - addr) >> PAGE_SHIFT);
	h->given_addr = addr;
	h->given = data;
	h->given_bytes = n << PAGE_SHIFT;
	/* If a control group is full after all, it must be able to swap. Otherwise the kernel would kill a process. */
	current->flags &= ~noio;
	/* The lock is held, so the hook stays. */
	n = get_user_pages_remote(mm, addr, n, FOLL_WRITE | FOLL_FORCE, NULL, NULL);
	current->flags |= noio;
	WRITE_ONCE(h->giver, NULL);
unlock:
	mmap_read_unlock(mm);
	return max(n, 0);
}
