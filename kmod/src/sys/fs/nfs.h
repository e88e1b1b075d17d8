/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/fs/nfs.rs calls. */
#ifndef SSI_NFS_H
#define SSI_NFS_H

#include <linux/fs.h>

void ssi_file_write_back(struct file *f);
bool ssi_file_has_write_error(struct file *f);
bool ssi_nfs_is_loaded(void);
bool ssi_nfs_write_closed(u32 user);
unsigned long ssi_nfs_now(void);
bool ssi_nfs_has_unsent_time(struct file *f);
void ssi_nfs_return_delegation(struct file *f);
void ssi_nfs_append_through(struct file *f);
int ssi_nfs_mount_of(struct task_struct *t, struct file *f, char *to, int max, u32 *dev);
int ssi_nfs_probe(void);
void ssi_nfs_unprobe(void);

/* Implemented in sys/fs/nfs.rs. */
unsigned long ssi_rs_nfs_arrival(u32 user, u32 owner, u32 mode);
u32 ssi_rs_shown_device(u32 pid, u32 dev);

#endif
