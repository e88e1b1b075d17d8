// SPDX-License-Identifier: GPL-2.0-only
/* The mappings of a process, and the files in them. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/hash.h>
#include <linux/magic.h>
#include <linux/mm.h>
#include <linux/slab.h>
#include "mm.h"
#include "segment.h"
#include "sys/fs/copy.h"
#include "sys/fs/file.h"
#include "sys/compat.h"

/*
 * The first page from `addr` on that is a guard page (MADV_GUARD_INSTALL), or with `guard` false, the first that is
 * not; `end` if there is none. Takes time only for page tables that exist. The caller holds the lock of `mm`.
 */
static unsigned long find_guard(struct mm_struct *mm, unsigned long addr, unsigned long end, bool guard)
{
	unsigned long next, bytes;
	spinlock_t *ptl;
	pmd_t *pmdp, pmd;
	pte_t *pte;
	bool hole;

	for (; addr < end; addr = next) {
		pmdp = ssi_pmd_at(mm, addr, &hole, &bytes);
		next = min(ALIGN_DOWN(addr, bytes) + bytes, end);
		/* An empty page table may be freed meanwhile. */
		rcu_read_lock();
		pmd = pmdp ? pmdp_get_lockless(pmdp) : __pmd(0);
		if (!pmd_present(pmd) || pmd_leaf(pmd)) {
			rcu_read_unlock();
			if (!guard)
				return addr;
			continue;
		}
		ptl = pte_lockptr(mm, &pmd);
		spin_lock(ptl);
		if (pmd_same(pmd, pmdp_get_lockless(pmdp))) {
			pte = pte_offset_kernel(&pmd, addr);
			while (addr < next && softleaf_is_guard_marker(softleaf_from_pte(ptep_get(pte))) != guard) {
				addr += PAGE_SIZE;
				pte++;
			}
		} else {
			next = addr;
		}
		spin_unlock(ptl);
		rcu_read_unlock();
		if (addr < next)
			return addr;
	}
	return end;
}

/* How often a file is open for writing. The kernel does not count the first open file of a memfd, or a forwarded one. */
static u32 writing_files(struct file *f)
{
	if (!S_ISREG(file_inode(f)->i_mode) || ssi_file_seals(f) & F_SEAL_WRITE)
		return 0;
	return max(atomic_read(&file_inode(f)->i_writecount), 0) + ((f->f_mode & (FMODE_WRITE | FMODE_WRITER)) == FMODE_WRITE);
}

/* Room for the paths of mapped files. */
struct paths {
	char *to;
	u32 size, used;
	char *tmp;	/* PATH_MAX bytes */
	/* The file of the last mapping that has one, and its record. Most files have several mappings in a row. */
	const struct file *last_file;
	const struct ssi_vma *last;
};

/*
 * Records a part of a mapping, of which all pages are guard pages, or none is. Returns false if there is no room for its
 * path: without one, it would count as anonymous memory.
 */
static bool vma_get(struct vm_area_struct *vma, struct ssi_vma *r, u64 start, u64 end, bool guard,
		    struct paths *p)
{
	const struct inode *inode;
	const char *path;
	size_t len;

