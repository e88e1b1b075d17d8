/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/task/view.rs calls. */
#ifndef SSI_SHIM_VIEW_H
#define SSI_SHIM_VIEW_H

#include <linux/types.h>
#include "generated/shared.h"

struct task_struct;

struct task_struct *ssi_process_next(u32 from);
void ssi_record_get(struct task_struct *t, int whole, struct ssi_record *r);
int ssi_cmdline_get(struct task_struct *t, char *buf, int max);
int ssi_exe_get(struct task_struct *t, char *buf, int max);
int ssi_cwd_get(struct task_struct *t, char *buf, int max);
int ssi_cgroup_get(struct task_struct *t, char *buf, int max);
u32 ssi_terminal_get(void);
u64 ssi_booted_ns(void);
void ssi_hiding_get(u32 *hidepid, u32 *gid);
int ssi_machine_read(u32 file, char *buf, int max);
/* The module's own instance of procfs, from which it reads such files. */
int ssi_own_proc_open(void);
void ssi_own_proc_close(void);
u32 ssi_most_files(void);

#endif
