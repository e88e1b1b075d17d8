// SPDX-License-Identifier: GPL-2.0-only
/* Credentials, and who may trace a process. */
#include <linux/cred.h>
#include <linux/sched/exec_state.h>
#include <linux/user_namespace.h>
#include "task.h"

/* A copy of the caller's credentials, but without supplementary groups. NULL if there is no memory. */
struct cred *ssi_creds_without_groups(void)
{
	struct group_info *none = groups_alloc(0);
	struct cred *new = none ? prepare_creds() : NULL;

	if (new)
		set_groups(new, none);
	if (none)
		put_group_info(none);
	return new;
}

/*
 * Who may trace the caller's process and read its core dumps: 1 its user, 0 and 2 only root. The kernel's own functions
 * for this are not exported.
 */
u32 ssi_dumpable_of(struct task_struct *t)
{
	guard(rcu)();
	return READ_ONCE(rcu_dereference(t->exec_state)->dumpable);
}

void ssi_dumpable_set(u32 value)
{
	WRITE_ONCE(rcu_dereference_protected(current->exec_state, true)->dumpable, min(value, 2u));
}
