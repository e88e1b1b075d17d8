// SPDX-License-Identifier: GPL-2.0-only
/* System V semaphores and message queues. A process that stands still makes no system calls, so they are read here. */
#include <linux/cred.h>
#include <linux/ipc_namespace.h>
#include <linux/msg.h>
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/sem.h>
#include <linux/timekeeping.h>
#include "../../../private/copies.h"
#include "ipc.h"

#define SET(perm) container_of(perm, struct sem_array, sem_perm)
#define QUEUE(perm) container_of(perm, struct msg_queue, q_perm)

/* The first object of this kind from `*index` on, locked; NULL if there is none. The caller holds the RCU read lock. */
static struct kern_ipc_perm *lock_next(u32 kind, int *index)
{
	struct kern_ipc_perm *p;

	for (; (p = idr_get_next(&init_ipc_ns.ids[kind].ipcs_idr, index)); ++*index) {
		spin_lock(&p->lock);
		if (!p->deleted)
			return p;
		spin_unlock(&p->lock);
	}
	return NULL;
}

/* The object with this ID, locked. The ID has its index in the lowest 15 bits, or in 24 after `ipcmni_extend`. */
static struct kern_ipc_perm *lock_id(u32 kind, u32 id)
{
	static const u32 masks[] = { BIT(15) - 1, BIT(24) - 1 };
	int i;

	for (i = 0; i < ARRAY_SIZE(masks); i++) {
		int index = id & masks[i];
		struct kern_ipc_perm *p = lock_next(kind, &index);

		if (p && p->id == id)
			return p;
		if (p)
			spin_unlock(&p->lock);
	}
	return NULL;
}

/* The number of a process that has not ended, from that of any of its threads; otherwise 0. */
static u32 living(struct pid *pid)
{
	struct task_struct *t = pid_task(pid, PIDTYPE_PID);

	return t && atomic_read(&t->signal->live) ? t->tgid : 0;
}

/* Whether `t` descends from a process without an exec in between. Then it has the IDs that this one had when it forked. */
static bool is_copy_of(const struct task_struct *t, u32 process)
{
	const u64 program = t->self_exec_id;

	if (!pid_alive(t))
		return false;
	while (t->tgid != process && t->tgid > 1 && t->self_exec_id == program)
		t = rcu_dereference(t->real_parent);
	return t->tgid == process && t->self_exec_id == program;
}

/* Where the stack of a task's process begins; 0 if it has no memory. It takes no reference, which might become the last one. */
u64 ssi_stack_start(struct task_struct *t)
{
	guard(task_lock)(t);
	return t->mm && !(t->flags & PF_KTHREAD) ? t->mm->start_stack : 0;
}

static bool is_among(u32 process, struct task_struct *const *tasks, int n)
{
	while (n && tasks[n - 1]->tgid != process)
		n--;
	return n;
}

/* Whether one of these processes has a child that is not among them, and has not called exec. */
static bool leaves_copy(struct task_struct *const *tasks, int n)
{
	struct task_struct *t;

	for_each_process(t) {
		const struct task_struct *parent = rcu_dereference(t->real_parent);

		if (t->self_exec_id == parent->self_exec_id && atomic_read(&t->signal->live) &&
		    is_among(parent->tgid, tasks, n) && !is_among(t->tgid, tasks, n))
			return true;
	}
	return false;
}

static void count_user(struct ssi_ipc_use *use, struct pid *pid, struct task_struct *const *tasks, int n)
{
	u32 number = living(pid);

	if (!number)
		return;
	if (is_among(number, tasks, n)) {
		use->theirs = 1;
	} else {
		use->others = 1;
		use->theirs |= is_copy_of(tasks[0], number);
	}
}

