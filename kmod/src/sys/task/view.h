/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/task/view.rs calls. */
#ifndef SSI_SHIM_VIEW_H
#define SSI_SHIM_VIEW_H

#include <linux/types.h>
#include "../../../proc/view.h"
#include "generated/shared.h"

struct task_struct;

void ssi_record_get(struct task_struct *t, int whole, struct ssi_record *r);
int ssi_exe_get(struct task_struct *t, char *buf, int max);
int ssi_cwd_get(struct task_struct *t, char *buf, int max);
int ssi_cgroup_get(struct task_struct *t, char *buf, int max);
u32 ssi_terminal_get(void);
void ssi_hiding_get(u32 *hidepid, u32 *gid);

static inline const char *ssi_machine_file_name(u32 file)
{
	return file < SSI_VIEW_MACHINE_FILES ? ssi_view_machine_names[file] : "";
}

#endif
