/* SPDX-License-Identifier: GPL-2.0-only */
/* The fields of PID namespaces. */
#include <linux/idr.h>
#include <linux/pid_namespace.h>
#include <linux/slab.h>

static inline struct idr *ssi_pids(void)
{
	return &init_pid_ns.idr;
}

static inline u32 ssi_pids_in_use(void)
{
	return READ_ONCE(init_pid_ns.pid_allocated) & ~PIDNS_ADDING;
}

static inline int ssi_pids_max(void)
{
	return READ_ONCE(init_pid_ns.pid_max);
}

static inline size_t ssi_pids_level(const struct pid_namespace *ns)
{
	return ns->level;
}

/* A namespace without PIDs, with only the fields that alloc_pid() uses; or NULL. */
static inline void *ssi_pids_none(void)
{
	struct pid_namespace *ns = kzalloc(sizeof(*ns), GFP_KERNEL);

	if (!ns)
		return NULL;
	idr_init(&ns->idr);
	ns->pid_cachep = init_pid_ns.pid_cachep;
	ns->pid_max = 1;
	/* Its references are counted, but never reach zero. */
	refcount_set(&ns->ns.__ns_ref, 1);
	ns->ns.ns_id = U64_MAX;
	return ns;
}
