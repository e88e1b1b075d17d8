// SPDX-License-Identifier: GPL-2.0-only
/* A file in memory whose pages are still on another node: its mappings, and how its pages are read there and placed here. */
#include <linux/highmem.h>
#include <linux/memcontrol.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/shmem_fs.h>
#include "filling.h"
#include "sys/mm/mm.h"

/* For a caller who holds i_mmap_rwsem. The kernel does not export the functions of this tree. */
#define for_each_mapping(vma, space)										\
	for (vma = rb_entry_safe(rb_first_cached(&(space)->i_mmap), struct vm_area_struct, shared.rb); vma;	\
	     vma = rb_entry_safe(rb_next(&vma->shared.rb), struct vm_area_struct, shared.rb))

static struct shmem_sb_info *file_system(const struct inode *inode)
{
	return inode->i_sb->s_fs_info;
}

/* Takes room in a tmpfs that has a limit, so that others cannot fill it before the pages are there. Returns 0 or ENOSPC. */
int ssi_filling_reserve(struct ssi_filling *f, u64 pages)
{
	struct shmem_sb_info *fs = file_system(f->inode);

	if (!fs->max_blocks)
		return 0;
	pages = min(pages, f->bytes >> PAGE_SHIFT);
	/* Checked first, too: even a short excess would keep other arriving files from their pages. */
	if (pages > fs->max_blocks || percpu_counter_compare(&fs->used_blocks, fs->max_blocks - pages) > 0)
		return -ENOSPC;
	f->promised = pages;
	atomic_long_set(&f->reserved, pages);
	percpu_counter_add(&fs->used_blocks, pages);
	return percpu_counter_compare(&fs->used_blocks, fs->max_blocks) > 0 ? -ENOSPC : 0;
}

static void unreserve(struct ssi_filling *f, const struct inode *inode, long most)
{
	long left = atomic_long_read(&f->reserved);

	while (left && !atomic_long_try_cmpxchg(&f->reserved, &left, left - min(left, most)))
		;
	if (left)
		percpu_counter_sub(&file_system(inode)->used_blocks, min(left, most));
}

/* Gives the rest of that room back. */
void ssi_filling_unreserve(struct ssi_filling *f)
{
	unreserve(f, f->inode, LONG_MAX);
}

/* How often to try for a block of a full file system. */
#define BLOCK_TRIES 64

/*
 * Gets a folio in a full file system. Its reserved block must be free for a moment, in which another writer can take it. Then the
 * file system goes beyond its limit, by about as much as was reserved at most. Returns 0 or an errno.
 */
static int get_promised(struct ssi_filling *f, struct inode *inode, pgoff_t index, struct folio **folio)
{
	struct shmem_sb_info *fs = file_system(inode);
	int tries, r = -ENOSPC;

	for (tries = 0; r == -ENOSPC && tries < BLOCK_TRIES; tries++) {
		const s64 lacking = max_t(s64, percpu_counter_sum(&fs->used_blocks) - (s64)fs->max_blocks + 1, 0);

		if (lacking > f->promised + BLOCK_TRIES)
			break;
		percpu_counter_sub(&fs->used_blocks, lacking);
		r = shmem_get_folio(inode, index, 0, folio, SGP_CACHE);
		percpu_counter_add(&fs->used_blocks, lacking);
	}
	return r;
}

/* The locked folio at an offset of the file, or an errno. */
static struct folio *folio_at(struct ssi_filling *f, struct inode *inode, u64 offset)
{
	struct mem_cgroup *before = set_active_memcg(f->payer);
	struct folio *folio;
	int r;

	r = shmem_get_folio(inode, offset >> PAGE_SHIFT, 0, &folio, SGP_CACHE);
	if (r == -ENOSPC && f->promised)
		r = get_promised(f, inode, offset >> PAGE_SHIFT, &folio);
	if (!r)
		unreserve(f, inode, 1);
	set_active_memcg(before);
	return r ? ERR_PTR(r) : folio;
}

static void copy_to(struct folio *folio, u64 offset, const void *data)
{
	memcpy_to_folio(folio, offset_in_folio(folio, offset), data, PAGE_SIZE);
	folio_mark_dirty(folio);
}