	memset(r, 0, sizeof(*r));
	r->start = start;
	r->end = end;
	r->pgoff = vma->vm_pgoff + ((start - vma->vm_start) >> PAGE_SHIFT);
	r->flags = (vma->vm_flags & ~VM_MAYBE_GUARD) | (guard ? VM_MAYBE_GUARD : 0);
	r->has_anon = vma->anon_vma && !guard;
	r->special = ssi_special_of(vma);
	if (!vma->vm_file)
		return true;
	/* The file that /proc/PID/maps shows; on overlayfs, not the file below. For an alias, its segment. */
	inode = ssi_segment_behind(vma->vm_file) ?: file_user_inode(vma->vm_file);
	r->major = MAJOR(inode->i_sb->s_dev);
	r->minor = MINOR(inode->i_sb->s_dev);
	r->ino = inode->i_ino | (inode == file_inode(vma->vm_file) && ssi_is_attached(vma->vm_file) ? SSI_SYSV_INO : 0);
	r->file_key = hash_ptr(vma->vm_file, 64);
	r->file_vmas = start == vma->vm_start;
	r->writers = max(atomic_read(&vma->vm_file->f_mapping->i_mmap_writable), 0);
	/* The home of a forwarded file may have further ones. */
	r->writers += vma->vm_flags & VM_MAYSHARE && ssi_rs_is_proxy(vma->vm_file);
	r->writing_files = writing_files(vma->vm_file);
	if (vma->vm_file == p->last_file) {
		r->file_refs = p->last->file_refs;
		r->special = p->last->special;
		r->path_offset = p->last->path_offset;
		r->path_len = p->last->path_len;
		return true;
	}
	p->last_file = vma->vm_file;
	p->last = r;
	r->file_refs = ssi_uses(vma->vm_file);
	path = d_path(file_user_path(vma->vm_file), p->tmp, PATH_MAX);
	/* A path that is too long for the kernel has no text. */
	if (!r->special && (IS_ERR(path) || ssi_file_is_on_fuse(vma->vm_file)))
		r->special = 3;
	len = IS_ERR(path) ? 0 : strlen(path);
	if (len > p->size - p->used)
		return false;
	r->path_offset = p->used;
	r->path_len = len;
	memcpy(p->to + p->used, path, len);
	p->used += len;
	return true;
}

/* Whether `mm` has more than `max` mappings, apart from park areas. */
static bool has_more_vmas(struct mm_struct *mm, const struct vm_operations_struct *park_ops, int max)
{
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, 0);
	int n = 0;

	for_each_vma(vmi, vma) {
		n += vma->vm_ops != park_ops;
		if (n > max)
			return true;
	}
	return false;
}

/*
 * Records of the mappings of the locked `mm`, except for park areas. Ranges of guard pages have records of their own. The paths of
 * files go to `paths`. Returns the number of records, or -E2BIG if there are more than `max`, or their paths do not fit.
 */
int ssi_vmas(struct mm_struct *mm, const struct vm_operations_struct *park_ops, struct ssi_vma *v, int max, char *paths, u32 paths_len)
{
	struct paths p = { .to = paths, .size = paths_len, .tmp = kmalloc(PATH_MAX, GFP_KERNEL) };
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, 0);
	u64 start, end;
	int n = 0;
	bool guard;

	if (!p.tmp)
		return -ENOMEM;
	/* Before the first path is looked up, because that takes the most time. */
	if (has_more_vmas(mm, park_ops, max)) {
		n = -E2BIG;
		goto out;
	}
	for_each_vma(vmi, vma) {
		if (vma->vm_ops == park_ops)
			continue;
		for (start = vma->vm_start; start < vma->vm_end; start = end) {
			/* A user can have as many ranges of guard pages as pages. */
			if (n == max) {
				n = -E2BIG;
				goto out;
			}
			end = vma->vm_end;
			guard = false;
			if (vma->vm_flags & VM_MAYBE_GUARD) {
				end = find_guard(mm, start, vma->vm_end, true);
				guard = end == start;
				if (guard)
					end = find_guard(mm, start, vma->vm_end, false);
			}
			if (!vma_get(vma, &v[n], start, end, guard, &p)) {
				n = -E2BIG;
				goto out;
			}
			n++;
		}
	}
out:
	kfree(p.tmp);
	return n;
}

bool ssi_fd_shows_pages(u32 fd)
{
	CLASS(fd, f)(fd);

	return !fd_empty(f) && file_inode(fd_file(f))->i_sb->s_magic == PROC_SUPER_MAGIC &&
	       match_string((const char *[]){ "smaps", "pagemap" }, 2, fd_file(f)->f_path.dentry->d_name.name) >= 0;
}
