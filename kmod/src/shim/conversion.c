// SPDX-License-Identifier: GPL-2.0-only
/*
 * Puts segments in the place of files in memory, in the mappings and descriptors of processes that stand still.
 *
 * All that can fail comes first, and changes nothing that a program could notice. The exchange itself needs no memory,
 * and happens under the locks of all memories. Counts of references prove that nobody else has the old files.
 */
#include <linux/bsearch.h>
#include <linux/delay.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/highmem.h>
#include <linux/interval_tree_generic.h>
#include <linux/memcontrol.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/sched/mm.h>
#include <linux/shmem_fs.h>
#include <linux/slab.h>
#include <linux/sort.h>
#include <linux/statfs.h>
#include <linux/userfaultfd_k.h>
#include "alias.h"
#include "conversion.h"
#include "segment.h"
#include "sys/fs/file.h"
#include "sys/mm/mm.h"

/* How long to wait for the locks of all memories. With a file system of their own, users can hold one for any time. */
#define LOCK_MS 1000
#define KEPT_FLAGS (O_ACCMODE | O_APPEND | O_NONBLOCK | O_SYNC | O_DIRECT | O_NOATIME | O_PATH)

/* The tree in which a file has its mappings. The kernel does not export its own functions for it. */
#define FIRST_PAGE(vma) ((vma)->vm_pgoff)
#define LAST_PAGE(vma) ((vma)->vm_pgoff + vma_pages(vma) - 1)
INTERVAL_TREE_DEFINE(struct vm_area_struct, shared.rb, unsigned long, shared.rb_subtree_last, FIRST_PAGE, LAST_PAGE,
		     static __maybe_unused, mappings)

/* An open file, and the one that takes its place. */
struct pair {
	struct file *old, *new;
	/* Number of its mappings and descriptors. */
	unsigned long uses;
	/* In the first pair of an inode: its last change before the copy, and what its name or System V ID becomes. */
	struct ssi_file_mark mark;
	struct ssi_alias *alias;
};

struct conversion {
	struct task_struct *const *tasks;
	/* Their memories while these are locked. */
	struct mm_struct **mms;
	u32 task_count;
	/* Those of one inode follow each other. */
	struct pair *pairs, *end;
	/* The file that is the reason for an error. */
	struct file *culprit;
};

static int compare(const void *a, const void *b)
{
	const struct file *x = ((const struct pair *)a)->old, *y = ((const struct pair *)b)->old;

	return cmp_int(file_inode(x), file_inode(y)) ?: cmp_int(x, y);
}

static struct pair *pair_of(const struct conversion *c, struct file *f)
{
	const struct pair key = { .old = f };

	return f ? bsearch(&key, c->pairs, c->end - c->pairs, sizeof(key), compare) : NULL;
}

/* The first pair of the next inode. */
static struct pair *next_inode(const struct conversion *c, struct pair *p)
{
	const struct inode *inode = file_inode(p->old);

	while (p < c->end && file_inode(p->old) == inode)
		p++;
	return p;
}

/* Calls `f` with the pairs of each inode, until it fails. */
static int for_each_inode(struct conversion *c, int (*f)(struct pair *first, struct pair *end, void *arg), void *arg)
{
	struct pair *p, *next;
	int r = 0;

	for (p = c->pairs; !r && p < c->end; p = next) {
		next = next_inode(c, p);
		c->culprit = p->old;
		r = f(p, next, arg);
	}
	return r;
}

/* ---- The users. ---- */

/* Unlocks the first `count` memories. */
static void unlock_memories(struct conversion *c, u32 count)
{
	u32 i;

	for (i = 0; i < count; i++) {
		mmap_write_unlock(c->mms[i]);
		mmput_async(c->mms[i]);
	}
}