/* What is known of the page at `offset`. */
static enum found look(struct ssi_filling *f, u64 offset)
{
	struct page *page;
	enum found found = ssi_rs_backing_lookup(f->backing, offset, false, &page);

	if (found == FOUND_DATA)
		put_page(page);
	return found;
}

/*
 * Puts a page into the file that was received and kept. That must happen once: processes may change it as soon as it is there. The
 * lock of the folio decides who does it. Returns 0 or an errno.
 */
static int place(struct ssi_filling *f, struct inode *inode, u64 offset)
{
	struct folio *folio = folio_at(f, inode, offset);
	struct page *page;

	if (IS_ERR(folio))
		return PTR_ERR(folio);
	if (ssi_rs_backing_lookup(f->backing, offset, false, &page) == FOUND_DATA) {
		copy_to(folio, offset, page_address(page));
		put_page(page);
		ssi_rs_backing_forget(f->backing, offset, offset + PAGE_SIZE);
	}
	folio_unlock(folio);
	folio_put(folio);
	return 0;
}

/* Places up to `count` pages that were kept. Returns their number, 0 if the file has no use for them, or an errno. */
int ssi_filling_install(struct ssi_filling *f, u64 offset, int count)
{
	int n, r = 0;

	guard(rwsem_read)(&f->lock);
	if (!f->inode || atomic_read(&f->state) != SSI_ARRIVING)
		return 0;
	for (n = 0; n < count && offset < f->bytes; n++, offset += PAGE_SIZE) {
		r = look(f, offset) == FOUND_DATA ? place(f, f->inode, offset) : 0;
		if (r)
			break;
	}
	return n ?: r;
}

/* Copies up to `count` pages of which nothing is known yet. Stops where it would have to wait for memory. Returns their number. */
int ssi_filling_give(struct ssi_filling *f, u64 offset, const void *data, int count)
{
	unsigned int noio = current->flags & PF_MEMALLOC_NOIO;
	int n = 0;

	if (!ssi_has_plenty(f->payer) || !down_read_trylock(&f->lock))
		return 0;
	/* As in ssi_give(). */
	current->flags &= ~noio;
	for (; f->inode && atomic_read(&f->state) == SSI_ARRIVING && n < count && offset < f->bytes; n++) {
		struct folio *folio = folio_at(f, f->inode, offset);

		if (IS_ERR(folio))
			break;
		copy_to(folio, offset, data + n * PAGE_SIZE);
		folio_unlock(folio);
		folio_put(folio);
		offset += PAGE_SIZE;
	}
	current->flags |= noio;
	up_read(&f->lock);
	return n;
}

/* Ends a fault with the page of the file. The common path would map all of a large folio, also pages that are still missing. */
static vm_fault_t map_present(struct vm_fault *vmf, const struct ssi_filling *f)
{
	vm_fault_t r = f->vm_ops->fault(vmf);
	struct page *page = vmf->page;

	if (!(r & VM_FAULT_LOCKED) || !PageCompound(page) || PageHWPoison(page))
		return r;
	r = (r & VM_FAULT_MAJOR) | ssi_map_alone(vmf, page);
	unlock_page(page);
	put_page(page);
	return r;
}

/* Waits for a page without the lock of the memory. */
static vm_fault_t fetch_and_retry(struct vm_fault *vmf, struct ssi_filling *f, u64 offset)
{
	/* Signals end a fault only in user mode. In a system call, the kernel would repeat it at once. */
	const bool interruptible = (vmf->flags & FAULT_FLAG_INTERRUPTIBLE) && (vmf->flags & FAULT_FLAG_USER);

	if (vmf->flags & FAULT_FLAG_RETRY_NOWAIT)
		return VM_FAULT_RETRY;
	/* The mapping may go away meanwhile. */
	refcount_inc(&f->refs);
	release_fault_lock(vmf);
	ssi_rs_backing_fetch(f->backing, offset, f->bytes, false, interruptible);
	ssi_filling_put(f);
	return VM_FAULT_RETRY;
}

