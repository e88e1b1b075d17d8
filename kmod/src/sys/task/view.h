/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/task/view.rs calls. */
#ifndef SSI_SHIM_VIEW_H
#define SSI_SHIM_VIEW_H

#include <linux/types.h>
#include "generated/shared.h"

struct file;
struct seq_file;
struct ssi_view_owner;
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
int ssi_view_write(struct seq_file *m, const void *text, size_t len);
/* The process on another node whose directory in a mount of ssi_proc.ko `file` is, or 0. */
u32 ssi_view_directory(const struct file *file);
/* Whether a task with this root directory is in a cluster session: its /proc is a mount of ssi_proc.ko. */
struct path;
bool ssi_view_is_session(const struct path *root);
int ssi_machine_read(u32 file, char *buf, int max);
/* The module's own instance of procfs, from which it reads such files. */
int ssi_own_proc_open(void);
void ssi_own_proc_close(void);
u32 ssi_most_files(void);
int ssi_view_open(void);
void ssi_view_close(void);

/* Implemented in sys/entry/view.rs. */
void ssi_rs_view_refresh(u32 wanted);
int ssi_rs_view_place(u32 pid);
u32 ssi_rs_view_next(u32 from);
u32 ssi_rs_view_next_thread(u32 pid, u32 from);
int ssi_rs_view_owner(u32 pid, u32 tid, struct ssi_view_owner *o);
int ssi_rs_view_show_machine(struct seq_file *m, u32 file);
int ssi_rs_view_show(struct seq_file *m, u32 pid, u32 tid, u32 file);

#endif
