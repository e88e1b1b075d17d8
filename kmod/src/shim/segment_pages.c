// SPDX-License-Identifier: GPL-2.0-only
/*
 * The pages of segments, and faults on them.
 *
 * A page stays in the page cache while its node is a member, also if its contents are outdated: futexes need that.
 * Only segments/pages.rs knows what programs may do with it. Whoever maps, reads or writes it holds its lock from
 * that question on. To take access away needs the lock, too. Nobody holds it while waiting for another node.
 *
 * Two flags of a page remember the answer until access is taken away. `uptodate`: it may be mapped for reading, which
 * the kernel does for the neighbours of a fault. `checked`: it may be mapped for writing.
 * `owner_2` says that it was mapped for writing, so that whoever holds a reference may still write to it. Its `private`
 * counts the faults that hold one while they wait.
 */
#include <linux/cgroup.h>
#include <linux/file.h>
#include <linux/highmem.h>
#include <linux/memcontrol.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/rmap.h>
#include <linux/sched/mm.h>
#include <linux/sched/task_stack.h>
#include "segment.h"

static void free_folio(struct folio *folio)
{
	ssi_segment_uncharge();
}

const struct address_space_operations ssi_segment_aops = {
	.dirty_folio = noop_dirty_folio,
	.free_folio = free_folio,
};

/* The page, if this node has one, with a reference. It is not locked. */
struct folio *ssi_segment_find_page(struct inode *inode, u64 index)
{
	struct folio *folio = filemap_get_folio(inode->i_mapping, index);

	return IS_ERR(folio) ? NULL : folio;
}

/* The same, but a missing page is added, full of zeros. It counts towards the caller's cgroup. */
static struct folio *find_or_add(struct inode *inode, u64 index, gfp_t gfp, gfp_t of_charge)
{
	struct folio *folio;
	int r;

	do {
		folio = ssi_segment_find_page(inode, index);
		if (folio)
			return folio;
		if (!ssi_segment_charge(inode))
			return ERR_PTR(-ENOSPC);
		folio = folio_alloc(gfp | __GFP_ZERO, 0);
		r = folio ? filemap_add_folio(inode->i_mapping, folio, index, of_charge) : -ENOMEM;
		if (!r) {
			/* The kernel would drop a clean page. */
			folio_mark_dirty(folio);
			folio_unlock(folio);
			return folio;
		}
		if (folio)
			folio_put(folio);
		ssi_segment_uncharge();
	} while (r == -EEXIST);
	return ERR_PTR(r);
}

struct folio *ssi_segment_get_page(struct inode *inode, u64 index)
{
	return find_or_add(inode, index, mapping_gfp_mask(inode->i_mapping), mapping_gfp_mask(inode->i_mapping));
}

/* Never waits for the cgroup. The caller has made sure that it has room. */
struct folio *ssi_segment_force_page(struct inode *inode, u64 index)
{
	return find_or_add(inode, index, mapping_gfp_mask(inode->i_mapping), GFP_NOWAIT | __GFP_HIGH);
}

/* The statistics of a cgroup are not exported. Its pages are in the classic lists, or in generations. */
static long cached_pages(struct lruvec *lists)
{
	long pages = 0;

	for (int zone = 0; zone < MAX_NR_ZONES; zone++) {
		pages += mem_cgroup_get_zone_lru_size(lists, LRU_INACTIVE_FILE, zone);
		pages += mem_cgroup_get_zone_lru_size(lists, LRU_ACTIVE_FILE, zone);
#ifdef CONFIG_LRU_GEN
		for (int generation = 0; generation < MAX_NR_GENS; generation++)
			pages += READ_ONCE(lists->lrugen.nr_pages[generation][LRU_GEN_FILE][zone]);
#endif
	}
	return pages;
}

/* Whether the first 256 cgroups from `top` down have so many pages of files that can be reclaimed. */
static bool has_cached(struct mem_cgroup *top, long pages)
{
	struct cgroup_subsys_state *css;
	int node, left = 256;

	guard(rcu)();
	css_for_each_descendant_pre(css, &top->css) {
		for_each_node_state(node, N_MEMORY)
			pages -= cached_pages(&mem_cgroup_from_css(css)->nodeinfo[node]->lruvec);
		if (pages <= 0 || !--left)
			break;
	}
	return pages <= 0;
}

