// SPDX-License-Identifier: GPL-2.0-only
/*
 * System calls about an alias. The kernel carries them out as ever, and checks the caller's rights. What concerns the segment or
 * the other nodes follows before the call returns, when the caller holds no lock any more.
 */
#include <linux/file.h>
#include <linux/fprobe.h>
#include <linux/ipc_namespace.h>
#include <linux/mm.h>
#include <linux/module.h>
#include <linux/nsproxy.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <linux/uaccess.h>
#include <linux/unistd.h>
#include <uapi/linux/shm.h>
#include "alias.h"

/* What is left of a call. */
struct rest {
	struct callback_head work;
	void (*f)(struct ssi_alias *a, struct pt_regs *regs);
	struct ssi_alias *alias;
};

static void returned(struct callback_head *work)
{
	struct rest *rest = container_of(work, struct rest, work);

	if (!(current->flags & PF_EXITING))
		rest->f(rest->alias, current_pt_regs());
	if (rest->alias)
		ssi_alias_put(rest->alias);
	kfree(rest);
	module_put(THIS_MODULE);
}

/* Has `f` called when the caller's system call returns. The caller sets the alias, with a reference. NULL without memory. */
static struct rest *on_return(void (*f)(struct ssi_alias *, struct pt_regs *))
{
	struct rest *rest = current->flags & PF_KTHREAD ? NULL : kzalloc(sizeof(*rest), GFP_ATOMIC | __GFP_NOWARN);

	if (!rest)
		return NULL;
	rest->f = f;
	init_task_work(&rest->work, returned);
	if (task_work_add(current, &rest->work, TWA_RESUME)) {
		kfree(rest);
		return NULL;
	}
	__module_get(THIS_MODULE);
	return rest;
}

/* The removal has its own time limits, and goes on if the caller is killed. */
static void wait_until_removed(struct ssi_alias *a, struct pt_regs *regs)
{
	wait_for_completion_killable(&a->removed);
}

/* The caller has deleted the file of an alias. */
void ssi_alias_return_when_removed(struct ssi_alias *a)
{
	struct rest *rest = on_return(wait_until_removed);

	if (rest) {
		refcount_inc(&a->refs);
		rest->alias = a;
	}
}

/* shmat(2) */
static void attach(struct ssi_alias *none, struct pt_regs *regs)
{
	ssi_sysv_attached(regs->ax);
}

/* shmdt(address) */
static void detach(struct ssi_alias *none, struct pt_regs *regs)
{
	struct file *attached = NULL;
	u64 start, end;

	if ((long)regs->ax != -EINVAL || offset_in_page(regs->di))
		return;
	while (ssi_sysv_next_part(regs->di, &attached, &start, &end) && !vm_munmap(start, end - start))
		regs->ax = 0;
	if (attached)
		fput(attached);
}

/* IPC_STAT counts the attachments of all nodes. */
static int add_attachments(struct ssi_alias *a, struct shmid64_ds __user *to)
{
	u64 here, elsewhere;
	int r = ssi_rs_segment_ask_all(ssi_alias_segment(a), SSI_ASK_ATTACHMENTS, &elsewhere);

	return r ?: get_user(here, &to->shm_nattch) ?: put_user(here + elsewhere, &to->shm_nattch);
}

/* IPC_SET. The leader of the segment puts the changes of all nodes in one order. */
static int share_rights(struct ssi_alias *a, const struct ssi_sysv_facts *facts)
{
	const struct ssi_segment_change rights = {
		.what = SSI_CHANGE_MODE | SSI_CHANGE_UID | SSI_CHANGE_GID,
		.mode = facts->mode,
		.uid = facts->uid,
		.gid = facts->gid,
		.now_ns = ktime_get_real_ns(),
	};
	u64 unused;

	return ssi_rs_segment_change(ssi_alias_segment(a), &rights, &unused) ?: ssi_aliases_follow(ssi_alias_segment(a));
}

/* shmctl(id, command, buffer). A debugger can change the registers, so only the memory itself says what has happened to it. */
static void control(struct ssi_alias *a, struct pt_regs *regs)
{
	struct ssi_sysv_facts facts;

	if (!a || regs->ax || ssi_alias_wait(a) <= 0)
		return;
	if (!ssi_sysv_facts(a->id, a->inode, &facts) || ((int)regs->si == IPC_RMID && facts.is_removed)) {
		ssi_alias_remove(a);
		wait_until_removed(a, regs);
	} else if ((int)regs->si == IPC_SET) {
		regs->ax = share_rights(a, &facts);
	} else if ((int)regs->si == IPC_STAT) {
		regs->ax = add_attachments(a, (void __user *)regs->dx);
	}
}

static int called(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *fregs, void *data)
{
	const struct pt_regs *regs = current_pt_regs();
	const int number = regs->orig_ax & ~__X32_SYSCALL_BIT;
	struct rest *rest;

	if (!ssi_has_aliases())
		return 0;
	if (number != __NR_shmctl) {
		on_return(number == __NR_shmat ? attach : detach);
	} else if (current->nsproxy->ipc_ns == &init_ipc_ns) {
		rest = on_return(control);
		/* Now, because IPC_RMID may end it. */
		if (rest)
			rest->alias = ssi_alias_of_id(regs->di);
	}
	return 0;
}

static struct fprobe probe = { .entry_handler = called };
static bool is_registered;

int ssi_alias_probe_start(void)
{
	const char *calls[] = { "__x64_sys_shmat", "__x64_sys_shmdt", "__x64_sys_shmctl" };
	const int r = register_fprobe_syms(&probe, calls, ARRAY_SIZE(calls));

	is_registered = !r;
	return r;
}

void ssi_alias_probe_stop(void)
{
	if (is_registered)
		unregister_fprobe(&probe);
	is_registered = false;
}