/* Whether the task may read or change the object under its real, effective or saved IDs. */
static bool may_use(struct task_struct *t, const struct kern_ipc_perm *p)
{
	const struct cred *c = __task_cred(t);
	const kuid_t users[] = { c->uid, c->euid, c->suid };
	const kgid_t groups[] = { c->gid, c->egid, c->sgid, c->fsgid };
	bool is_member = false;
	int i;

	if (c->user_ns == &init_user_ns && cap_raised(c->cap_permitted, CAP_IPC_OWNER))
		return true;
	for (i = 0; i < ARRAY_SIZE(users); i++)
		if (uid_eq(users[i], p->uid) || uid_eq(users[i], p->cuid))
			return true;
	for (i = 0; i < ARRAY_SIZE(groups); i++)
		is_member |= gid_eq(groups[i], p->gid) || gid_eq(groups[i], p->cgid);
	for (i = 0; i < c->group_info->ngroups; i++)
		is_member |= gid_eq(c->group_info->gid[i], p->gid) || gid_eq(c->group_info->gid[i], p->cgid);
	return p->mode & (is_member ? 0066 : 0006);
}

static void count_asker(struct ssi_ipc_use *use, struct pid *process, const struct kern_ipc_perm *object,
			struct task_struct *const *tasks, int n)
{
	struct task_struct *t = pid_task(process, PIDTYPE_PID);

	if (!t)
		return;
	/*
	 * semget and msgget need no permission, so ignore an outsider without access. An ancestor may still have passed the ID on
	 * by fork.
	 */
	if (is_among(t->tgid, tasks, n) || may_use(t, object))
		count_user(use, process, tasks, n);
	else
		use->theirs |= is_copy_of(tasks[0], t->tgid);
}

/* The one of these tasks whose process alone has these adjustments; NULL if there is none. */
static struct task_struct *owner_of(const struct sem_undo *undo, struct task_struct *const *tasks, int n)
{
	while (n--)
		if (READ_ONCE(tasks[n]->sysvsem.undo_list) == undo->ulp)
			return refcount_read(&undo->ulp->refcnt) <= get_nr_threads(tasks[n]) ? tasks[n] : NULL;
	return NULL;
}

static void use_of_set(struct sem_array *set, struct ssi_ipc_use *use, struct task_struct *const *tasks, int n)
{
	const struct pid *last = NULL;
	struct sem_undo *undo;
	int i;

	use->waits = !list_empty(&set->pending_alter) || !list_empty(&set->pending_const);
	for (i = 0; i < set->sem_nsems; i++) {
		struct sem *s = &set->sems[i];

		/* An operation on one semaphore takes only this lock. */
		spin_lock(&s->lock);
		use->waits |= !list_empty(&s->pending_alter) || !list_empty(&s->pending_const);
		if (s->sempid != last)
			count_user(use, s->sempid, tasks, n);
		last = s->sempid;
		spin_unlock(&s->lock);
	}
	list_for_each_entry(undo, &set->list_id, list_id) {
		bool is_theirs = owner_of(undo, tasks, n);

		use->theirs |= is_theirs;
		use->others |= !is_theirs;
	}
}

/* When the process has started whose memory this one has inherited by fork, or itself; 0 if that one is gone. */
static s64 start_of_program(struct task_struct *t)
{
	while ((t->flags & PF_FORKNOEXEC) && t->tgid > 1) {
		struct task_struct *parent = rcu_dereference(t->real_parent)->group_leader;

		if (parent->self_exec_id != t->self_exec_id)
			return 0;
		t = parent;
	}
	return t->start_boottime;
}

/* When the oldest of these programs has started, or S64_MAX if the first one sees other objects. The caller holds the RCU read lock. */
static s64 first_start(struct task_struct *const *tasks, int n)
{
	s64 first = S64_MAX;
	bool sees;

	task_lock(tasks[0]);
	sees = tasks[0]->nsproxy && tasks[0]->nsproxy->ipc_ns == &init_ipc_ns;
	task_unlock(tasks[0]);
	for (int i = 0; sees && i < n; i++)
		if (pid_alive(tasks[i]))
			first = min_t(s64, first, start_of_program(tasks[i]->group_leader));
	return first;
}

/*
 * Finds the first object of this kind from `index` on, and says what the processes of these tasks have to do with it. The first task
 * is that of their root. Returns the index of the object, or ENOENT.
 */