bool ssi_segment_payer_has(struct mem_cgroup *payer, u64 pages, bool with_cache)
{
	for (; payer; payer = parent_mem_cgroup(payer)) {
		const long lacking = page_counter_read(&payer->memory) + pages - READ_ONCE(payer->memory.max);

		if (lacking > 0 && !(with_cache && has_cached(payer, lacking)))
			return false;
	}
	return true;
}

/* sys/mm/segment.rs describes the next three. */
struct mem_cgroup *ssi_segment_payer_get(void)
{
	return get_mem_cgroup_from_mm(NULL);
}

void ssi_segment_payer_put(struct mem_cgroup *payer)
{
	mem_cgroup_put(payer);
}

bool ssi_segment_allocate_for(struct mem_cgroup *payer, struct inode *inode, const u64 *indices, size_t count, u32 spare)
{
	const gfp_t may_fail = __GFP_RETRY_MAYFAIL | __GFP_NOWARN;
	struct mem_cgroup *before = set_active_memcg(payer);
	const bool is_tight = !ssi_segment_payer_has(payer, count + spare, false);
	bool has_all = true;
	struct folio *folio, *next;
	LIST_HEAD(spared);

	/* Only an attempt shows how much of what the cgroup has can be reclaimed. */
	for (; is_tight && has_all && spare; spare--) {
		folio = folio_alloc(GFP_KERNEL_ACCOUNT | may_fail, 0);
		has_all = folio;
		if (has_all)
			list_add(&folio->lru, &spared);
	}
	for (; has_all && count; count--) {
		folio = find_or_add(inode, *indices++, mapping_gfp_mask(inode->i_mapping) | may_fail, GFP_KERNEL | may_fail);
		has_all = !IS_ERR(folio);
		if (has_all)
			folio_put(folio);
	}
	list_for_each_entry_safe(folio, next, &spared, lru) {
		list_del(&folio->lru);
		folio_put(folio);
	}
	set_active_memcg(before);
	return has_all;
}

void ssi_segment_put_page(struct folio *folio)
{
	folio_put(folio);
}

void ssi_segment_offer_page(struct folio *folio)
{
	folio_mark_uptodate(folio);
}

/* Has the next fault on a locked page ask again: one for writing, or any. */
static void forget_rights(struct folio *folio, bool may_read)
{
	folio_clear_checked(folio);
	if (!may_read)
		folio_clear_uptodate(folio);
}

void *ssi_segment_page_address(struct folio *folio)
{
	return folio_address(folio);
}

static long drain_cpu(void *unused)
{
	struct folio_batch none;

	/* This is the exported way to lru_add_drain(). */
	folio_batch_init(&none);
	__folio_batch_release(&none);
	return 0;
}

/* Each CPU keeps references to the pages that it is about to move between the kernel's lists, for any time. */
static void drain_cpus(struct work_struct *work)
{
	int cpu;

	for_each_online_cpu(cpu)
		work_on_cpu(cpu, drain_cpu, NULL);
}

static DECLARE_DELAYED_WORK(draining, drain_cpus);

void ssi_segment_pages_stop(void)
{
	cancel_delayed_work_sync(&draining);
}

/* Whether a locked page has other references than those of the caller, of waiting faults, and of its way into the LRU list. */
static bool has_other_references(struct folio *folio)
{
	const bool was_listed = folio_test_lru(folio);
	const int others = folio_ref_count(folio) - folio_expected_ref_count(folio) - 1 - (long)folio->private;

	return others > (was_listed || folio_test_lru(folio) ? 0 : 1);
}

/* Direct I/O of NFS and CephFS, and debuggers, write to pages that they have not pinned. */
static bool is_held(struct folio *folio, bool was_mlocked)
{
	if (!has_other_references(folio))
		return false;
	drain_cpu(NULL);
	if (!has_other_references(folio))
		return false;
	if (was_mlocked)
		mod_delayed_work(system_dfl_wq, &draining, 0);
	else
		queue_delayed_work(system_dfl_wq, &draining, HZ / 10);
	return true;
}

/*
 * Takes the right to write from all mappings of a page, or all rights. Does not wait: returns 0 if the page is locked,
 * or if a device or a system call may still write to it and `minds_pins` is set.
 */