static vm_fault_t filling_fault(struct vm_fault *vmf)
{
	struct ssi_filling *f = vmf->vma->vm_private_data;
	const u64 offset = (u64)vmf->pgoff << PAGE_SHIFT;
	int r;

	while (offset < f->bytes) {
		enum found found = look(f, offset);

		/*
		 * Check the state after the lookup: a lost file's buffered pages are dropped, and the lookup then reports them as
		 * installed.
		 */
		if (atomic_read(&f->state) == SSI_LOST)
			found = FOUND_LOST;
		switch (found) {
		case FOUND_ABSENT:
			if (vmf->flags & FAULT_FLAG_ALLOW_RETRY)
				return fetch_and_retry(vmf, f, offset);
			if (fatal_signal_pending(current))
				return VM_FAULT_SIGBUS;
			ssi_rs_backing_fetch(f->backing, offset, f->bytes, false, false);
			break;
		case FOUND_DATA:
			r = place(f, file_inode(vmf->vma->vm_file), offset);
			if (r)
				return vmf_error(r);
			break;
		case FOUND_LOST:
			/* It ends like all others that have the file mapped. */
			if (current->mm == vmf->vma->vm_mm && !(current->flags & PF_KTHREAD))
				send_sig(SIGKILL, current, 1);
			return VM_FAULT_SIGBUS;
		default:
			return map_present(vmf, f);
		}
	}
	return map_present(vmf, f);
}

static void filling_open(struct vm_area_struct *vma)
{
	struct ssi_filling *f = vma->vm_private_data;

	refcount_inc(&f->refs);
	if (f->vm_ops->open)
		f->vm_ops->open(vma);
}

static void filling_close(struct vm_area_struct *vma)
{
	struct ssi_filling *f = vma->vm_private_data;

	if (f->vm_ops->close)
		f->vm_ops->close(vma);
	ssi_filling_put(f);
}

static const struct vm_operations_struct filling_vm_ops = {
	.open = filling_open,
	.close = filling_close,
	.fault = filling_fault,
};

static bool is_hooked(const struct vm_area_struct *vma)
{
	return READ_ONCE(vma->vm_ops) == &filling_vm_ops;
}

/* The memory of a living process with a mapping of the file that is hooked, or with one that is not. It is referenced. */
static struct mm_struct *next_memory(struct ssi_filling *f, bool hooked)
{
	struct address_space *space = f->inode->i_mapping;
	struct vm_area_struct *vma;
	struct mm_struct *mm = NULL;

	i_mmap_lock_read(space);
	for_each_mapping(vma, space)
		if (is_hooked(vma) == hooked && !ssi_mm_unstable(vma->vm_mm) && mmget_not_zero(vma->vm_mm)) {
			mm = vma->vm_mm;
			break;
		}
	i_mmap_unlock_read(space);
	return mm;
}

static int hook(struct ssi_filling *f, struct vm_area_struct *vma)
{
	if (!f->vm_ops)
		f->vm_ops = vma->vm_ops;
	if (!(vma->vm_flags & VM_SHARED) || vma->vm_flags & VM_SPECIAL || vma->vm_private_data || vma->vm_ops != f->vm_ops)
		return -EBADMSG;
	vma_start_write(vma);
	refcount_inc(&f->refs);
	vma->vm_private_data = f;
	/* This keeps khugepaged and MADV_COLLAPSE away, which would fill the holes with zeros, and map them. */
	vm_flags_set(vma, VM_MIXEDMAP);
	WRITE_ONCE(vma->vm_ops, &filling_vm_ops);
	return 0;
}

static void unhook(struct ssi_filling *f, struct vm_area_struct *vma)
{
	vma_start_write(vma);
	WRITE_ONCE(vma->vm_ops, f->vm_ops);
	vma->vm_private_data = NULL;
	vm_flags_clear(vma, VM_MIXEDMAP);
	ssi_filling_put(f);
}

/*
 * Has all mappings of the file ask for their pages, or turns them into ordinary ones. Only a process with hooked mappings forks others
 * that have some, so this ends. The caller holds the lock of `f`. Returns 0 or an errno.
 */
