/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * What ssi.ko, which knows the processes of all nodes, offers to ssi_proc.ko, which has the mounts. ssi_proc.ko may
 * stay loaded while ssi.ko is replaced. Meanwhile the mounts show only this node.
 */
#ifndef SSI_PROC_VIEW_H
#define SSI_PROC_VIEW_H

#include <linux/types.h>

struct file;
struct seq_file;
struct super_block;

/* The owner of a process. */
struct ssi_view_owner {
	u32 uid[4], gid[4];	/* real, effective, saved, file system */
	u32 dumpable;		/* 1: its user may trace it */
	u32 kthread;
	u64 capabilities;	/* permitted ones */
	u32 hidepid, hidepid_gid;	/* mount options of /proc on the node that runs it, as in struct proc_fs_info */
};

/* How /proc shows the process with a certain PID on this node. */
enum ssi_view_place {
	SSI_VIEW_HERE,		/* as the kernel shows it */
	SSI_VIEW_GUEST,		/* the same, but with its relations at home */
	SSI_VIEW_ELSEWHERE,	/* with the data of other nodes */
	SSI_VIEW_NOWHERE,	/* no process has this PID */
	SSI_VIEW_DEPUTY,	/* as the kernel shows its deputy, until its host has sent its records */
};

/* Files of a process that runs on another node, and can be read here. */
enum ssi_view_file {
	SSI_VIEW_STAT, SSI_VIEW_STATUS, SSI_VIEW_STATM, SSI_VIEW_CMDLINE, SSI_VIEW_COMM, SSI_VIEW_CGROUP,
	SSI_VIEW_IO, SSI_VIEW_WCHAN, SSI_VIEW_OOM_SCORE_ADJ, SSI_VIEW_EXE, SSI_VIEW_CWD, SSI_VIEW_LIMITS, SSI_VIEW_FILES
};

/* In place of a file: show() gives the status that procfs has printed the relations at the guest's home. */
#define SSI_VIEW_RELATE 100

#define SSI_VIEW_THREADS 1	/* threads of processes */
#define SSI_VIEW_KTHREADS 2	/* kernel threads */
#define SSI_VIEW_MACHINE 4	/* files about the machine */

/* Files about the machine; see File in src/procfs/sums.rs. */
#define SSI_VIEW_MACHINE_FILES 5
static const char *const ssi_view_machine_names[SSI_VIEW_MACHINE_FILES] = {
	"meminfo", "stat", "loadavg", "uptime", "vmstat"
};

struct ssi_view {
	/*
	 * Gets new records of other nodes if the present ones are old, with the kinds in `wanted`. Sleeps, for a
	 * limited time.
	 */
	void (*refresh)(u32 wanted);
	/* These do not sleep. */
	int (*place)(u32 pid);
	u32 (*next)(u32 from);			/* first process elsewhere with at least this PID, 0: none */
	u32 (*next_thread)(u32 pid, u32 from);	/* the same for the threads of a process */
	int (*owner)(u32 pid, u32 tid, struct ssi_view_owner *o);
	/* Prints a file. May sleep. */
	int (*show)(struct seq_file *m, u32 pid, u32 tid, u32 file);
	int (*show_machine)(struct seq_file *m, u32 file);
};

/* Another name for each layout of the structs above. Earlier versions of ssi_proc.ko have ssi_proc_attach(). */
int ssi_proc_attach_v2(const struct ssi_view *view);
int ssi_proc_attach(const struct ssi_view *view);
void ssi_proc_detach(void);
/* The process on another node whose directory in one of our mounts `file` is, or 0. Does not sleep. */
u32 ssi_proc_pid_of(const struct file *file);
/* Whether this is one of our mounts, and processes that have it on /proc may move. */
bool ssi_proc_is_view(const struct super_block *sb);

#endif
