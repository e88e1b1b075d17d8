/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/task/groups.rs and sys/probe/pids.rs call. */
#ifndef SSI_GROUPS_H
#define SSI_GROUPS_H

#include <linux/types.h>

bool ssi_group_exists(u32 nr);
void ssi_group_interrupt(int signal);
bool ssi_group_can_create(u32 nr);
int ssi_group_leave_behind(u32 group, u32 session);
void ssi_pids_renumber(u32 nr, u32 first, u32 end);

#endif