int ssi_filling_hook(struct ssi_filling *f, bool hooked)
{
	struct mm_struct *mm;
	int r = 0;

	while (!r && (mm = next_memory(f, !hooked))) {
		struct vm_area_struct *vma;
		VMA_ITERATOR(vmi, mm, 0);

		mmap_write_lock(mm);
		/* The memory of a fork that has failed must not be looked at. */
		while (!r && !ssi_mm_unstable(mm) && (vma = vma_next(&vmi))) {
			if (!vma->vm_file || file_inode(vma->vm_file) != f->inode || is_hooked(vma) == hooked)
				continue;
			if (hooked)
				r = hook(f, vma);
			else
				unhook(f, vma);
		}
		mmap_write_unlock(mm);
		mmput(mm);
	}
	/* What was touched while the processes were built. */
	if (hooked)
		unmap_mapping_range(f->inode->i_mapping, 0, 0, false);
	return r;
}

/* Kills the processes whose mappings ask for pages. The caller holds the lock of `f`. */
void ssi_filling_kill(struct ssi_filling *f)
{
	struct address_space *space = f->inode->i_mapping;
	struct vm_area_struct *vma;

	i_mmap_lock_read(space);
	for_each_mapping(vma, space) {
		struct task_struct *owner;

		rcu_read_lock();
		owner = rcu_dereference(vma->vm_mm->owner);
		if (owner && is_hooked(vma))
			send_sig(SIGKILL, owner, 1);
		rcu_read_unlock();
	}
	i_mmap_unlock_read(space);
}

/* Whether the task has a mapping of the file between two addresses that will become an ordinary one. */
bool ssi_filling_is_mapped(struct ssi_filling *f, struct task_struct *t, u64 start, u64 end)
{
	const struct mm_struct *mm = READ_ONCE(t->mm);
	struct vm_area_struct *vma;
	bool is = false;

	guard(rwsem_read)(&f->lock);
	if (!f->inode || atomic_read(&f->state) == SSI_LOST)
		return false;
	i_mmap_lock_read(f->inode->i_mapping);
	for_each_mapping(vma, f->inode->i_mapping)
		is |= vma->vm_mm == mm && is_hooked(vma) && vma->vm_start < end && start < vma->vm_end;
	i_mmap_unlock_read(f->inode->i_mapping);
	return is;
}

/*
 * Copies a page out of a file of a tmpfs. Returns 1 if it was copied, 0 if it reads as zeros, or an errno: EFAULT if it is lost. With
 * `nowait`, returns -EAGAIN instead of waiting.
 */
int ssi_file_page_read(struct file *file, u64 offset, void *to, bool nowait)
{
	struct inode *inode = file_inode(file);
	struct folio *folio;
	int r;

	if (!shmem_mapping(inode->i_mapping))
		return -EFAULT;
	if (offset >= i_size_read(inode))
		return 0;
	if (nowait) {
		folio = __filemap_get_folio(inode->i_mapping, offset >> PAGE_SHIFT, FGP_LOCK | FGP_NOWAIT, 0);
		if (IS_ERR(folio))
			return -EAGAIN;
	} else {
		r = shmem_get_folio(inode, offset >> PAGE_SHIFT, 0, &folio, SGP_READ);
		if (r)
			return r == -ENOMEM ? r : -EFAULT;
		if (!folio)
			return 0;
	}
	/* A folio that fallocate(2) has added is not cleared yet. */
	r = folio_contain_hwpoisoned_page(folio) ? -EFAULT : folio_test_uptodate(folio);
	if (r == 1)
		memcpy_from_folio(to, folio, offset_in_folio(folio, offset), PAGE_SIZE);
	folio_unlock(folio);
	folio_put(folio);
	return r;
}

/* Moves `offset` past the holes of such a file. Returns false if only holes follow. */
bool ssi_file_page_next(struct file *file, u64 *offset)
{
	unsigned long index = *offset >> PAGE_SHIFT;

	if (!xa_find(&file_inode(file)->i_mapping->i_pages, &index, MAX_LFS_FILESIZE >> PAGE_SHIFT, XA_PRESENT))
		return false;
	*offset = max(*offset, (u64)index << PAGE_SHIFT);
	return true;
}
