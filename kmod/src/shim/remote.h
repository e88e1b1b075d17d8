/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/probe/remote.rs calls. */
#ifndef SSI_REACH_H
#define SSI_REACH_H

#include <linux/types.h>
#include "generated/shared.h"

struct file;
struct pt_regs;

int ssi_remote_open(void);
void ssi_remote_close(void);
void ssi_remote_get_owner(struct file *f, u32 cmd, u64 arg);
void ssi_caller_get(struct ssi_caller *c);
u32 ssi_leader_of(s32 pid, int session);
u32 ssi_parent_of(u32 pid);
bool ssi_is_with_guests(u32 own);
long ssi_call_result(void);
void ssi_call_result_set(long value);
u64 ssi_call_fifth_argument(void);
void ssi_call_repeat(void);
int ssi_pidfd_make(u32 pid, u32 flags, struct file **file);
bool ssi_pidfd_is_remote(struct file *file, u32 *pid);
void ssi_pidfd_install(int fd, struct file *file);
void ssi_pidfd_drop(int fd, struct file *file);
void ssi_pidfd_ended(u32 first, u32 end);

/*
 * Implemented in sys/entry/mod.rs. `pid` is the process that the call names. Must not sleep. If the kernel must not
 * find that process, returns room for other registers, which stays until the call has returned; otherwise NULL.
 */
struct pt_regs *ssi_rs_call_entered(u32 call, s32 pid, const u64 *args);

#endif
