/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * A file in memory whose pages are still on another node. It is an ordinary file of a tmpfs, in which these pages are holes. So
 * nobody may look at it by himself: the mappings with which the processes have arrived ask for each page (filling_pages.c), and
 * everything else waits for all pages (filling_gate.c).
 */
#ifndef SSI_FILLING_H
#define SSI_FILLING_H

#include <linux/fs.h>
#include <linux/mm_types.h>
#include <linux/refcount.h>
#include <linux/rwsem.h>
#include <linux/wait.h>

enum ssi_filling_state { SSI_ARRIVING, SSI_WHOLE, SSI_LOST };

struct ssi_filling {
	refcount_t refs;	/* of its owner, of each mapping, and of each task that waits */
	struct list_head all;
	void *backing;		/* provides the pages, by their offsets */
	u64 bytes;		/* its size, rounded up to pages */
	bool is_segment;
	struct mem_cgroup *payer;
	atomic_long_t reserved;	/* blocks of its file system that are kept for the missing pages */
	u64 promised;		/* their number at the start */
	atomic_t state;		/* changes once */
	wait_queue_head_t changed;
	const struct vm_operations_struct *vm_ops;	/* those that its mappings have otherwise */

	/* Guards the rest. It is locked for writing only to give the files up. */
	struct rw_semaphore lock;
	struct inode *inode;	/* NULL afterwards */
	int count;
	struct file *files[];	/* all its open files, referenced */
};

/* filling_gate.c */
bool ssi_filling_can(struct file *f, u64 *pages);
struct ssi_filling *ssi_filling_new(struct file *const *files, int count, u64 pages, struct mm_struct *payer, void *backing);
int ssi_filling_guard(struct ssi_filling *f);
void ssi_filling_complete(struct ssi_filling *f);
void ssi_filling_lose(struct ssi_filling *f, bool kill);
bool ssi_filling_is_used(struct ssi_filling *f);
bool ssi_filling_is_open(struct ssi_filling *f, struct task_struct *t);
void ssi_filling_put(struct ssi_filling *f);
void ssi_filling_free(struct ssi_filling *f);

/* filling_pages.c */
int ssi_filling_reserve(struct ssi_filling *f, u64 pages);
void ssi_filling_unreserve(struct ssi_filling *f);
int ssi_filling_hook(struct ssi_filling *f, bool hooked);
void ssi_filling_kill(struct ssi_filling *f);
bool ssi_filling_is_mapped(struct ssi_filling *f, struct task_struct *t, u64 start, u64 end);
int ssi_filling_give(struct ssi_filling *f, u64 offset, const void *data, int count);
int ssi_filling_install(struct ssi_filling *f, u64 offset, int count);
int ssi_file_page_read(struct file *f, u64 offset, void *to, bool nowait);
bool ssi_file_page_next(struct file *f, u64 *offset);

#endif
