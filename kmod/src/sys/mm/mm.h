/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/mm/mod.rs and sys/mm/caller.rs call. */
#ifndef SSI_MM_H
#define SSI_MM_H

#include <linux/fs.h>
#include <linux/mm_types.h>
#include "generated/shared.h"
#include "sys/task/task.h"

/* mappings.c */
int ssi_vmas(struct mm_struct *mm, const struct vm_operations_struct *park_ops, struct ssi_vma *v, int max, char *paths, u32 paths_len);
int ssi_exe_path(struct mm_struct *mm, char *buf, int len, u32 *major, u32 *minor, u64 *ino);
struct file *ssi_mapped_file(struct mm_struct *mm, u64 addr);
bool ssi_fd_is_smaps(u32 fd);

/* page.c */
pmd_t *ssi_pmd_at(struct mm_struct *mm, unsigned long addr, bool *hole, unsigned long *bytes);
int ssi_page_read(struct mm_struct *mm, u64 addr, void *to, int file_is_known, int nowait);
bool ssi_has_free_pages(unsigned long count);
int ssi_page_is_zero(const void *p);
int ssi_mm_unstable(struct mm_struct *mm);

/* mm.c */
u32 ssi_special_of(struct vm_area_struct *vma);
long ssi_map(struct file *file, u64 at, u64 len, const struct ssi_how *how, u64 offset);
u32 ssi_future_locks(const struct mm_struct *mm);
u32 ssi_future_locks_set(u32 flags);
u32 ssi_uses(struct file *f);
struct file *ssi_open(const char *path, int flags);
void ssi_file_put(struct file *f);
int ssi_write_forced(u64 to, const void *from, u32 len);
int ssi_file_mark(struct file *f, struct ssi_file_mark *m);
int ssi_exe_set(struct file *f);
long ssi_unmap(u64 start, u64 len);
int ssi_unmap_all(u64 keep, u64 keep_end);
int ssi_mapping_after(u64 at, u64 *start, u64 *end);
unsigned long ssi_task_size(void);
int ssi_hugetlb_flag(u64 flags);

#endif
