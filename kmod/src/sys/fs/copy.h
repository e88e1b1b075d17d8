/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/fs/copy.rs calls. */
#ifndef SSI_COPY_H
#define SSI_COPY_H

#include <linux/hugetlb.h>
#include <linux/magic.h>
#include <linux/posix_acl_xattr.h>
#include <linux/shmem_fs.h>

int ssi_copy_name(struct file *f);
bool ssi_is_copy(struct file *f);
bool ssi_file_is_on_fuse(const struct file *f);
int ssi_file_tail(struct file *f, char *tail, size_t bytes, bool writes);

#endif
