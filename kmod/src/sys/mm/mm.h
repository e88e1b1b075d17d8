/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/mm/mod.rs and sys/mm/caller.rs call. */
#ifndef SSI_MM_H
#define SSI_MM_H

#include <linux/fs.h>
#include <linux/mm_types.h>
#include "generated/shared.h"
#include "sys/task/task.h"

/* pseudo.c */
int ssi_pseudo_open(void);
void ssi_pseudo_close(void);
struct inode *ssi_pseudo_inode(umode_t mode);
struct file *ssi_pseudo_file(struct inode *inode, const char *name, int flags,
			     const struct file_operations *fops);

/* area.c */
int ssi_area_open(void);
void ssi_area_close(void);
extern const struct vm_operations_struct ssi_area_vm_ops;
long ssi_area_map(u64 at, u64 slots_bytes);

/* charge.c */
struct ssi_filling;
struct mem_cgroup *ssi_payer_of(struct mm_struct *mm);
struct mem_cgroup *ssi_payer_of_filling(struct ssi_filling *f);
struct mem_cgroup *ssi_payer_swap(struct mem_cgroup *payer);
u64 ssi_payer_limit(struct mem_cgroup *payer);
struct page *ssi_page_charged(void);

/* device.c */
int ssi_mm_init(void);
void ssi_mm_exit(void);

/* mappings.c */
int ssi_vmas(struct mm_struct *mm, struct ssi_vma *v, int max, char *paths, u32 paths_len);
int ssi_exe_path(struct mm_struct *mm, char *buf, int len, u32 *major, u32 *minor, u64 *ino);
struct file *ssi_mapped_file(struct mm_struct *mm, u64 addr);
bool ssi_fd_is_smaps(u32 fd);

/* policy.c */
bool ssi_policy_of_thread(struct task_struct *t, struct ssi_policy *p);
bool ssi_policy_from(struct mm_struct *mm, u64 at, struct ssi_policy *p);

/* page.c */
pmd_t *ssi_pmd_at(struct mm_struct *mm, unsigned long addr, bool *hole, unsigned long *bytes);
int ssi_page_read(struct mm_struct *mm, u64 addr, void *to, int file_is_known, int nowait);
struct page *ssi_page_new(struct page *old, const void *from);
void ssi_page_get(struct page *page);
void ssi_page_put(struct page *page);
int ssi_page_is_zero(const void *p);
int ssi_mm_unstable(struct mm_struct *mm);

/* mm.c */
u32 ssi_special_of(struct vm_area_struct *vma);
long ssi_map(struct file *file, u64 at, u64 len, const struct ssi_how *how, u64 offset);
u32 ssi_future_locks(const struct mm_struct *mm);
u32 ssi_future_locks_set(u32 flags);
u32 ssi_uses(struct file *f);
void ssi_areas_copied(bool copied);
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

/* What a page contains: Found in sys/mm/mod.rs. */
enum found { FOUND_ZERO, FOUND_DATA, FOUND_FILE, FOUND_ABSENT, FOUND_REST, FOUND_LOST };

/* Implemented in sys/entry/memory.rs. */
enum found ssi_rs_backing_lookup(void *backing, u64 addr, int writes, struct page **page);
void ssi_rs_backing_fetch(void *backing, u64 addr, u64 end, int writes, int interruptible);
void ssi_rs_backing_fetch_all(void *backing);
void ssi_rs_backing_forget(void *backing, u64 start, u64 end);
void ssi_rs_backing_free(void *backing);

/* hook.c */
vm_fault_t ssi_map_alone(struct vm_fault *vmf, struct page *page);
bool ssi_has_plenty(struct mem_cgroup *group);
vm_fault_t ssi_fault_with(struct vm_fault *vmf, struct page *page);
int ssi_hook(u64 start, u64 end, void *backing, const void *owner);
int ssi_unhook(struct mm_struct *mm, const void *owner);
int ssi_install(struct mm_struct *mm, u64 addr, int count, const void *owner);
int ssi_give(struct mm_struct *mm, u64 addr, const void *data, int count, const void *owner);

/* Implemented in sys/entry/memory.rs. Returns a `Parked` of sys/mm/mod.rs. */
int ssi_rs_park(void);

/* Implemented in sys/entry/memory.rs. */
long ssi_rs_become(u64 token);
size_t ssi_rs_describe(char *to, size_t size);

#endif
