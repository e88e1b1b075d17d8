// SPDX-License-Identifier: GPL-2.0-only
/* Building a memory in the caller. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/hugetlb.h>
#include <linux/magic.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include "mm.h"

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

/* The kernel merges only neighbours with equal flags. No mapping has this one before it gets its advice. */
static void mark_neighbour(u64 at, bool is_marked)
{
	struct vm_area_struct *vma;

	mmap_write_lock(current->mm);
	vma = vma_lookup(current->mm, at - 1);
	if (vma)
		vm_flags_mod(vma, is_marked ? VM_SEQ_READ : 0, is_marked ? 0 : VM_SEQ_READ);
	mmap_write_unlock(current->mm);
}

/* Gives a new mapping the flags that mmap(2) cannot. The tracer of a deputy may have put another one in its place. */
static int adjust(struct file *file, u64 at, u64 len, const struct ssi_how *how)
{
	struct mm_struct *mm = current->mm;
	struct vm_area_struct *vma;
	int r = -EINVAL;

	mmap_write_lock(mm);
	vma = vma_lookup(mm, at);
	if (!vma || vma->vm_start != at || vma->vm_end != at + len || vma->anon_vma || vma->vm_flags & (VM_SPECIAL | VM_HUGETLB))
		goto unlock;
	if (how->view) {
		if (!file || vma->vm_flags & (VM_WRITE | VM_SHARED) || !vma->vm_file || vma->vm_file->f_mapping != file->f_mapping)
			goto unlock;
		vm_flags_mod(vma, VM_MAYSHARE, VM_MAYWRITE);
	}
	if (how->accounted && (vma->vm_flags & (VM_WRITE | VM_SHARED)) == VM_WRITE) {
		vm_flags_clear(vma, VM_WRITE);
		WRITE_ONCE(vma->vm_page_prot, vm_get_page_prot(vma->vm_flags));
		if (!(vma->vm_flags & VM_STACK)) {
			mm->data_vm -= vma_pages(vma);
			mm->exec_vm += vma->vm_flags & VM_EXEC ? vma_pages(vma) : 0;
		}
	}
	if (how->locked && !(vma->vm_flags & (VM_LOCKED | VM_DROPPABLE)) && !vma_is_dax(vma)) {
		vm_flags_set(vma, VM_LOCKED | (how->on_fault ? VM_LOCKONFAULT : 0));
		mm->locked_vm += vma_pages(vma);
	}
	if (how->never_exec)
		vm_flags_clear(vma, VM_MAYEXEC);
	r = 0;
unlock:
	mmap_write_unlock(mm);
	return r;
}

/* Maps anonymous memory if `file` is NULL. Returns the address or an errno. */
long ssi_map(struct file *file, u64 at, u64 len, const struct ssi_how *how, u64 offset)
{
	const bool is_adjusted = how->view || how->accounted || how->locked || how->never_exec;
	const u32 prot = how->prot & (PROT_READ | PROT_WRITE | PROT_EXEC);
	unsigned long flags = MAP_FIXED_NOREPLACE;
	long r;

	flags |= how->droppable ? MAP_DROPPABLE : how->shared ? MAP_SHARED : MAP_PRIVATE;
	if (!file)
		flags |= MAP_ANONYMOUS;
	if (how->growsdown)
		flags |= MAP_GROWSDOWN;
	if (how->noreserve)
		flags |= MAP_NORESERVE;
	if (how->apart || is_adjusted)
		mark_neighbour(at, true);
	/* Only writable memory begins to count. RLIMIT_DATA or a security module may forbid that. */
	r = how->accounted && !how->shared ? vm_mmap(file, at, len, prot | PROT_WRITE, flags, offset) : -EACCES;
	if (r < 0)
		r = vm_mmap(file, at, len, prot, flags, offset);
	if (how->apart || is_adjusted)
		mark_neighbour(at, false);
	return r == at && is_adjusted ? adjust(file, at, len, how) ?: r : r;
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

/* 1 for the vdso, 2 for one of its data areas, 3 for another mapping made by the kernel, 0 for an ordinary one. */
u32 ssi_special_of(struct vm_area_struct *vma)
{
	const char *name;

	if (vma->vm_file || !vma->vm_ops || !vma->vm_ops->name)
		return 0;
	name = vma->vm_ops->name(vma);
	if (!name)
		return 0;
	if (!strcmp(name, "[vdso]"))
		return 1;
	if (!strncmp(name, "[vvar", 5))
		return 2;
	return 3;
}
