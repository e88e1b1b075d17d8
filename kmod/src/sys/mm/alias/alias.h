/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_ALIAS_H
#define SSI_ALIAS_H

#include <linux/fsnotify_backend.h>
#include <linux/ipc_namespace.h>
#include <linux/mm.h>
#include <uapi/linux/shm.h>
#include "sys/ipc/sysv.h"

struct shmid_kernel *ssi_sysv_lock(int id, const struct inode *inode);
void ssi_sysv_unlock(struct shmid_kernel *m);
void ssi_sysv_remove(int id, const struct inode *inode, const struct file_operations *attached_fops);

/* A segment must hear of the first write to a page. */
static inline void ssi_vma_report_writes(struct vm_area_struct *vma)
{
	WRITE_ONCE(vma->vm_page_prot, vm_get_page_prot(vma->vm_flags & ~VM_SHARED));
}

#endif