static int lock_memories(struct conversion *c)
{
	int left_ms = LOCK_MS;
	struct mm_struct *mm;
	u32 i;

	for (i = 0; i < c->task_count; i++) {
		mm = c->mms[i] = get_task_mm(c->tasks[i]);
		/*
		 * A process that exits writes to its robust mutexes, perhaps after their page was copied. Its mappings
		 * are gone, so `end_watch` would miss that: start again.
		 */
		if (!mm) {
			unlock_memories(c, i);
			return -EBUSY;
		}
		/* This is mmap_write_lock() with a time limit. */
		while (!down_write_trylock(&mm->mmap_lock)) {
			if (!left_ms--) {
				mmput_async(mm);
				unlock_memories(c, i);
				return -EBUSY;
			}
			fsleep(1000);
		}
		mm_lock_seqcount_begin(mm);
	}
	return 0;
}

struct visit {
	const struct conversion *c;
	struct files_struct *files;
};

/* Calls `f` with a struct visit for each descriptor of the processes. */
static void for_each_descriptor(const struct conversion *c, int (*f)(const void *, struct file *, unsigned int))
{
	struct visit v = { .c = c };
	u32 i;

	for (i = 0; i < c->task_count; i++) {
		task_lock(c->tasks[i]);
		v.files = c->tasks[i]->files;
		iterate_fd(v.files, 0, f, &v);
		task_unlock(c->tasks[i]);
	}
}

/* Calls `f` for each mapping of an old file, until it fails. The memories are locked. */
static int for_each_mapping(struct conversion *c, int (*f)(struct vm_area_struct *, struct pair *))
{
	struct vm_area_struct *vma;
	struct vma_iterator vmi;
	struct pair *p;
	u32 i;
	int r;

	for (i = 0; i < c->task_count; i++) {
		vma_iter_init(&vmi, c->mms[i], 0);
		for_each_vma(vmi, vma) {
			p = pair_of(c, vma->vm_file);
			r = p ? f(vma, p) : 0;
			if (r) {
				c->culprit = p->old;
				return r;
			}
		}
		cond_resched();
	}
	return 0;
}

static int count_descriptor(const void *arg, struct file *f, unsigned int fd)
{
	struct pair *p = pair_of(((const struct visit *)arg)->c, f);

	if (p)
		p->uses++;
	return 0;
}

static int count_mapping(struct vm_area_struct *vma, struct pair *p)
{
	/* Page faults need only this lock. A process that is killed touches its robust mutexes. */
	vma_start_write(vma);
	p->uses++;
	/* The segment would refuse this mapping. */
	if (ssi_file_seals(p->old) & F_SEAL_WRITE && vma->vm_flags & VM_SHARED && vma->vm_flags & VM_WRITE)
		return -EOPNOTSUPP;
	if (vma->vm_ops->close && !ssi_is_attached(p->old))
		return -EOPNOTSUPP;
	return vma->vm_flags & VM_SPECIAL || userfaultfd_armed(vma) ? -EOPNOTSUPP : 0;
}

static int must_have_no_others(struct pair *first, struct pair *end, void *unused)
{
	const struct pair *p;

	/* The caller has one reference. */
	for (p = first; p < end; p++)
		if (file_count(p->old) != p->uses + 1)
			return -EAGAIN;
	/* Whoever has opened or attached it since the first count waits for the alias. */
	if (first->alias && first->new)
		return 0;
	/* System V memory has a file of its own. */
	return ssi_shared_files(first->old) == end - first + ssi_is_attached(first->old) ? 0 : -EAGAIN;
}

/* If others can find an inode, has them wait from now on. */
static int begin_alias(struct pair *first, struct pair *end, void *unused)
{
	struct ssi_alias *a = ssi_is_attached(first->old) || file_inode(first->old)->i_nlink ? ssi_alias_begin(first->old) : NULL;

	first->alias = IS_ERR(a) ? NULL : a;
	return PTR_ERR_OR_ZERO(a);
}

/* Checks that only the processes have the old files. Their memories are locked. */
static int must_be_alone(struct conversion *c)
{
	struct pair *p;

	for (p = c->pairs; p < c->end; p++)
		p->uses = 0;
	for_each_descriptor(c, count_descriptor);
	return for_each_mapping(c, count_mapping) ?: for_each_inode(c, must_have_no_others, NULL);
}