int ssi_ipc_next(u32 kind, int index, struct task_struct *const *tasks, int n, struct ssi_ipc_use *use)
{
	struct kern_ipc_perm *p;
	kuid_t user;

	memset(use, 0, sizeof(*use));
	cond_resched();
	guard(rcu)();
	if (!pid_alive(tasks[0]))
		return -ENOENT;
	use->started = ktime_get_real_seconds() -
		       (s64)(ktime_get_boottime_ns() - tasks[0]->group_leader->start_boottime) / NSEC_PER_SEC;
	user = __task_cred(tasks[0])->euid;
	p = lock_next(kind, &index);
	if (!p)
		return -ENOENT;
	use->id = p->id;
	use->key = p->key;
	if (kind == SSI_IPC_SET) {
		use_of_set(SET(p), use, tasks, n);
	} else {
		use->waits = !list_empty(&QUEUE(p)->q_receivers) || !list_empty(&QUEUE(p)->q_senders);
		count_user(use, QUEUE(p)->q_lspid, tasks, n);
		count_user(use, QUEUE(p)->q_lrpid, tasks, n);
	}
	for (u32 pid = 0; (pid = ssi_rs_next_asker(kind, p->id, pid));)
		count_asker(use, find_pid_ns(pid, &init_pid_ns), p, tasks, n);
	use->is_of_user = uid_eq(p->uid, user) && uid_eq(p->cuid, user);
	use->changed = kind == SSI_IPC_SET ? SET(p)->sem_ctime : QUEUE(p)->q_ctime;
	spin_unlock(&p->lock);
	use->is_inherited = use->theirs && leaves_copy(tasks, n);
	use->first_start_ns = use->is_of_user ? first_start(tasks, n) : S64_MAX;
	return index;
}

/* Room for the description of an object. `used` is larger than `bytes` when that was not enough. */
struct room {
	char *start;
	size_t bytes, used;
};

static void put(struct room *r, const void *data, size_t bytes)
{
	if (r->used + bytes <= r->bytes)
		memcpy(r->start + r->used, data, bytes);
	r->used += bytes;
}

static void describe_set(struct sem_array *set, struct ssi_ipc *o, struct room *r, struct task_struct *const *tasks, int n)
{
	struct sem_undo *undo;
	int i;

	o->count = set->sem_nsems;
	o->changed = set->sem_ctime;
	for (i = 0; i < set->sem_nsems; i++) {
		struct sem *s = &set->sems[i];

		spin_lock(&s->lock);
		put(r, &(struct ssi_semaphore){ .index = i, .value = s->semval, .pid = living(s->sempid) },
		    sizeof(struct ssi_semaphore));
		o->used[0] = max(o->used[0], s->sem_otime);
		spin_unlock(&s->lock);
	}
	list_for_each_entry(undo, &set->list_id, list_id) {
		struct task_struct *t = owner_of(undo, tasks, n);

		for (i = 0; t && i < set->sem_nsems; i++)
			if (undo->semadj[i])
				put(r, &(struct ssi_semaphore){ .index = i, .value = undo->semadj[i], .pid = t->tgid },
				    sizeof(struct ssi_semaphore));
	}
}

static void put_messages(struct room *r, const struct list_head *all)
{
	const struct msg_msg *m;

	list_for_each_entry(m, all, m_list) {
		const s64 head[] = { m->m_ts, m->m_type };
		size_t part = min(m->m_ts, PAGE_SIZE - sizeof(*m)), left = m->m_ts - part;
		const struct msg_msgseg *more;

		if (r->used > r->bytes)
			return;
		put(r, head, sizeof(head));
		put(r, m + 1, part);
		for (more = m->next; more; more = more->next, left -= part) {
			part = min(left, PAGE_SIZE - sizeof(*more));
			put(r, more + 1, part);
		}
	}
}

static void describe_queue(struct msg_queue *queue, struct ssi_ipc *o, struct room *r)
{
	o->count = queue->q_qnum;
	o->room = queue->q_qbytes;
	o->changed = queue->q_ctime;
	o->used[0] = queue->q_stime;
	o->used[1] = queue->q_rtime;
	o->users[0] = living(queue->q_lspid);
	o->users[1] = living(queue->q_lrpid);
	put_messages(r, &queue->q_messages);
}

