/* SPDX-License-Identifier: GPL-2.0-only */
/* A user namespace with one ID, and the namespaces that it owns. */
#include <linux/sched.h>
#include "generated/shared.h"

struct mnt_namespace;

bool ssi_mounts_are_roots(struct mnt_namespace *ns);
u32 ssi_namespaces_get(struct task_struct *t, struct ssi_namespaces *n);
u32 ssi_namespaces_users(u32 key);
int ssi_namespaces_set(const struct ssi_namespaces *n);
