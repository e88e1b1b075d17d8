/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_PIDS_H
#define SSI_PIDS_H

#include <linux/types.h>

struct task_struct;

int ssi_pids_probe(unsigned int most);
void ssi_pids_unprobe(void);
int ssi_pids_choice(struct task_struct *t);
void ssi_pids_choice_set(u32 nr);
void ssi_pids_choice_for(struct task_struct *t);
void ssi_pids_choice_end(void);
unsigned int ssi_pids_cursor(void);
void ssi_pids_cursor_set(unsigned int at);
int ssi_pids_max(void);
unsigned int ssi_task_number(struct task_struct *t);
void ssi_pids_renumber(u32 nr, u32 first, u32 end);
unsigned int ssi_pids_next(unsigned int nr, char *comm);

/* Implemented in sys/entry/mod.rs. */
void ssi_rs_alloc_pid(unsigned long task, int chosen);

#endif