/* ---- Writers that do not stand still: devices, debuggers, and whoever opens a file through /proc. ---- */

static bool has_pages_in_use(struct address_space *mapping)
{
	struct folio_batch batch;
	bool has = false;
	pgoff_t next = 0;
	unsigned int i;

	folio_batch_init(&batch);
	while (!has && filemap_get_folios(mapping, &next, ULONG_MAX - 1, &batch)) {
		for (i = 0; i < folio_batch_count(&batch); i++)
			has |= folio_mapped(batch.folios[i]) || folio_maybe_dma_pinned(batch.folios[i]);
		folio_batch_release(&batch);
		cond_resched();
	}
	return has;
}

/* What the segment keeps of a file: see ssi_segment_origin(). */
static u32 origin_of(struct file *old)
{
	return ssi_file_seals(old);
}

/* Unmaps all pages, so that a later access shows for as long as its page stays mapped. */
static int begin_watch(struct pair *first, struct pair *end, void *unused)
{
	unmap_mapping_range(first->old->f_mapping, 0, 0, 0);
	return has_pages_in_use(first->old->f_mapping) ? -EBUSY : ssi_file_mark(first->old, &first->mark);
}

static int end_watch(struct pair *first, struct pair *end, void *unused)
{
	const u32 seals = ssi_file_seals(first->old);
	struct ssi_file_mark now;

	/* A seal was added since the caller has judged them, or since the segment was made. */
	if ((seals & (F_SEAL_WRITE | F_SEAL_FUTURE_WRITE)) == F_SEAL_FUTURE_WRITE ||
	    origin_of(first->old) != ssi_segment_origin(file_inode(first->new)))
		return -EBUSY;
	if (has_pages_in_use(first->old->f_mapping) || ssi_file_mark(first->old, &now) ||
	    memcmp(&now, &first->mark, sizeof(now)))
		return -EBUSY;
	/* A page that the kernel is just moving has entries, but does not count as mapped. */
	unmap_mapping_range(first->old->f_mapping, 0, 0, 0);
	return 0;
}

/* ---- The segments. ---- */

struct copy {
	const struct path *top;
	u64 end_ns;
};

/* A segment without a name that looks like the file `old`. */
static struct dentry *segment_like(struct file *old, struct dentry *top)
{
	const struct inode *was = file_inode(old);
	const struct timespec64 atime = inode_get_atime(was), mtime = inode_get_mtime(was);
	struct ssi_segment_attributes a = {
		.size = i_size_read(was),
		.mode = was->i_mode | origin_of(old) << SSI_SEGMENT_ORIGIN_SHIFT,
		.uid = i_uid_read(was),
		.gid = i_gid_read(was),
		.atime_ns = timespec64_to_ns(&atime),
		.mtime_ns = timespec64_to_ns(&mtime),
		.ctime_ns = ktime_get_real_ns(),
	};
	struct ssi_sysv_facts sysv;
	char *buffer __free(kfree) = kmalloc(PATH_MAX, GFP_KERNEL);
	const char *path = buffer ? file_path(old, buffer, PATH_MAX) : ERR_PTR(-ENOMEM);
	struct dentry *dentry;
	struct inode *inode;
	int r;

	if (a.size > SSI_SEGMENT_MAX_BYTES)
		return ERR_PTR(-ENOSPC);
	/* Its inode does not have the rights of System V memory. */
	if (ssi_is_attached(old) && ssi_sysv_facts(was->i_ino, was, &sysv)) {
		a.mode = (a.mode & ~S_IRWXUGO) | sysv.mode;
		a.uid = sysv.uid;
		a.gid = sysv.gid;
	}
	if (IS_ERR(path))
		return ERR_CAST(path);
	dentry = ssi_segment_dentry(top, path);
	if (!dentry)
		return ERR_PTR(-ENOMEM);
	r = ssi_rs_segment_create(NULL, &a);
	inode = r ? ERR_PTR(r) : ssi_segment_iget(&a);
	if (IS_ERR(inode)) {
		dput(dentry);
		return ERR_CAST(inode);
	}
	d_instantiate(dentry, inode);
	return dentry;
}