int ssi_segment_restrict(struct inode *inode, struct folio *folio, int may_read, int minds_pins)
{
	const bool was_mlocked = folio_test_mlocked(folio);
	int done;

	if (!folio_trylock(folio))
		return 0;
	forget_rights(folio, may_read);
	/* Also if it counts as unmapped: another thread may have cleared an entry, and not flushed the TLBs yet. */
	if (folio->mapping && !may_read)
		unmap_mapping_pages(inode->i_mapping, folio->index, 1, false);
	/* The entries must become clean, too: mprotect(2) makes dirty ones writable without a fault. */
	else if (folio->mapping)
		folio_mkclean(folio);
	done = !folio_maybe_dma_pinned(folio) && !(folio_test_owner_2(folio) && is_held(folio, was_mlocked));
	if (done)
		folio_clear_owner_2(folio);
	folio_unlock(folio);
	return done || !minds_pins;
}

/* Removes all pages from all mappings. The caller has made sure that no fault succeeds any more. */
void ssi_segment_unmap(struct inode *inode)
{
	struct folio_batch batch;
	pgoff_t next = 0;
	unsigned int i;

	folio_batch_init(&batch);
	while (filemap_get_folios(inode->i_mapping, &next, ULONG_MAX - 1, &batch)) {
		/* A fault that has succeeded just before holds the lock until it has mapped the page. */
		for (i = 0; i < folio_batch_count(&batch); i++) {
			folio_lock(batch.folios[i]);
			forget_rights(batch.folios[i], false);
			folio_unlock(batch.folios[i]);
		}
		folio_batch_release(&batch);
		cond_resched();
	}
	unmap_mapping_range(inode->i_mapping, 0, 0, 0);
}

/* Frees the pages from `first` up to `end`. Private copies behind a new end go, too. */
void ssi_segment_cut(struct inode *inode, u64 first, u64 end)
{
	const u64 most = SSI_SEGMENT_MAX_BYTES >> PAGE_SHIFT;

	if (first >= min(end, most))
		return;
	if (end > most) {
		ssi_segment_unreserve(inode, first);
		unmap_mapping_range(inode->i_mapping, first << PAGE_SHIFT, 0, 1);
	}
	truncate_inode_pages_range(inode->i_mapping, first << PAGE_SHIFT, (min(end, most) << PAGE_SHIFT) - 1);
}

u64 ssi_segment_instruction(void)
{
	return task_pt_regs(current)->ip;
}

/* A locked page with which programs may do what `need` says; EAGAIN if another node has to answer first. */
static struct folio *try_page(struct inode *inode, void *use, pgoff_t index, u32 need)
{
	struct folio *folio;
	int r;

	for (need |= SSI_NEED_AHEAD;; need &= ~SSI_NEED_AHEAD) {
		folio = ssi_segment_get_page(inode, index);
		if (IS_ERR(folio))
			return folio;
		folio_lock(folio);
		r = folio->mapping ? ssi_rs_segment_try(use, index, need) : -ESTALE;
		if (!r)
			return folio;
		folio_unlock(folio);
		folio_put(folio);
		/* Not under the lock: the cgroup of the caller may delay each allocation. */
		if (r == -EINPROGRESS)
			ssi_rs_segment_read_ahead(use, index, need);
		else if (r != -ESTALE)
			return ERR_PTR(r);
	}
}

/* The same, but waits. ENXIO: the page lies behind the end. EIO: it is lost. */
struct folio *ssi_segment_lock_page(struct inode *inode, void *use, pgoff_t index, u32 need)
{
	struct folio *folio;
	int r;

	for (;;) {
		folio = try_page(inode, use, index, need);
		if (folio != ERR_PTR(-EAGAIN))
			return folio;
		r = ssi_rs_segment_wait(use, index, need);
		if (r)
			return ERR_PTR(r);
	}
}

/* The open segment of a mapping. The file of attached System V memory is the kernel's: see alias_sysv.c. */
static struct file *file_of(const struct vm_area_struct *vma)
{
	return ssi_is_cluster_memory(file_inode(vma->vm_file)) ? vma->vm_file : vma->vm_private_data;
}

/*
 * Waits under the lock of the mapping, but only for as long as a fault may wait for a disk. Most answers come in that time, and
 * the fault need not be repeated. Returns whether it is worth trying again.
 */
static bool wait_briefly(struct vm_fault *vmf, u32 need)
{
	/* mlock(2) and others keep the lock of the memory from page to page, until a fault releases it. */
	return !mmap_lock_is_contended(vmf->vma->vm_mm) &&
	       !ssi_rs_segment_wait(file_of(vmf->vma)->private_data, vmf->pgoff, need | SSI_NEED_BRIEFLY);
}

