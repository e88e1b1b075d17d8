/* SPDX-License-Identifier: GPL-2.0-only */
/* What the Rust files of this folder use of the kernel. */
#include <linux/bvec.h>
#include <linux/fs.h>
#include <linux/fileattr.h>
#include <linux/fsnotify.h>
#include <linux/magic.h>
#include <linux/module.h>
#include <linux/seq_file.h>
#include <linux/shmem_fs.h>
#include <linux/splice.h>

static inline void ssi_watch_work_init(struct work_struct *work, work_func_t function)
{
	INIT_WORK(work, function);
}

/* One byte of user memory that no task can read. */
static inline void ssi_iter_unreadable(struct iov_iter *i)
{
	iov_iter_ubuf(i, ITER_SOURCE, (void __user *)TASK_SIZE_MAX, 1);
}