/* Copies a whole page: mappings also show what lies behind the end of a file in its last one. */
static int copy_one(struct inode *from, struct file *to, pgoff_t index)
{
	struct folio *old, *new;
	struct page *page;
	int r = shmem_get_folio(from, index, 0, &old, SGP_READ);

	if (r || !old)
		return r;
	folio_unlock(old);
	page = folio_file_page(old, index);
	if (PageHWPoison(page)) {
		r = -EIO;
	} else if (memchr_inv(page_address(page), 0, PAGE_SIZE)) {
		new = ssi_segment_lock_page(file_inode(to), to->private_data, index, SSI_NEED_WRITE);
		r = PTR_ERR_OR_ZERO(new);
		if (!r) {
			memcpy_to_folio(new, 0, page_address(page), PAGE_SIZE);
			folio_unlock(new);
			folio_put(new);
		}
	}
	folio_put(old);
	return r;
}

/* Has the kernel fail instead of killing a process if it finds no memory for a page of this file. Returns the old mask. */
static gfp_t allow_failure(struct address_space *mapping)
{
	const gfp_t mask = mapping_gfp_mask(mapping);

	mapping_set_gfp_mask(mapping, mask | __GFP_RETRY_MAYFAIL | __GFP_NOWARN);
	return mask;
}

/* Takes time only for the pages that exist, in memory or swapped out. */
static int copy_pages(struct inode *from, struct file *to, u64 end_ns)
{
	const gfp_t old_mask = allow_failure(from->i_mapping), new_mask = allow_failure(to->f_mapping);
	const pgoff_t end = DIV_ROUND_UP(i_size_read(file_inode(to)), PAGE_SIZE);
	unsigned long index = 0;
	int r = 0;

	for (; !r && index < end && xa_find(&from->i_mapping->i_pages, &index, end - 1, XA_PRESENT); index++) {
		r = ktime_get_ns() > end_ns ? -ETIMEDOUT : copy_one(from, to, index);
		cond_resched();
	}
	mapping_set_gfp_mask(from->i_mapping, old_mask);
	mapping_set_gfp_mask(to->f_mapping, new_mask);
	return r;
}

/* Creates the segment for an inode, and opens it once for each old file. */
static int make_segment(struct pair *first, struct pair *end, void *arg)
{
	const struct copy *copy = arg;
	const struct path path = { .mnt = copy->top->mnt, .dentry = segment_like(first->old, copy->top->dentry) };
	struct file *filler, *new;
	struct pair *p;
	int r = 0;

	if (IS_ERR(path.dentry))
		return PTR_ERR(path.dentry);
	filler = dentry_open(&path, O_RDWR | O_LARGEFILE, current_cred());
	dput(path.dentry);
	if (IS_ERR(filler))
		return PTR_ERR(filler);
	for (p = first; !r && p < end; p++) {
		new = dentry_open(&filler->f_path, (p->old->f_flags & KEPT_FLAGS) | O_LARGEFILE, p->old->f_cred);
		r = PTR_ERR_OR_ZERO(new);
		if (!r) {
			new->f_pos = p->old->f_pos;
			p->new = new;
		}
	}
	r = r ?: copy_pages(file_inode(first->old), filler, copy->end_ns);
	if (!r && first->alias)
		r = ssi_alias_prepare(first->alias, filler, true);
	__fput_sync(filler);
	return r;
}

/* The pages count towards the cgroup of `payer`. */
static int make_segments(struct conversion *c, struct task_struct *payer, struct copy *copy)
{
	struct mm_struct *mm = get_task_mm(payer);
	struct mem_cgroup *group, *before;
	int r;

	if (!mm)
		return -ESRCH;
	group = get_mem_cgroup_from_mm(mm);
	mmput_async(mm);
	before = set_active_memcg(group);
	r = for_each_inode(c, make_segment, copy);
	set_active_memcg(before);
	mem_cgroup_put(group);
	return r;
}

/* ---- The exchange. ---- */