/* Describes an object for an image. Returns its size, or EIDRM or E2BIG. */
int ssi_ipc_describe(u32 kind, u32 id, struct task_struct *const *tasks, int n, char *to, int max)
{
	struct ssi_ipc o = { .kind = kind, .id = id };
	struct room r = { to, max, sizeof(o) };
	struct kern_ipc_perm *p;

	guard(rcu)();
	p = lock_id(kind, id);
	if (!p)
		return -EIDRM;
	o.key = p->key;
	o.mode = p->mode;
	o.gid = from_kgid(&init_user_ns, p->gid);
	o.creator_gid = from_kgid(&init_user_ns, p->cgid);
	if (kind == SSI_IPC_SET)
		describe_set(SET(p), &o, &r, tasks, n);
	else
		describe_queue(QUEUE(p), &o, &r);
	spin_unlock(&p->lock);
	if (r.used > max)
		return -E2BIG;
	memcpy(to, &o, sizeof(o));
	return r.used;
}

static void set_user(struct pid **user, u32 number)
{
	put_pid(*user);
	*user = get_pid(find_pid_ns(number, &init_pid_ns));
}

static int restore_set(struct sem_array *set, const struct ssi_ipc *o, const struct ssi_semaphore *values)
{
	int i;

	if (set->sem_nsems != o->count)
		return -EIDRM;
	set->sem_ctime = o->changed;
	for (i = 0; i < set->sem_nsems; i++) {
		struct sem *s = &set->sems[i];

		spin_lock(&s->lock);
		s->semval = clamp(values[i].value, 0, SEMVMX);
		s->sem_otime = o->used[0];
		set_user(&s->sempid, values[i].pid);
		spin_unlock(&s->lock);
	}
	return 0;
}

/*
 * Gives an object that the caller has created what no system call can give it. A set gets `values`, one for each semaphore.
 * Returns 0 or an errno.
 */
int ssi_ipc_restore(const struct ssi_ipc *o, const struct ssi_semaphore *values)
{
	kgid_t group = make_kgid(&init_user_ns, o->gid), creator = make_kgid(&init_user_ns, o->creator_gid);
	struct kern_ipc_perm *p;
	int r = 0;

	if (!gid_valid(group) || !gid_valid(creator))
		return -EBADMSG;
	guard(rcu)();
	p = lock_id(o->kind, o->id);
	if (!p)
		return -EIDRM;
	if (!uid_eq(p->cuid, current_euid())) {
		r = -EIDRM;
	} else if (o->kind == SSI_IPC_SET) {
		r = restore_set(SET(p), o, values);
	} else {
		QUEUE(p)->q_qbytes = min_t(u64, o->room, INT_MAX);
		QUEUE(p)->q_ctime = o->changed;
		QUEUE(p)->q_stime = o->used[0];
		QUEUE(p)->q_rtime = o->used[1];
		set_user(&QUEUE(p)->q_lspid, o->users[0]);
		set_user(&QUEUE(p)->q_lrpid, o->users[1]);
	}
	if (!r) {
		p->mode = o->mode & S_IRWXUGO;
		p->gid = group;
		p->cgid = creator;
	}
	spin_unlock(&p->lock);
	return r;
}

/* The two limits of a POSIX message queue. Returns whether a process has called mq_notify(3). */
bool ssi_mqueue_look(struct inode *inode, u32 *capacity, u32 *message_bytes)
{
	struct mqueue_inode_info *q = container_of(inode, struct mqueue_inode_info, vfs_inode);

	*capacity = q->attr.mq_maxmsg;
	*message_bytes = q->attr.mq_msgsize;
	return READ_ONCE(q->notify_owner);
}

/* Copies its messages, and leaves them there. Returns their size, or E2BIG. */
int ssi_mqueue_messages(struct inode *inode, char *to, int max)
{
	struct mqueue_inode_info *q = container_of(inode, struct mqueue_inode_info, vfs_inode);
	struct room r = { to, max, 0 };

	guard(spinlock)(&q->lock);
	for (struct rb_node *n = rb_first(&q->msg_tree); n; n = rb_next(n))
		put_messages(&r, &rb_entry(n, struct posix_msg_tree_node, rb_node)->msg_list);
	return r.used > r.bytes ? -E2BIG : r.used;
}
