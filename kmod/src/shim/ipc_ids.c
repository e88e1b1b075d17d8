// SPDX-License-Identifier: GPL-2.0-only
/*
 * The processes that have got the ID of semaphores or of a message queue from semget(2) or msgget(2). The kernel does not note them,
 * and a process that has not used the object yet would leave it behind.
 */
#include <linux/cred.h>
#include <linux/fprobe.h>
#include <linux/hashtable.h>
#include <linux/ipc_namespace.h>
#include <linux/module.h>
#include <linux/ptrace.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include "sys/ipc/ipc.h"

/* Users whose IDs have the same remainder share a limit, as in proto/share.rs. */
#define USER_GROUPS 32

/* Maximum number of notes of one such group. Beyond it, a process counts as a user of an object only when it has used that. */
#define MAX_NOTES 16384

struct note {
	union {
		struct callback_head work;	/* until the call has returned */
		struct hlist_node node;
	};
	struct pid *process;
	u32 kind, id, group;
};

/* By ID. The lock is taken under that of an object. */
static DEFINE_HASHTABLE(notes, 10);
static DEFINE_SPINLOCK(notes_lock);
static unsigned int count[USER_GROUPS];
static unsigned long swept_at = INITIAL_JIFFIES;

static void drop(struct note *n)
{
	hash_del(&n->node);
	count[n->group]--;
	put_pid(n->process);
	kfree(n);
}

static bool has_ended(const struct note *n)
{
	return !pid_has_task(n->process, PIDTYPE_TGID);
}

/* Drops the notes of processes that have ended, at most once a second. */
static void sweep(void)
{
	struct hlist_node *next;
	struct note *n;
	int k;

	if (time_in_range(jiffies, swept_at, swept_at + HZ))
		return;
	swept_at = jiffies;
	hash_for_each_safe(notes, k, next, n, node)
		if (has_ended(n))
			drop(n);
}

/* Returns false if the note is not needed, or has no room. */
static bool add(struct note *new)
{
	struct hlist_node *next;
	struct note *n;

	guard(spinlock)(&notes_lock);
	hash_for_each_possible_safe(notes, n, next, node, new->id) {
		if (has_ended(n))
			drop(n);
		else if (n->kind == new->kind && n->id == new->id && n->process == task_tgid(current))
			return false;
	}
	new->group = __kuid_val(current_uid()) % USER_GROUPS;
	if (count[new->group] == MAX_NOTES)
		sweep();
	if (count[new->group] == MAX_NOTES)
		return false;
	new->process = get_pid(task_tgid(current));
	hash_add(notes, &new->node, new->id);
	count[new->group]++;
	return true;
}

static void returned(struct callback_head *work)
{
	struct note *n = container_of(work, struct note, work);

	n->id = current_pt_regs()->ax;
	if ((int)n->id < 0 || !add(n))
		kfree(n);
	module_put(THIS_MODULE);
}

/* The kind of the objects in a table, or -1 if they do not matter. */
static int kind_of(unsigned long ids)
{
	if (ids == (unsigned long)&init_ipc_ns.ids[SSI_IPC_SET])
		return SSI_IPC_SET;
	return ids == (unsigned long)&init_ipc_ns.ids[SSI_IPC_QUEUE] ? SSI_IPC_QUEUE : -1;
}

/* ipcget(ns, ids, ops, params). A probe on its return would make every fork on this machine slower. */
static int asked(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *fregs, void *data)
{
	int kind = kind_of(ftrace_regs_get_argument(fregs, 1));
	struct note *n;

	if (kind < 0 || !try_module_get(THIS_MODULE))
		return 0;
	n = kmalloc(sizeof(*n), GFP_ATOMIC | __GFP_NOWARN);
	if (n) {
		n->kind = kind;
		init_task_work(&n->work, returned);
	}
	if (!n || task_work_add(current, &n->work, TWA_RESUME)) {
		kfree(n);
		module_put(THIS_MODULE);
	}
	return 0;
}

/* ipc_rmid(ids, object). An object that arrives from another node may get the same ID. */
static int removed(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *fregs, void *data)
{
	const struct kern_ipc_perm *p = (const void *)ftrace_regs_get_argument(fregs, 1);
	int kind = kind_of(ftrace_regs_get_argument(fregs, 0));
	struct hlist_node *next;
	struct note *n;

	if (kind < 0)
		return 0;
	guard(spinlock)(&notes_lock);
	hash_for_each_possible_safe(notes, n, next, node, (u32)p->id)
		if (n->kind == kind && n->id == p->id)
			drop(n);
	return 0;
}

/* Calls `f` for each process that has got the ID of an object. It must not sleep. */
void ssi_ipc_for_each_asker(u32 kind, u32 id, void (*f)(struct pid *process, void *data), void *data)
{
	struct note *n;

	guard(spinlock)(&notes_lock);
	hash_for_each_possible(notes, n, node, id)
		if (n->kind == kind && n->id == id)
			f(n->process, data);
}

static struct fprobe ask_probe = { .entry_handler = asked }, removal_probe = { .entry_handler = removed };

int ssi_ipc_ids_open(void)
{
	const char *ask = "ipcget", *removal = "ipc_rmid";
	int r = register_fprobe_syms(&removal_probe, &removal, 1);

	if (!r && (r = register_fprobe_syms(&ask_probe, &ask, 1)))
		unregister_fprobe(&removal_probe);
	return r;
}

void ssi_ipc_ids_close(void)
{
	struct hlist_node *next;
	struct note *n;
	int k;

	unregister_fprobe(&ask_probe);
	unregister_fprobe(&removal_probe);
	guard(spinlock)(&notes_lock);
	hash_for_each_safe(notes, k, next, n, node)
		drop(n);
}
