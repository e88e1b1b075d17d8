/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/fs/copy.rs calls. */
#ifndef SSI_COPY_H
#define SSI_COPY_H

#include <linux/fs.h>

void ssi_copy_mark(struct file *f);
int ssi_copy_name(struct file *f);
int ssi_copy_acl_get(struct file *f, void *to, size_t max);
int ssi_copy_acl_set(struct file *f, const void *from, size_t bytes);
bool ssi_is_copy(struct file *f);
u64 ssi_file_cached_size(struct file *f);
bool ssi_file_has_writer(struct file *f);
bool ssi_file_is_on_fuse(const struct file *f);
bool ssi_file_has_peer(struct file *f, const char *path);
int ssi_file_tail(struct file *f, char *tail, size_t bytes, bool writes);
struct file *ssi_program_file(struct mm_struct *mm);

#endif
