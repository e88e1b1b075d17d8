/* SPDX-License-Identifier: GPL-2.0-only */
/* The file system of segments, whose pages all nodes share. */
#ifndef SSI_SEGMENT_H
#define SSI_SEGMENT_H

#include <linux/fs.h>
#include <linux/mm_types.h>
#include "generated/shared.h"

#define SSI_SEGMENT_MAGIC 0x7373686d
#define SSI_SEGMENT_ID_BITS 56
/* The bits above the ID in the key of a futex. The kernel numbers other inodes from 1 on. */
#define SSI_SEGMENT_FUTEX_MARK 0xf7ULL
/* From this bit on, the mode of a segment has what it keeps of the memory that it has replaced: its seals. */
#define SSI_SEGMENT_ORIGIN_SHIFT 16

/* A futex. The segment is 0 if it lies in other memory. */
struct ssi_futex {
	u64 segment, offset;
};

/* How a page is needed: Need in sys/mm/segment.rs. */
enum {
	SSI_NEED_WRITE = 1 << 0,
	SSI_NEED_BEYOND_END = 1 << 1,
	SSI_NEED_INTERRUPTIBLE = 1 << 2,
	SSI_NEED_AHEAD = 1 << 3,
	SSI_NEED_BRIEFLY = 1 << 4,
	SSI_NEED_NO_HOLES = 1 << 5,
};

/* Implemented in sys/entry/segments.rs. An int is 0 or an errno. `use` stands for an open file. */
int ssi_rs_segment_mount(void);
void ssi_rs_segment_unmount(void);
int ssi_rs_segment_lookup(const struct ssi_segment_name *name, struct ssi_segment_attributes *found);
int ssi_rs_segment_list(const struct ssi_segment_name *after, struct ssi_segment_listed *to, u32 *count);
int ssi_rs_segment_create(const struct ssi_segment_name *name, struct ssi_segment_attributes *attributes);
int ssi_rs_segment_rename(u64 id, const struct ssi_segment_name *from, const struct ssi_segment_name *to,
			  u64 replaced, bool is_directory);
int ssi_rs_segment_change(u64 id, const struct ssi_segment_change *change, u64 *offset);
int ssi_rs_segment_refresh(u64 id);
int ssi_rs_segment_copies(u64 id, u16 *copies);
int ssi_rs_segment_next_unnamed(u64 after, struct ssi_segment_attributes *found);
int ssi_rs_segment_figures(u64 id, void *to, size_t *bytes);
int ssi_rs_segment_ask_all(u64 id, u32 op, u64 *sum);
int ssi_rs_segment_open(u64 id, void **use);
void ssi_rs_segment_close(void *use);
int ssi_rs_segment_try(void *use, u64 page, u32 need);
void ssi_rs_segment_read_ahead(void *use, u64 page, u32 need);
u64 ssi_rs_segment_seek(void *use, u64 page, bool is_hole);
int ssi_rs_segment_wait(void *use, u64 page, u32 need);
int ssi_rs_segment_begin_append(void *use, bool *reserves);
void ssi_rs_segment_end_append(void *use);
int ssi_rs_segment_sync(void *use);
u32 ssi_rs_segment_futex(const struct ssi_futex_order *order, u32 done);
void ssi_rs_segment_wake_others(u64 id, u64 offset);
void ssi_rs_segment_wake_missed(void);

/* segment_mount.c */
extern struct super_block *ssi_segment_sb;
bool ssi_segment_charge(struct inode *inode);
void ssi_segment_uncharge(void);
u64 ssi_segment_limit_bytes(void);

/* segment_names.c */
extern const struct inode_operations ssi_segment_dir_iops;
extern const struct file_operations ssi_segment_dir_fops;
extern const struct dentry_operations ssi_segment_dops;
struct dentry *ssi_segment_dentry(struct dentry *top, const char *path);
int ssi_segment_permission(struct mnt_idmap *idmap, struct inode *inode, int mask);
struct inode *ssi_segment_iget(const struct ssi_segment_attributes *a);
void ssi_segment_update(struct inode *inode, const struct ssi_segment_attributes *a);

