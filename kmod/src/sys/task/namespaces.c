// SPDX-License-Identifier: GPL-2.0-only
/* A user namespace with one ID, and the namespaces that it owns. */
#include <linux/cred.h>
#include <linux/fs.h>
#include <linux/ipc_namespace.h>
#include <linux/msg.h>
#include <linux/nsproxy.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/sem.h>
#include <linux/time_namespace.h>
#include <linux/user_namespace.h>
#include <linux/utsname.h>
#include <uapi/linux/shm.h>
#include <../fs/mount.h>
#include "namespaces.h"

static_assert(sizeof_field(struct ssi_namespaces, limits) == sizeof_field(struct user_namespace, rlimit_max));

/* Whether only root can have made these mounts. */
bool ssi_mounts_are_roots(struct mnt_namespace *ns)
{
	return ns->user_ns == &init_user_ns;
}

static bool maps_only(const struct uid_gid_map *map, u32 id)
{
	return map->nr_extents == 1 && map->extent[0].count == 1 && map->extent[0].lower_first == id;
}

/* Whether a task with these IDs gets such a namespace without privileges, and nothing was set in it but its maps. */
static bool is_plain(const struct cred *c)
{
	const struct user_namespace *ns = c->user_ns;
	const u32 uid = ns->owner.val, gid = ns->group.val;

	for (int i = 0; i < UCOUNT_COUNTS; i++)
		if (READ_ONCE(ns->ucount_max[i]) != INT_MAX)
			return false;
#if IS_ENABLED(CONFIG_BINFMT_MISC)
	if (ns->binfmt_misc)
		return false;
#endif
	return ns->level == 1 && uid && !ns->flags && maps_only(&ns->uid_map, uid) && maps_only(&ns->gid_map, gid) &&
	       !ns->projid_map.nr_extents && !ns->user_keyring_register && c->euid.val == uid && c->egid.val == gid;
}

static bool is_unused(const struct ipc_namespace *ns)
{
	const int sem[] = { SEMMSL, SEMMNS, SEMOPM, SEMMNI };

	return !ns->ids[0].in_use && !ns->ids[1].in_use && !ns->ids[2].in_use && !ns->mq_queues_count &&
	       !memcmp(ns->sem_ctls, sem, sizeof(sem)) && ns->msg_ctlmax == MSGMAX && ns->msg_ctlmnb == MSGMNB &&
	       ns->msg_ctlmni == MSGMNI && ns->shm_ctlmax == SHMMAX && ns->shm_ctlall == SHMALL && ns->shm_ctlmni == SHMMNI &&
	       !ns->shm_rmid_forced && ns->mq_queues_max == DFLT_QUEUESMAX && ns->mq_msg_max == DFLT_MSGMAX &&
	       ns->mq_msgsize_max == DFLT_MSGSIZEMAX && ns->mq_msg_default == DFLT_MSG && ns->mq_msgsize_default == DFLT_MSGSIZE;
}

/*
 * Fills `n`, which is zero. Returns 0, or what it cannot describe: 1 the user namespace, 2 another namespace, 3 the contents of the
 * IPC namespace.
 */
u32 ssi_namespaces_get(struct task_struct *t, struct ssi_namespaces *n)
{
	const struct nsproxy *own, *all = init_task.nsproxy;
	const struct cred *c;

	guard(rcu)();
	guard(task_lock)(t);
	c = __task_cred(t);
	own = t->nsproxy;
	if (!own || c->user_ns == &init_user_ns || own->net_ns != all->net_ns || own->cgroup_ns != all->cgroup_ns ||
	    own->time_ns->user_ns != &init_user_ns || own->time_ns_for_children != own->time_ns)
		return 2;
	if (!is_plain(c))
		return 1;
	n->keys[0] = c->user_ns->ns.inum;
	n->uid = c->user_ns->uid_map.extent[0].first;
	n->gid = c->user_ns->gid_map.extent[0].first;
	n->securebits = c->securebits;
	n->capabilities[0] = c->cap_inheritable.val;
	n->capabilities[1] = c->cap_permitted.val;
	n->capabilities[2] = c->cap_effective.val;
	n->capabilities[3] = c->cap_bset.val;
	n->capabilities[4] = c->cap_ambient.val;
	memcpy(n->limits, c->user_ns->rlimit_max, sizeof(n->limits));
	if (own->uts_ns != all->uts_ns) {
		if (own->uts_ns->user_ns != c->user_ns)
			return 2;
		n->keys[1] = own->uts_ns->ns.inum;
		memcpy(n->host, own->uts_ns->name.nodename, sizeof(n->host));
		memcpy(n->domain, own->uts_ns->name.domainname, sizeof(n->domain));
	}
	if (own->ipc_ns == all->ipc_ns)
		return 0;
	n->keys[2] = own->ipc_ns->ns.inum;
	return own->ipc_ns->user_ns != c->user_ns ? 2 : is_unused(own->ipc_ns) ? 0 : 3;
}

/* How many living processes are in this user namespace, or below it. */
u32 ssi_namespaces_users(u32 key)
{
	struct task_struct *p;
	u32 count = 0;

	guard(rcu)();
	for_each_process(p)
		for (const struct user_namespace *ns = __task_cred(p)->user_ns; ns; ns = ns->parent)
			count += ns->ns.inum == key && atomic_read(&p->signal->live);
	return count;
}

static void map_one(struct uid_gid_map *map, u32 inside, u32 outside)
{
	map->extent[0] = (struct uid_gid_extent){ .first = inside, .lower_first = outside, .count = 1 };
	/* Pairs with the barrier in map_id_up(). */
	smp_wmb();
	map->nr_extents = 1;
}

/*
 * Gives the caller its capabilities in the user namespace that it has entered, and completes that if it is new. Nobody else can reach
 * a new one: the files of a stub in /proc belong to root.
 */
int ssi_namespaces_set(const struct ssi_namespaces *n)
{
	struct user_namespace *ns = current_user_ns();
	struct uts_namespace *uts = current->nsproxy->uts_ns;
	struct cred *c;

	if (ns->level != 1 || !ns->owner.val || n->uid == U32_MAX || n->gid == U32_MAX)
		return -EPERM;
	if (!ns->uid_map.nr_extents) {
		ns->flags &= ~USERNS_SETGROUPS_ALLOWED;
		memcpy(ns->rlimit_max, n->limits, sizeof(n->limits));
		map_one(&ns->uid_map, n->uid, ns->owner.val);
		map_one(&ns->gid_map, n->gid, ns->group.val);
		if (uts->user_ns == ns) {
			memcpy(uts->name.nodename, n->host, sizeof(n->host));
			memcpy(uts->name.domainname, n->domain, sizeof(n->domain));
		}
	}
	c = prepare_creds();
	if (!c)
		return -ENOMEM;
	c->securebits = n->securebits;
	c->cap_inheritable.val = n->capabilities[0] & CAP_VALID_MASK;
	c->cap_permitted.val &= n->capabilities[1];
	c->cap_effective.val = c->cap_permitted.val & n->capabilities[2];
	c->cap_bset.val &= n->capabilities[3];
	c->cap_ambient.val = c->cap_permitted.val & c->cap_inheritable.val & n->capabilities[4];
	return commit_creds(c);
}
