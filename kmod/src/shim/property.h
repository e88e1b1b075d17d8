/* SPDX-License-Identifier: GPL-2.0-only */
/* The file system, the flags and the extended attributes of a forwarded file. */
#ifndef SSI_PROPERTY_H
#define SSI_PROPERTY_H

#include <linux/fs.h>
#include "generated/shared.h"

/* property.c */
extern const struct xattr_handler *const ssi_proxy_xattrs[];
int ssi_proxy_statfs(struct dentry *dentry, struct kstatfs *s);
int ssi_proxy_flags(struct dentry *dentry, struct file_kattr *a);
ssize_t ssi_proxy_listxattr(struct dentry *dentry, char *to, size_t room);
ssize_t ssi_file_property(struct file *f, u32 which, const char *name, void *to, size_t room);
int ssi_file_set_xattr(struct file *f, const char *name, const void *value, size_t n, int flags);

/* pipe.c */
ssize_t ssi_pipe_content(struct file *f, char *to, size_t room, bool takes);
ssize_t ssi_pipe_room(struct file *f);
bool ssi_file_splices(struct file *f, bool is_output);

/* proxy.c */
void *ssi_inode_proxy(struct inode *inode);
int ssi_inode_refresh(struct inode *inode, void *proxy, struct ssi_attr *now);

/* Implemented in sys/entry/files.rs. */
ssize_t ssi_rs_file_property(void *proxy, u32 which, const char *name, size_t name_bytes, void *value, size_t n, u32 flags);

#endif
