// SPDX-License-Identifier: GPL-2.0-only
/* The fields and counters of a memory that is being built. */
#include <linux/file.h>
#include <linux/fs.h>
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

/* Unlike mprotect(2), this leaves an empty private mapping accounted. */
void ssi_vma_make_readonly(struct vm_area_struct *vma)
{
	vm_flags_clear(vma, VM_WRITE);
	WRITE_ONCE(vma->vm_page_prot, vm_get_page_prot(vma->vm_flags));
	if (!(vma->vm_flags & VM_STACK)) {
		vma->vm_mm->data_vm -= vma_pages(vma);
		vma->vm_mm->exec_vm += vma->vm_flags & VM_EXEC ? vma_pages(vma) : 0;
	}
}

void ssi_vma_mlock(struct vm_area_struct *vma, u64 flags)
{
	vm_flags_set(vma, flags);
	vma->vm_mm->locked_vm += vma_pages(vma);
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

unsigned long ssi_task_size(void)
{
	return TASK_SIZE_MAX;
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
