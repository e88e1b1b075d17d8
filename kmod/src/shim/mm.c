// SPDX-License-Identifier: GPL-2.0-only
/* Building a memory in the caller. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/hugetlb.h>
#include <linux/magic.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include "mm.h"

static_assert(sizeof(struct ssi_file_mark) == 32);

/* Whether new mappings are locked: flags of mlockall(2). */
u32 ssi_future_locks(const struct mm_struct *mm)
{
	if (!(mm->def_flags & VM_LOCKED))
		return 0;
	return MCL_FUTURE | (mm->def_flags & VM_LOCKONFAULT ? MCL_ONFAULT : 0);
}

/*
 * Sets whether new mappings of the caller are locked, like mlockall(2) without MCL_CURRENT, but needs no right to do
 * so. Returns the old flags.
 */
u32 ssi_future_locks_set(u32 flags)
{
	struct mm_struct *mm = current->mm;
	u32 old = ssi_future_locks(mm);

	mmap_write_lock(mm);
	mm->def_flags &= ~VM_LOCKED_MASK;
	if (flags & MCL_FUTURE)
		mm->def_flags |= VM_LOCKED | (flags & MCL_ONFAULT ? VM_LOCKONFAULT : 0);
	mmap_write_unlock(mm);
	return old;
}

/* Maps anonymous memory if `file` is NULL. Returns the address or an errno. */
long ssi_map(struct file *file, u64 at, u64 len, u32 prot, u32 shared, u32 growsdown, u32 noreserve,
	     u32 droppable, u64 offset)
{
	unsigned long flags = MAP_FIXED_NOREPLACE;

	flags |= droppable ? MAP_DROPPABLE : shared ? MAP_SHARED : MAP_PRIVATE;
	if (!file)
		flags |= MAP_ANONYMOUS;
	if (growsdown)
		flags |= MAP_GROWSDOWN;
	if (noreserve)
		flags |= MAP_NORESERVE;
	return vm_mmap(file, at, len, prot & (PROT_READ | PROT_WRITE | PROT_EXEC), flags, offset);
}

struct file *ssi_open(const char *path, int flags)
{
	return filp_open(path, flags, 0);
}

void ssi_file_put(struct file *f)
{
	fput(f);
}

/* Identifies a file and its last change, with the values of stat(2). */
int ssi_file_mark(struct file *f, struct ssi_file_mark *m)
{
	struct kstat s;
	int r = vfs_getattr(&f->f_path, &s, STATX_BASIC_STATS, AT_STATX_SYNC_AS_STAT);

	if (r)
		return r;
	/* The caller may see the number of another node: process/devices.rs. */
	if (file_inode(f)->i_sb->s_magic == NFS_SUPER_MAGIC)
		s.dev = file_inode(f)->i_sb->s_dev;
	m->major = MAJOR(s.dev);
	m->minor = MINOR(s.dev);
	m->ino = s.ino;
	m->size_bytes = s.size;
	m->changed_ns = timespec64_to_ns(&s.ctime);
	return 0;
}

/*
 * Makes `f` the program of the caller's process. prctl(PR_SET_MM_EXE_FILE) does the same, but needs a capability that
 * the process may lack. It also fails while the old program's file is mapped, and at home that is the same file.
 */
int ssi_exe_set(struct file *f)
{
	struct mm_struct *mm = current->mm;
	struct file *old;
	int r = exe_file_deny_write_access(f);

	if (r)
		return r;
	get_file(f);
	mmap_write_lock(mm);
	old = rcu_dereference_protected(mm->exe_file, true);
	rcu_assign_pointer(mm->exe_file, f);
	mmap_write_unlock(mm);
	if (old) {
		exe_file_allow_write_access(old);
		fput(old);
	}
	return 0;
}

/* Writes to the caller's memory, even where it is write-protected. */
int ssi_write_forced(u64 to, const void *from, u32 len)
{
	return access_process_vm(current, to, (void *)from, len, FOLL_FORCE | FOLL_WRITE) == len ?
		       0 : -EFAULT;
}

long ssi_unmap(u64 start, u64 len)
{
	return vm_munmap(start, len);
}

/*
 * Unmaps everything of the caller outside [keep, keep_end), except for mappings made by the kernel itself. New mappings
 * are not locked any more: the kernel would fill them at once, so that the pages of the process could not be installed.
 */
int ssi_unmap_all(u64 keep, u64 keep_end)
{
	struct mm_struct *mm = current->mm;
	struct vm_area_struct *vma;
	unsigned long at = 0;

	ssi_future_locks_set(0);
	for (;;) {
		unsigned long start = 0, end = 0;
		int r;

		{
			VMA_ITERATOR(vmi, mm, at);

			mmap_read_lock(mm);
			for_each_vma(vmi, vma) {
				if (ssi_special_of(vma) || (vma->vm_start >= keep && vma->vm_end <= keep_end))
					continue;
				start = vma->vm_start;
				end = vma->vm_end;
				break;
			}
			mmap_read_unlock(mm);
		}
		if (!end)
			return 0;
		r = vm_munmap(start, end - start);
		if (r)
			return r;
		at = end;
	}
}

/* The first mapping of the caller that ends after `at`, park areas included. 0 if there is none, or -EINTR. */
int ssi_mapping_after(u64 at, u64 *start, u64 *end)
{
	struct mm_struct *mm = current->mm;
	struct vm_area_struct *vma;

	if (mmap_read_lock_killable(mm))
		return -EINTR;
	vma = find_vma(mm, at);
	if (vma) {
		*start = vma->vm_start;
		*end = vma->vm_end;
	}
	mmap_read_unlock(mm);
	return !!vma;
}

unsigned long ssi_task_size(void)
{
	return TASK_SIZE_MAX;
}

int ssi_hugetlb_flag(u64 flags)
{
	return !!(flags & VM_HUGETLB);
}
