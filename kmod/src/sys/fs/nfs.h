/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/fs/nfs.rs calls. */
#ifndef SSI_NFS_H
#define SSI_NFS_H

#include <linux/exportfs.h>
#include <linux/fs.h>

void ssi_write_back(struct inode *inode);
bool ssi_nfs_write_closed(u32 user, unsigned long ended);
bool ssi_nfs_has_delegation(struct inode *inode);
void ssi_nfs_return_delegation(struct inode *inode);
u32 ssi_nfs_handle(struct inode *inode);
bool ssi_nfs_is_version_4(struct inode *inode);
bool ssi_nfs_locks_locally(struct inode *inode, bool is_flock);
bool ssi_nfs4_has_lost_lock(struct file *f);
bool ssi_nfs_has_leases(struct inode *inode);
int ssi_nfs_mount_of(struct task_struct *t, struct file *f, char *to, int max, u32 *dev);
void ssi_nfs_expire(struct inode *inode, unsigned long arrival);

#endif
