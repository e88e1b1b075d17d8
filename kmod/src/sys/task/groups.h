/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/task/groups.rs calls. */
#ifndef SSI_GROUPS_H
#define SSI_GROUPS_H

#include <linux/types.h>

bool ssi_group_exists(u32 nr);
void ssi_group_interrupt(int signal);
bool ssi_group_can_create(u32 nr);
int ssi_group_leave_behind(u32 group, u32 session);

#endif