/* Waits without the lock of the memory, so that the other threads go on. The fault is repeated afterwards. */
static vm_fault_t wait_unlocked(struct vm_fault *vmf, u32 need)
{
	const pgoff_t index = vmf->pgoff;
	struct file *f;

	if (vmf->flags & FAULT_FLAG_RETRY_NOWAIT)
		return VM_FAULT_RETRY;
	/* Signals end a fault only in user mode. In a system call, the kernel would repeat it at once. */
	if ((vmf->flags & FAULT_FLAG_INTERRUPTIBLE) && (vmf->flags & FAULT_FLAG_USER))
		need |= SSI_NEED_INTERRUPTIBLE;
	f = get_file(file_of(vmf->vma));
	release_fault_lock(vmf);
	/* The repeated fault finds any error again. */
	ssi_rs_segment_wait(f->private_data, index, need);
	fput(f);
	return VM_FAULT_RETRY;
}

vm_fault_t ssi_segment_fault(struct vm_fault *vmf)
{
	struct file *f = file_of(vmf->vma);
	/* A write to a private mapping only reads the segment. */
	const bool writes = (vmf->flags & FAULT_FLAG_WRITE) && (vmf->vma->vm_flags & VM_SHARED);
	const u32 need = writes ? SSI_NEED_WRITE : 0;
	struct folio *folio;

	if (vmf->pgoff >= DIV_ROUND_UP(i_size_read(file_inode(f)), PAGE_SIZE))
		return VM_FAULT_SIGBUS;
	if (vmf->flags & FAULT_FLAG_ALLOW_RETRY)
		folio = try_page(file_inode(f), f->private_data, vmf->pgoff, need);
	else
		folio = ssi_segment_lock_page(file_inode(f), f->private_data, vmf->pgoff, need);
	if (folio == ERR_PTR(-EAGAIN) && !(vmf->flags & FAULT_FLAG_RETRY_NOWAIT) && wait_briefly(vmf, need))
		folio = try_page(file_inode(f), f->private_data, vmf->pgoff, need);
	if (folio == ERR_PTR(-EAGAIN))
		return wait_unlocked(vmf, need);
	if (IS_ERR(folio))
		return vmf_error(PTR_ERR(folio));
	folio_mark_uptodate(folio);
	if (writes)
		folio_set_checked(folio);
	vmf->page = folio_page(folio, 0);
	return VM_FAULT_LOCKED;
}

/* Locks a page, and returns 0 if programs may write to it. */
static int lock_for_writing(struct file *f, struct folio *folio)
{
	folio_lock(folio);
	if (!folio->mapping)
		return -ESTALE;
	return folio_test_checked(folio) ? 0 : ssi_rs_segment_try(f->private_data, folio->index, SSI_NEED_WRITE);
}

/*
 * The kernel hides the flags of the fault from this, so it cannot release the lock of the memory. Instead of waiting long, it
 * unmaps the page: the next fault waits then.
 */
vm_fault_t ssi_segment_page_mkwrite(struct vm_fault *vmf)
{
	struct folio *folio = page_folio(vmf->page);
	struct file *f = file_of(vmf->vma);
	int r = lock_for_writing(f, folio);

	if (r == -EAGAIN) {
		folio->private++;
		folio_unlock(folio);
		wait_briefly(vmf, SSI_NEED_WRITE);
		r = lock_for_writing(f, folio);
		folio->private--;
	}
	if (!r) {
		folio_set_owner_2(folio);
		return VM_FAULT_LOCKED;
	}
	if (folio->mapping)
		unmap_mapping_pages(f->f_mapping, folio->index, 1, false);
	folio_unlock(folio);
	return VM_FAULT_NOPAGE;
}

/*
 * Maps the neighbours of a page that is read. The page itself is left to its own fault, which notices streams. Only with this
 * function does the kernel handle faults without the lock of the whole memory.
 */
vm_fault_t ssi_segment_map_pages(struct vm_fault *vmf, pgoff_t first, pgoff_t last)
{
	vm_fault_t r = first < vmf->pgoff ? filemap_map_pages(vmf, first, vmf->pgoff - 1) : 0;

	return r ?: vmf->pgoff < last ? filemap_map_pages(vmf, vmf->pgoff + 1, last) : 0;
}

const struct vm_operations_struct ssi_segment_vm_ops = {
	.fault = ssi_segment_fault,
	.map_pages = ssi_segment_map_pages,
	.page_mkwrite = ssi_segment_page_mkwrite,
};