/* segment_file.c */
extern const struct inode_operations ssi_segment_file_iops;
extern const struct file_operations ssi_segment_file_fops;
int ssi_segment_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat, u32 wanted, unsigned int flags);
int ssi_segment_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *ia);

/* segment_xattr.c */
extern const struct xattr_handler *const ssi_segment_xattrs[];

/* segment_pages.c */
extern const struct address_space_operations ssi_segment_aops;
extern const struct vm_operations_struct ssi_segment_vm_ops;
vm_fault_t ssi_segment_fault(struct vm_fault *vmf);
vm_fault_t ssi_segment_page_mkwrite(struct vm_fault *vmf);
vm_fault_t ssi_segment_map_pages(struct vm_fault *vmf, pgoff_t first, pgoff_t last);
struct folio *ssi_segment_lock_page(struct inode *inode, void *use, pgoff_t index, u32 need);
void ssi_segment_pages_stop(void);

/* segment_futex.c */
void ssi_segment_futex_init(void);
void ssi_segment_futex_wait(struct ssi_futex word, unsigned long address, u32 value, u32 bitset, int index);

/* segment_futex_calls.c */
int ssi_segment_futex_start(void);
void ssi_segment_futex_stop(void);

/* For sys/mm/segment.rs. */
int ssi_segment_register(void);
void ssi_segment_unregister(void);
struct file *ssi_segment_reopen(u64 id, const char *name, const char *top, int flags);
u64 ssi_segment_of(struct file *f);
int ssi_segment_is_device(u32 major, u32 minor);
u64 ssi_segment_free_pages(void);
u64 ssi_segment_reserved(struct inode *inode);
u64 ssi_segment_room(struct inode *inode);
bool ssi_segment_reserve(struct inode *inode, u64 pages);
void ssi_segment_unreserve(struct inode *inode, u64 left);
u32 ssi_segment_new_copies(void);
u64 ssi_segment_instruction(void);
s64 ssi_segment_now_ns(void);
struct folio *ssi_segment_find_page(struct inode *inode, u64 index);
struct folio *ssi_segment_get_page(struct inode *inode, u64 index);
struct folio *ssi_segment_force_page(struct inode *inode, u64 index);
struct mem_cgroup *ssi_segment_payer_get(void);
bool ssi_segment_payer_has(struct mem_cgroup *payer, u64 pages, bool with_cache);
void ssi_segment_payer_put(struct mem_cgroup *payer);
bool ssi_segment_allocate_for(struct mem_cgroup *payer, struct inode *inode, const u64 *indices, size_t count, u32 spare);
void ssi_segment_put_page(struct folio *folio);
void ssi_segment_offer_page(struct folio *folio);
void *ssi_segment_page_address(struct folio *folio);
int ssi_segment_restrict(struct inode *inode, struct folio *folio, int may_read, int minds_pins);
void ssi_segment_unmap(struct inode *inode);
void ssi_segment_cut(struct inode *inode, u64 first, u64 end);
u32 ssi_segment_futex_order(const struct ssi_futex_order *order);
void ssi_segment_futex_wake(u64 segment, u64 offset, u32 count, u32 bitset);
void ssi_segment_futex_recheck(u64 segment);
u64 ssi_segment_futex_next_robust(u64 segment, u64 from);

/* Those bits of the mode. They are known on all nodes that have the segment open. */
static inline u32 ssi_segment_origin(const struct inode *inode)
{
	return READ_ONCE(inode->i_generation);
}

static inline bool ssi_is_cluster_memory(const struct inode *inode)
{
	return inode->i_sb == READ_ONCE(ssi_segment_sb) && S_ISREG(inode->i_mode);
}

/* The inode of the segment whose pages a file has, or NULL. For attached System V memory, it is not the file's own. */
static inline struct inode *ssi_segment_behind(const struct file *f)
{
	struct inode *inode = f->f_mapping ? f->f_mapping->host : NULL;

	return inode && ssi_is_cluster_memory(inode) ? inode : NULL;
}

#endif