static int exchange_descriptor(const void *arg, struct file *f, unsigned int fd)
{
	const struct visit *v = arg;
	const struct pair *p = pair_of(v->c, f);

	if (p) {
		rcu_assign_pointer(files_fdtable(v->files)->fd[fd], get_file(p->new));
		fput(f);
	}
	return 0;
}

/* The mapping has no page of the old file. It keeps its flags, its guard pages, and the pages that it has copied. */
static int exchange_mapping(struct vm_area_struct *vma, struct pair *p)
{
	struct address_space *from = file_inode(p->old)->i_mapping, *to = p->new->f_mapping;

	i_mmap_lock_write(from);
	if (vma_is_shared_maywrite(vma))
		mapping_unmap_writable(from);
	mappings_remove(vma, &from->i_mmap);
	i_mmap_unlock_write(from);

	/* Only attachments of System V memory have this operation here. */
	if (vma->vm_ops->close) {
		ssi_sysv_exchange(vma, p->new);
	} else {
		vma_set_file(vma, p->new);
		WARN_ON_ONCE(p->new->f_op->mmap(p->new, vma));
		/* A segment must hear of the first write to a page. */
		WRITE_ONCE(vma->vm_page_prot, vm_get_page_prot(vma->vm_flags & ~VM_SHARED));
	}

	i_mmap_lock_write(to);
	if (vma_is_shared_maywrite(vma))
		mapping_allow_writable(to);
	mappings_insert(vma, &to->i_mmap);
	i_mmap_unlock_write(to);
	return 0;
}

static int prepare(struct conversion *c)
{
	int r = lock_memories(c);

	if (r)
		return r;
	r = for_each_inode(c, begin_alias, NULL) ?: must_be_alone(c) ?: for_each_inode(c, begin_watch, NULL);
	unlock_memories(c, c->task_count);
	return r;
}

static int exchange(struct conversion *c)
{
	int r = lock_memories(c);

	if (r)
		return r;
	r = must_be_alone(c) ?: for_each_inode(c, end_watch, NULL);
	if (!r) {
		for_each_descriptor(c, exchange_descriptor);
		for_each_mapping(c, exchange_mapping);
	}
	unlock_memories(c, c->task_count);
	return r;
}

/* How many more bytes segments may have on this node; 0 if `top` is not the top of their file system. */
u64 ssi_conversion_room(struct file *top)
{
	struct kstatfs s;

	return vfs_statfs(&top->f_path, &s) || s.f_type != SSI_SEGMENT_MAGIC ? 0 : s.f_bavail << PAGE_SHIFT;
}

/* sys/mm/conversion.rs describes this. */
int ssi_convert(struct file *top, struct task_struct *const *tasks, u32 task_count, struct file *const *files,
		u32 count, u64 end_ns, struct file **culprit)
{
	struct copy copy = { .top = &top->f_path, .end_ns = end_ns };
	struct conversion c = { .tasks = tasks, .task_count = task_count };
	struct pair *p;
	int r = -ENOMEM;

	if (!task_count || top->f_path.dentry->d_sb != READ_ONCE(ssi_segment_sb))
		return -EINVAL;
	c.mms = kvcalloc(task_count, sizeof(*c.mms), GFP_KERNEL);
	c.pairs = kvcalloc(count, sizeof(*c.pairs), GFP_KERNEL);
	if (c.mms && c.pairs) {
		c.end = c.pairs + count;
		for (p = c.pairs; p < c.end; p++)
			p->old = *files++;
		sort(c.pairs, count, sizeof(*c.pairs), compare, NULL);
		r = prepare(&c) ?: make_segments(&c, tasks[0], &copy) ?: exchange(&c);
		for (p = c.pairs; p < c.end; p++)
			if (p->alias)
				ssi_alias_end(p->alias, !r);
		/* At once, because a cgroup that is full needs the pages of a failed copy before its processes continue. */
		for (p = c.pairs; p < c.end; p++)
			if (p->new)
				__fput_sync(p->new);
	}
	*culprit = c.culprit;
	kvfree(c.pairs);
	kvfree(c.mms);
	return r;
}
