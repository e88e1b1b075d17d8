/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/task/pid_namespace.rs calls. */
#ifndef SSI_PID_NAMESPACE_H
#define SSI_PID_NAMESPACE_H

#include <linux/types.h>

int ssi_pid_namespace_open(void);
int ssi_pid_namespace_show_in(u32 fd);

#endif
