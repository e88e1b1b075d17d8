// SPDX-License-Identifier: GPL-2.0-only
/* What the mounts stand on: the connection to ssi.ko, which knows all processes, and who may see which of them. */
#include <linux/cred.h>
#include <linux/module.h>
#include <linux/proc_fs.h>
#include <linux/sched/signal.h>
#include <linux/srcu.h>
#include <linux/threads.h>
#include "proc.h"

/* ---- The connection to ssi.ko, while that is loaded. ---- */

static const struct ssi_view __rcu *view;
DEFINE_STATIC_SRCU(view_calls);

const struct ssi_view *view_get(int *held)
{
	*held = srcu_read_lock(&view_calls);
	return srcu_dereference(view, &view_calls);
}

void view_put(int held)
{
	srcu_read_unlock(&view_calls, held);
}

int ssi_proc_attach_v2(const struct ssi_view *v)
{
	return cmpxchg((const struct ssi_view **)&view, NULL, v) ? -EBUSY : 0;
}
EXPORT_SYMBOL_GPL(ssi_proc_attach_v2);

/* When this returns, no task is in a function of the view any more. */
void ssi_proc_detach(void)
{
	rcu_assign_pointer(view, NULL);
	synchronize_srcu(&view_calls);
}
EXPORT_SYMBOL_GPL(ssi_proc_detach);

int place_of(u32 pid)
{
	int held, place;
	const struct ssi_view *v = view_get(&held);

	place = v ? v->place(pid) : SSI_VIEW_HERE;
	view_put(held);
	return place;
}

u32 next_elsewhere(u32 from)
{
	int held;
	const struct ssi_view *v = view_get(&held);
	u32 pid = v ? v->next(from) : 0;

	view_put(held);
	return pid ?: U32_MAX;
}

void refresh(u32 wanted)
{
	int held;
	const struct ssi_view *v = view_get(&held);

	if (v)
		v->refresh(wanted);
	view_put(held);
}

/* ---- Names and permissions. ---- */

u32 number_of(const struct qstr *name)
{
	u32 n = 0, i;

	if (!name->len || name->len > 9 || name->name[0] == '0')
		return 0;
	for (i = 0; i < name->len; i++) {
		if (name->name[i] < '0' || name->name[i] > '9')
			return 0;
		n = n * 10 + name->name[i] - '0';
	}
	return n < PID_MAX_LIMIT ? n : 0;
}

bool may_look(const struct ssi_view_owner *o, struct user_namespace *ns)
{
	u32 uid = from_kuid(&init_user_ns, current_fsuid()), gid = from_kgid(&init_user_ns, current_fsgid());
	int i;

	if (ns_capable(ns, CAP_SYS_PTRACE))
		return true;
	for (i = 0; i < 3; i++)
		if (o->uid[i] != uid || o->gid[i] != gid)
			return false;
	return o->dumpable && !o->kthread && current_user_ns() == ns &&
	       !(o->capabilities & ~current_cred()->cap_effective.val);
}

/* Whether a mount of procfs with these options shows the processes of other users to the caller. */
static bool is_shown(int hidepid, kgid_t gid, int least)
{
	return hidepid != HIDEPID_NOT_PTRACEABLE && (hidepid < least || in_group_p(gid));
}

bool may_see(struct super_block *sb, const struct ssi_view_owner *o, int least)
{
	const struct proc_fs_info *info = proc_sb_info(sb);

	return (is_shown(info->hide_pid, info->pid_gid, least) &&
		is_shown(o->hidepid, make_kgid(&init_user_ns, o->hidepid_gid), least)) || may_look(o, &init_user_ns);
}

bool may_see_here(struct super_block *sb, struct task_struct *t)
{
	const struct proc_fs_info *info = proc_sb_info(sb);
	const struct cred *cred = __task_cred(t);
	struct ssi_view_owner o = {
		.uid = { from_kuid(&init_user_ns, cred->uid), from_kuid(&init_user_ns, cred->euid),
			 from_kuid(&init_user_ns, cred->suid) },
		.gid = { from_kgid(&init_user_ns, cred->gid), from_kgid(&init_user_ns, cred->egid),
			 from_kgid(&init_user_ns, cred->sgid) },
		.dumpable = ssi_dumpable_of(t) == 1,
		.kthread = !!(t->flags & PF_KTHREAD),
		.capabilities = cred->cap_permitted.val,
	};

	return is_shown(info->hide_pid, info->pid_gid, HIDEPID_INVISIBLE) || same_thread_group(t, current) ||
	       may_look(&o, cred->user_ns);
}
