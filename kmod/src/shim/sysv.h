/* SPDX-License-Identifier: GPL-2.0-only */
/* System V shared memory: copies of the beginnings of structs in ipc/shm.c. ipc.c checks that their fields are in this order. */
#ifndef SSI_SYSV_H
#define SSI_SYSV_H

#include <linux/ipc.h>
#include <linux/time64.h>

/* The place of its table in an IPC namespace. */
#define SSI_SYSV_MEMORIES 2

/* In its mode: it ends with its last attachment; it is not swapped. */
#define SHM_DEST 01000
#define SHM_LOCKED 02000

struct shmid_kernel {
	struct kern_ipc_perm shm_perm;
	struct file *shm_file;
	unsigned long shm_nattch, shm_segsz;
	time64_t shm_atim, shm_dtim, shm_ctim;
	struct pid *shm_cprid;
};

/* The private data of each file that shmat(2) makes. */
struct shm_file_data {
	int id;
	struct ipc_namespace *ns;
	struct file *file;
	const struct vm_operations_struct *vm_ops;
};

#endif
