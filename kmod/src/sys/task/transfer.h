/* SPDX-License-Identifier: GPL-2.0-only */
/* The system call from which the caller returns, and transfers between its memory and its files. */
#ifndef SSI_TRANSFER_H
#define SSI_TRANSFER_H

#include <linux/fsnotify.h>
#include <linux/random.h>
#include <linux/sched/xacct.h>
#include <linux/splice.h>
#include <linux/uio.h>

u64 ssi_control_room(struct task_struct *t, u64 *header);
int ssi_terminal_unread(struct file *f);
bool ssi_has_signal(void);
struct pipe_inode_info *ssi_pipe_behind(struct file *f);

#endif
