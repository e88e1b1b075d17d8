// SPDX-License-Identifier: GPL-2.0-only
/* Park areas of puppets: a code page that ends in `syscall`, the park page, the slots. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/highmem.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include <linux/module.h>
#include <linux/sched/signal.h>
#include "mm.h"

static struct page *code_page;

static vm_fault_t area_fault(struct vm_fault *vmf)
{
	const unsigned int mine = FAULT_FLAG_USER | FAULT_FLAG_INSTRUCTION | FAULT_FLAG_ALLOW_RETRY;
	struct page *page;

	if (vmf->pgoff == 1) {
		if ((vmf->flags & mine) != mine || current->mm != vmf->vma->vm_mm)
			return VM_FAULT_SIGBUS;
		release_fault_lock(vmf);
		/* Nothing below may use vmf->vma, because the callee may have unmapped it. */
		switch (ssi_rs_park()) {
		case SSI_PARKED_RETRY:
			return VM_FAULT_RETRY;
		case SSI_PARKED_RUN:
			return VM_FAULT_NOPAGE | VM_FAULT_COMPLETED;
		}
		force_sig(SIGKILL);
		return VM_FAULT_RETRY;
	}
	if (vmf->pgoff == 0) {
		page = code_page;
		get_page(page);
	} else {
		page = alloc_page(GFP_HIGHUSER | __GFP_ZERO);
		if (!page)
			return VM_FAULT_OOM;
	}
	return ssi_fault_with(vmf, page);
}

const struct vm_operations_struct ssi_area_vm_ops = {
	.fault = area_fault,
};

static int area_mmap(struct file *file, struct vm_area_struct *vma)
{
	vma->vm_ops = &ssi_area_vm_ops;
	vm_flags_set(vma, VM_DONTCOPY | VM_DONTDUMP | VM_DONTEXPAND | VM_MIXEDMAP);
	return 0;
}

static const struct file_operations area_fops = {
	.owner = THIS_MODULE,
	.mmap = area_mmap,
};

static struct file *area_file(void)
{
	struct inode *inode = ssi_pseudo_inode(S_IFREG | 0600);

	return inode ? ssi_pseudo_file(inode, "[ssi]", O_RDWR, &area_fops) : ERR_PTR(-ENOMEM);
}

/* Maps a park area with `slots_bytes` bytes of slots into the caller's memory. Returns its base or an errno. */
long ssi_area_map(u64 at, u64 slots_bytes)
{
	struct file *file = area_file();
	unsigned long fixed = at ? MAP_FIXED_NOREPLACE : 0;
	unsigned long base, r;
	u32 locks;

	if (IS_ERR(file))
		return PTR_ERR(file);
	/* The area does not count against the limit of locked memory, nor are its pages needed at once. */
	locks = ssi_future_locks_set(0);
	base = vm_mmap(file, at, 2 * PAGE_SIZE + slots_bytes, PROT_READ | PROT_EXEC,
		       MAP_PRIVATE | fixed, 0);
	if (!IS_ERR_VALUE(base)) {
		r = vm_mmap(file, base + 2 * PAGE_SIZE, slots_bytes, PROT_READ | PROT_WRITE,
			    MAP_PRIVATE | MAP_FIXED, 2 * PAGE_SIZE);
		if (IS_ERR_VALUE(r)) {
			vm_munmap(base, 2 * PAGE_SIZE + slots_bytes);
			base = r;
		}
	}
	ssi_future_locks_set(locks);
	fput(file);
	return base;
}

/*
 * Sets whether children of the caller begin with a copy of its park areas. A puppet that another one forks needs one. A
 * program must not inherit them: nobody would unmap them.
 */
void ssi_areas_copied(bool copied)
{
	struct mm_struct *mm = current->mm;
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, 0);

	mmap_write_lock(mm);
	for_each_vma(vmi, vma) {
		if (vma->vm_ops != &ssi_area_vm_ops)
			continue;
		if (copied)
			vm_flags_clear(vma, VM_DONTCOPY);
		else
			vm_flags_set(vma, VM_DONTCOPY);
	}
	mmap_write_unlock(mm);
}

int ssi_area_open(void)
{
	u8 *code;

	code_page = alloc_page(GFP_KERNEL | __GFP_ZERO);
	if (!code_page)
		return -ENOMEM;
	code = page_address(code_page);
	memset(code, 0xcc, PAGE_SIZE);
	code[PAGE_SIZE - 2] = 0x0f;
	code[PAGE_SIZE - 1] = 0x05;
	return 0;
}

void ssi_area_close(void)
{
	put_page(code_page);
}
