/* SPDX-License-Identifier: GPL-2.0-only */
/* The system call from which the caller returns, and transfers between its memory and its files. */
#ifndef SSI_TRANSFER_H
#define SSI_TRANSFER_H

#include <linux/types.h>
#include "generated/shared.h"

struct file;
struct task_struct;

bool ssi_returning_get(struct ssi_returning *r);
void ssi_returning_set(u64 number, u64 result);
u64 ssi_control_room(struct task_struct *t, u64 *header);
int ssi_terminal_unread(struct file *f);
void ssi_interrupt_clear(void);
bool ssi_has_signal(void);
void ssi_descriptor_get(u32 fd, struct ssi_descriptor *d);
void ssi_socket_interrupt_clear(u32 fd);
ssize_t ssi_buffers_bytes(const struct ssi_buffers *b);
ssize_t ssi_transfer(u32 fd, bool is_write, const struct ssi_buffers *b, u64 skip, u64 end, u32 flags);
ssize_t ssi_transfer_message(u32 fd, bool is_write, u64 at, u32 flags);
ssize_t ssi_transfer_files(u32 from, u64 from_at, u32 to, u64 to_at, u64 bytes, bool is_copy);
ssize_t ssi_transfer_pipe(u32 from, u32 to, u64 to_at, u64 bytes, u32 flags);
ssize_t ssi_transfer_random(u64 at, u64 bytes);

#endif
