/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/fs/attributes.rs calls. */
#ifndef SSI_ATTRIBUTES_H
#define SSI_ATTRIBUTES_H

#include <linux/fs.h>
#include "generated/shared.h"

/* attributes.c */
void ssi_inode_set_times(struct file *f, const struct ssi_attr *a);
int ssi_inode_set_flags(struct file *f, u32 flags);
int ssi_own_option(struct file *f, int level, int name, u64 *value, int bytes, u64 scratch);
int ssi_own_set_option(struct file *f, int level, int name, u64 value, int bytes);
u32 ssi_socket_charge(struct file *f, u32 minimum);
bool ssi_pipe_buffer(struct file *f, u32 index, u32 *offset, u32 *bytes, u32 *flags);
int ssi_pipe_trim(struct file *f, u32 offset, u32 bytes, u32 flags);
struct file *ssi_file_in_tmpfs(struct file *directory, const char *path, u64 bytes);

/* terminal_lines.c */
bool ssi_terminal_lines(struct file *f, struct ssi_terminal_lines *l, bool sets);

#endif
