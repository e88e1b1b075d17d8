/* SPDX-License-Identifier: GPL-2.0-only */
/* The fields of PID namespaces. */
#include <linux/idr.h>
#include <linux/pid_namespace.h>

static inline struct idr *ssi_pids(void)
{
	return &init_pid_ns.idr;
}

static inline u32 ssi_pids_in_use(void)
{
	return READ_ONCE(init_pid_ns.pid_allocated) & ~PIDNS_ADDING;
}

static inline size_t ssi_pids_level(const struct pid_namespace *ns)
{
	return ns->level;
}
