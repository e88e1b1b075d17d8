// SPDX-License-Identifier: GPL-2.0-only
/* Credentials, and who may trace a process. */
#include <linux/cred.h>
#include <linux/sched/exec_state.h>
#include <linux/seccomp.h>
#include <linux/user_namespace.h>
#include "task.h"

void ssi_creds_get(struct ssi_creds *c, u32 *groups, u32 max)
{
	const struct cred *cred = current_cred();
	u32 i;

	memset(c, 0, sizeof(*c));
	c->uid = from_kuid(&init_user_ns, cred->uid);
	c->euid = from_kuid(&init_user_ns, cred->euid);
	c->suid = from_kuid(&init_user_ns, cred->suid);
	c->fsuid = from_kuid(&init_user_ns, cred->fsuid);
	c->gid = from_kgid(&init_user_ns, cred->gid);
	c->egid = from_kgid(&init_user_ns, cred->egid);
	c->sgid = from_kgid(&init_user_ns, cred->sgid);
	c->fsgid = from_kgid(&init_user_ns, cred->fsgid);
	c->cap_inheritable = cred->cap_inheritable.val;
	c->cap_permitted = cred->cap_permitted.val;
	/* Those in a user namespace of its own mean nothing elsewhere. */
	c->cap_effective = cred->user_ns == &init_user_ns ? cred->cap_effective.val : 0;
	c->cap_bset = cred->cap_bset.val;
	c->cap_ambient = cred->cap_ambient.val;
	c->securebits = cred->securebits;
	c->no_new_privs = task_no_new_privs(current);
	c->ngroups = cred->group_info->ngroups;
	for (i = 0; i < c->ngroups && i < max; i++)
		groups[i] = from_kgid(&init_user_ns, cred->group_info->gid[i]);
}

/* The caller's list of supplementary groups, with a reference to it. Each setgroups(2) makes another list. */
struct group_info *ssi_groups_get(void)
{
	return get_group_info(current_cred()->group_info);
}

void ssi_groups_put(struct group_info *g)
{
	put_group_info(g);
}

/*
 * From now on, until ssi_creds_act_as_self(), `c` and `groups` decide what the caller may do in the kernel. Other tasks
 * still see its own credentials. The caller must not return to user mode meanwhile. Returns NULL if there is no memory
 * or no such user.
 */
const struct cred *ssi_creds_act_as(const struct ssi_creds *c, const u32 *groups)
{
	struct group_info *g = groups_alloc(c->ngroups);
	struct cred *new;
	u32 i;

	if (!g)
		return NULL;
	for (i = 0; i < c->ngroups; i++)
		g->gid[i] = make_kgid(&init_user_ns, groups[i]);
	groups_sort(g);
	new = prepare_creds();
	if (!new) {
		put_group_info(g);
		return NULL;
	}
	set_groups(new, g);
	put_group_info(g);
	new->uid = make_kuid(&init_user_ns, c->uid);
	new->euid = make_kuid(&init_user_ns, c->euid);
	new->suid = make_kuid(&init_user_ns, c->suid);
	new->fsuid = make_kuid(&init_user_ns, c->fsuid);
	new->gid = make_kgid(&init_user_ns, c->gid);
	new->egid = make_kgid(&init_user_ns, c->egid);
	new->sgid = make_kgid(&init_user_ns, c->sgid);
	new->fsgid = make_kgid(&init_user_ns, c->fsgid);
	if (!uid_valid(new->uid) || !uid_valid(new->euid) || !uid_valid(new->fsuid) ||
	    !gid_valid(new->gid) || !gid_valid(new->egid) || !gid_valid(new->fsgid)) {
		abort_creds(new);
		return NULL;
	}
	new->cap_inheritable.val = c->cap_inheritable & CAP_VALID_MASK;
	new->cap_permitted.val = c->cap_permitted & CAP_VALID_MASK;
	new->cap_effective.val = c->cap_effective & CAP_VALID_MASK;
	new->cap_bset.val = c->cap_bset & CAP_VALID_MASK;
	new->cap_ambient.val = c->cap_ambient & CAP_VALID_MASK;
	new->securebits = c->securebits;
	return override_creds(new);
}

/*
 * Gives the caller its own credentials back, and releases those with which it has acted. `own` is what ssi_creds_act_as()
 * or override_creds() has returned in this task.
 */
void ssi_creds_act_as_self(const struct cred *own)
{
	put_cred(revert_creds(own));
}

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
u32 ssi_dumpable_get(void)
{
	return READ_ONCE(rcu_dereference_protected(current->exec_state, true)->dumpable);
}

void ssi_dumpable_set(u32 value)
{
	WRITE_ONCE(rcu_dereference_protected(current->exec_state, true)->dumpable, min(value, 2u));
}

void ssi_seccomp_off(void)
{
	clear_task_syscall_work(current, SECCOMP);
}
