// SPDX-License-Identifier: GPL-2.0-only
/*
 * System calls that name a process by its PID. A process that this kernel does not have may be on another node. At the
 * entry of the call, the module decides whether to ask there. It asks when the kernel has finished the call itself.
 * Calls about processes of this node are only examined, and continue as usual.
 *
 * A call that changes how a process runs, such as prlimit(2), must not change a deputy: with few files or little
 * processor time it could not do its work, and the process itself would stay as it was. So the kernel gets a PID that
 * nobody has, and says that there is no such process. Then the module asks the node that runs the process.
 */
#include <linux/anon_inodes.h>
#include <linux/capability.h>
#include <linux/compat.h>
#include <linux/cred.h>
#include <linux/fdtable.h>
#include <linux/fprobe.h>
#include <linux/hashtable.h>
#include <linux/ioprio.h>
#include <linux/module.h>
#include <linux/pid_namespace.h>
#include <linux/poll.h>
#include <linux/posix-timers.h>
#include <linux/prctl.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/seq_file.h>
#include <linux/syscalls.h>
#include <linux/uaccess.h>
#include <asm/syscall.h>
#include <asm/unistd.h>
#include "remote.h"
#include "sys/fs/file.h"
#include "sys/task/task.h"
#include "sys/task/view.h"

/*
 * The calls, and which of their arguments is the process. 32-bit programs use other numbers. -1: their arguments have
 * another form, so the call only reaches processes of this node.
 */
#define CALL(kind, at, name, compat) { SSI_CALL_##kind, at, "__x64_sys_" #name, "__ia32_sys_" #name, __NR_##name, compat }

static const struct {
	u32 kind;
	int at;
	const char *native, *compat;
	int number, compat_number;
} calls[] = {
	CALL(KILL, 0, kill, 37),
	CALL(TKILL, 0, tkill, 238),
	CALL(TGKILL, 0, tgkill, 270),
	CALL(QUEUE, 0, rt_sigqueueinfo, -1),
	CALL(QUEUE_THREAD, 0, rt_tgsigqueueinfo, -1),
	CALL(PIDFD_OPEN, 0, pidfd_open, 434),
	CALL(PIDFD_SEND, 0, pidfd_send_signal, 424),
	CALL(GET_PRIORITY, 1, getpriority, 96),
	CALL(SET_PRIORITY, 1, setpriority, 97),
	CALL(GET_AFFINITY, 0, sched_getaffinity, -1),
	CALL(GET_IO_PRIORITY, 1, ioprio_get, 290),
	CALL(GET_SCHEDULER, 0, sched_getscheduler, 157),
	CALL(GET_PARAMETERS, 0, sched_getparam, 155),
	CALL(GET_ATTRIBUTES, 0, sched_getattr, 352),
	CALL(GET_GROUP, 0, getpgid, 132),
	CALL(GET_SESSION, 0, getsid, 147),
	CALL(LIMIT, 0, prlimit64, 340),
	CALL(SET_AFFINITY, 0, sched_setaffinity, -1),
	CALL(SET_IO_PRIORITY, 1, ioprio_set, 289),
	CALL(SET_SCHEDULER, 0, sched_setscheduler, 156),
	CALL(SET_PARAMETERS, 0, sched_setparam, 154),
	CALL(SET_ATTRIBUTES, 0, sched_setattr, 351),
	/* These are refused for processes of other nodes. */
	CALL(LOCAL, 0, sched_rr_get_interval, -1),
	CALL(LOCAL, 1, ptrace, -1),
	CALL(LOCAL, 0, process_vm_readv, 347),
	CALL(LOCAL, 0, process_vm_writev, 348),
	CALL(LOCAL, 0, kcmp, 349),
	CALL(LOCAL, 0, move_pages, 317),
	CALL(LOCAL, 0, migrate_pages, 294),
	CALL(LOCAL, 0, get_robust_list, -1),
	CALL(LOCAL, 0, capget, 184),
	CALL(LOCAL, 1, perf_event_open, 336),
	CALL(LOCAL_PIDFD, 0, pidfd_getfd, 438),
	CALL(LOCAL_PIDFD, 0, process_madvise, 440),
	CALL(LOCAL_PIDFD, 0, process_mrelease, 448),
	CALL(LOCAL_EINVAL, 0, clock_getres, -1),
	CALL(LOCAL_EINVAL, 0, clock_nanosleep, -1),
	CALL(LOCAL_EINVAL, 0, timer_create, -1),
	CALL(LOCAL_EINVAL, 1, prctl, -1),
	CALL(OWN_PARENT, 0, getppid, 64),
	CALL(OWN_GROUP, 0, getpgrp, 65),
	CALL(OWN_NEW_GROUP, 0, setpgid, 57),
	CALL(OWN_NEW_SESSION, 0, setsid, -1),
	CALL(OWN_SOCKET, 0, socket, -1),
	CALL(OWN_WATCH, 0, inotify_add_watch, -1),
	CALL(OWN_UNWATCH, 0, inotify_rm_watch, -1),
	CALL(OWN_WAIT4, 0, wait4, -1),
	CALL(OWN_WAIT_ID, 0, waitid, -1),
};

/* Programs make some of these calls all the time. So their places in `calls`, from 1, are found by their numbers. */
#define MAX_NUMBER 512
static u8 places[2][MAX_NUMBER];
static_assert(ARRAY_SIZE(calls) < U8_MAX);

static const struct file_operations pidfd_fops;
/*
 * The process on another node that a descriptor of the caller stands for, or 0. The caller holds the RCU read lock.
 * Another thread may close the file and open another one in its place meanwhile; then the fields of that one are read.
 */
static u32 process_of(unsigned int fd)
{
	struct file *file = files_lookup_fd_raw(current->files, fd);

	if (!file)
		return 0;
	if (READ_ONCE(file->f_op) == &pidfd_fops)
		return (unsigned long)READ_ONCE(file->private_data);
	/* killall(1) uses directories of /proc as pidfds. */
	return ssi_view_directory(file);
}

/* The process that a call names, or 0. The caller must not sleep. */
static s32 named(u32 kind, int number, int at, const u64 *args)
{
	s32 pid = args[at];

	switch (kind) {
	case SSI_CALL_PIDFD_SEND:
	case SSI_CALL_LOCAL_PIDFD:
		rcu_read_lock();
		pid = process_of(args[0]);
		rcu_read_unlock();
		return pid;
	case SSI_CALL_GET_PRIORITY:
	case SSI_CALL_SET_PRIORITY:
		/* The priority of a process group or of a user concerns only this node. */
		return args[0] ? 0 : pid;
	case SSI_CALL_GET_IO_PRIORITY:
	case SSI_CALL_SET_IO_PRIORITY:
		return args[0] == IOPRIO_WHO_PROCESS ? pid : 0;
	case SSI_CALL_LOCAL_EINVAL:
		if (number == __NR_prctl)
			return args[0] == PR_SET_PTRACER ? pid : 0;
		/* The clock of a process has its PID, inverted, above three bits that select one of its clocks. */
		return pid < 0 && (pid & CLOCKFD_MASK) != CLOCKFD ? ~(pid >> 3) : 0;
	case SSI_CALL_LOCAL:
		/* This call compares two processes. */
		if (number == __NR_kcmp && pid == task_tgid_nr(current))
			return args[1];
		if (number == __NR_capget) {
			const struct __user_cap_header_struct __user *head = (void __user *)args[0];

			return copy_from_user_nofault(&pid, &head->pid, sizeof(pid)) ? 0 : pid;
		}
		return pid;
	default:
		return pid;
	}
}

/*
 * Has the function that is about to run read `other` instead of the caller's registers, and there a PID that no process
 * ever has. The caller must find its own registers unchanged after the call.
 */
static void hide_process(struct ftrace_regs *fregs, struct pt_regs *other, int at)
{
	*other = *(const struct pt_regs *)ftrace_regs_get_argument(fregs, 0);
	if (in_ia32_syscall())
		*(at ? &other->cx : &other->bx) = INT_MAX;
	else
		*(at ? &other->si : &other->di) = INT_MAX;
	arch_ftrace_regs(fregs)->regs.di = (unsigned long)other;
}

static int entered(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *fregs, void *data)
{
	const struct pt_regs *regs = (const struct pt_regs *)ftrace_regs_get_argument(fregs, 0);
	bool compat = in_ia32_syscall();
	const u64 args[] = {
		compat ? (u32)regs->bx : regs->di, compat ? (u32)regs->cx : regs->si,
		compat ? (u32)regs->dx : regs->dx, compat ? (u32)regs->si : regs->r10,
	};
	struct pt_regs *other;
	u32 kind;
	s32 pid;
	int i;

	/* In a container, the same PID is another process. */
	if (task_active_pid_ns(current) != &init_pid_ns)
		return 0;
	if (regs->orig_ax >= MAX_NUMBER || !places[compat][regs->orig_ax])
		return 0;
	i = places[compat][regs->orig_ax] - 1;
	kind = calls[i].kind;
	if (kind == SSI_CALL_GET_GROUP && !args[0])
		kind = SSI_CALL_OWN_GROUP;
	if (kind == SSI_CALL_GET_SESSION && !args[0])
		kind = SSI_CALL_OWN_SESSION;
	if (calls[i].number == __NR_prctl && (args[0] == PR_GET_PDEATHSIG || args[0] == PR_SET_PDEATHSIG))
		kind = SSI_CALL_OWN_DEATH_SIGNAL;
	pid = kind >= SSI_CALL_OWN_PARENT ? current->tgid : named(kind, calls[i].number, calls[i].at, args);
	if (kind == SSI_CALL_OWN_NEW_GROUP && (s32)args[0])
		pid = args[0];
	other = (pid || kind == SSI_CALL_KILL) && pid != -1 ? ssi_rs_call_entered(kind, pid, args) : NULL;
	if (other)
		hide_process(fregs, other, calls[i].at);
	return 0;
}

static struct fprobe probe = { .entry_handler = entered };

/*
 * f_setown(file, who, force) names the process that gets the signals of a file. fcntl(2) is called too often to be watched
 * for that, and ioctl(2) as well.
 */
static int owner_set(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *fregs, void *data)
{
	const u64 args[4] = { 0 };
	s32 who = ftrace_regs_get_argument(fregs, 1);

	if (who > 0 && !(current->flags & (PF_KTHREAD | PF_USER_WORKER)) &&
	    task_active_pid_ns(current) == &init_pid_ns)
		ssi_rs_call_entered(SSI_CALL_LOCAL, who, args);
	return 0;
}

static struct fprobe owner_probe = { .entry_handler = owner_set };

/* The caller begins F_GETOWN or F_GETOWN_EX on a file of this node. Does not sleep. */
void ssi_remote_get_owner(struct file *f, u32 cmd, u64 arg)
{
	struct ssi_file_signals s;

	ssi_file_signals_get(f, &s);
	if (s.pid && !s.owner && task_active_pid_ns(current) == &init_pid_ns)
		ssi_rs_call_entered(SSI_CALL_GET_OWNER, s.pid, (const u64[4]){ s.owner_type, cmd == F_GETOWN_EX, arg });
}

int ssi_remote_open(void)
{
	const char *names[2 * ARRAY_SIZE(calls)], *owner = "f_setown";
	int i, r, n = 0;

	for (i = 0; i < ARRAY_SIZE(calls); i++) {
		names[n++] = calls[i].native;
		places[false][calls[i].number] = i + 1;
		if (calls[i].compat_number >= 0)
			places[true][calls[i].compat_number] = i + 1;
		if (IS_ENABLED(CONFIG_IA32_EMULATION) && calls[i].compat_number >= 0)
			names[n++] = calls[i].compat;
	}
	r = register_fprobe_syms(&owner_probe, &owner, 1);
	if (!r && (r = register_fprobe_syms(&probe, names, n)))
		unregister_fprobe(&owner_probe);
	return r;
}

void ssi_remote_close(void)
{
	unregister_fprobe(&probe);
	unregister_fprobe(&owner_probe);
}

/* The number of the process group, or of the session, of a process; 0 if there is no such process. */
u32 ssi_leader_of(s32 pid, int session)
{
	struct task_struct *t;
	u32 r = 0;

	rcu_read_lock();
	t = pid_task(find_pid_ns(pid, &init_pid_ns), PIDTYPE_PID);
	if (t)
		r = pid_nr(session ? task_session(t) : task_pgrp(t));
	rcu_read_unlock();
	return r;
}

/*
 * Whether the caller may be a guest, or may have been started by one: a number of another node than `own` is its own, or that of an
 * ancestor, of its process group or of its session.
 */
bool ssi_is_with_guests(u32 own)
{
	struct task_struct *t = current;
	u32 all[] = { 0, 0 }, node;
	bool found = false;
	int i;

	rcu_read_lock();
	all[0] = pid_nr(task_pgrp(current));
	all[1] = pid_nr(task_session(current));
	for (i = 0; i < ARRAY_SIZE(all); i++) {
		node = all[i] >> SSI_PID_BITS;
		found |= node && node != own;
	}
	while (!found && task_tgid_nr(t) > 1) {
		node = task_tgid_nr(t) >> SSI_PID_BITS;
		found = node && node != own;
		t = rcu_dereference(t->real_parent);
	}
	rcu_read_unlock();
	return found;
}

/* The parent of a process, 0 if there is none. */
u32 ssi_parent_of(u32 pid)
{
	struct task_struct *t;
	u32 r = 0;

	rcu_read_lock();
	t = pid_task(find_pid_ns(pid, &init_pid_ns), PIDTYPE_PID);
	if (t)
		r = task_tgid_nr(rcu_dereference(t->real_parent));
	rcu_read_unlock();
	return r;
}

void ssi_caller_get(struct ssi_caller *c)
{
	const struct cred *cred = current_cred();

	c->uid = from_kuid_munged(&init_user_ns, cred->uid);
	c->euid = from_kuid_munged(&init_user_ns, cred->euid);
	c->gid = from_kgid_munged(&init_user_ns, cred->gid);
	c->can_limit = ns_capable(&init_user_ns, CAP_SYS_RESOURCE);
	c->can_kill = ns_capable(&init_user_ns, CAP_KILL);
	c->can_nice = ns_capable(&init_user_ns, CAP_SYS_NICE);
	c->permitted = cred->cap_permitted.val;
	rcu_read_lock();
	c->session = pid_nr(task_session(current));
	c->confined = ssi_is_confined(cred);
	rcu_read_unlock();
}

/* The value that the caller's system call is about to return. */
long ssi_call_result(void)
{
	return current_pt_regs()->ax;
}

void ssi_call_result_set(long value)
{
	current_pt_regs()->ax = value;
}

/* The fifth argument of the caller's 64-bit system call. */
u64 ssi_call_fifth_argument(void)
{
	return current_pt_regs()->r8;
}

/* Has the caller make its system call again, as after a signal that restarts it. */
void ssi_call_repeat(void)
{
	struct pt_regs *regs = current_pt_regs();

	/* If the caller has moved meanwhile, this is its deputy, which makes no system call. */
	if (syscall_get_nr(current, regs) == -1)
		return;
	regs->ax = regs->orig_ax;
	regs->ip -= 2;
}

/* ---- Pidfds of processes on other nodes. ---- */

/* What a descriptor waits for. The file has its PID, or that of nobody when the process has ended. */
struct remote {
	struct hlist_node node;
	struct file *file;
	wait_queue_head_t waiters;
	u32 pid;
	bool ended;
};

/* By PID, those whose process has not ended. */
static DEFINE_HASHTABLE(remotes, 10);
static DEFINE_SPINLOCK(remotes_lock);

/* The kernel leaves this field to pipes, and to files without a position like these. */
static struct remote *remote_of(const struct file *file)
{
	return (struct remote *)(unsigned long)file->f_pipe;
}

/* Like a pidfd, it is readable when the process has ended. */
static __poll_t pidfd_poll(struct file *file, poll_table *wait)
{
	struct remote *r = remote_of(file);

	poll_wait(file, &r->waiters, wait);
	return READ_ONCE(r->ended) ? EPOLLIN | EPOLLRDNORM | EPOLLHUP : 0;
}

static int pidfd_release(struct inode *inode, struct file *file)
{
	struct remote *r = remote_of(file);

	spin_lock(&remotes_lock);
	hash_del(&r->node);
	spin_unlock(&remotes_lock);
	kfree(r);
	return 0;
}

static void pidfd_info(struct seq_file *m, struct file *file)
{
	seq_printf(m, "Pid:\t%lu\nNSpid:\t%lu\n", (unsigned long)file->private_data, (unsigned long)file->private_data);
}

static const struct file_operations pidfd_fops = {
	.owner = THIS_MODULE, .poll = pidfd_poll, .release = pidfd_release, .show_fdinfo = pidfd_info,
};

/* Makes a descriptor for a process on another node, which the caller gets with ssi_pidfd_install(). */
int ssi_pidfd_make(u32 pid, u32 flags, struct file **made)
{
	struct remote *r = kzalloc(sizeof(*r), GFP_KERNEL);
	struct file *file;
	int fd;

	if (!r)
		return -ENOMEM;
	fd = get_unused_fd_flags(O_CLOEXEC);
	if (fd < 0) {
		kfree(r);
		return fd;
	}
	file = anon_inode_getfile("[pidfd]", &pidfd_fops, (void *)(unsigned long)pid, O_RDWR | (flags & O_NONBLOCK));
	if (IS_ERR(file)) {
		put_unused_fd(fd);
		kfree(r);
		return PTR_ERR(file);
	}
	file->f_pipe = (unsigned long)r;
	r->file = file;
	r->pid = pid;
	init_waitqueue_head(&r->waiters);
	spin_lock(&remotes_lock);
	hash_add(remotes, &r->node, pid);
	spin_unlock(&remotes_lock);
	*made = file;
	return fd;
}

/* Whether this is such a file. `pid` becomes the process, 0 if it has ended. */
bool ssi_pidfd_is_remote(struct file *file, u32 *pid)
{
	if (file->f_op != &pidfd_fops)
		return false;
	*pid = READ_ONCE(remote_of(file)->ended) ? 0 : remote_of(file)->pid;
	return true;
}

void ssi_pidfd_install(int fd, struct file *file)
{
	fd_install(fd, file);
}

void ssi_pidfd_drop(int fd, struct file *file)
{
	put_unused_fd(fd);
	fput(file);
}

/* Reports on their pidfds that the processes with these PIDs have ended. */
void ssi_pidfd_ended(u32 first, u32 end)
{
	u32 hash = end - first == 1 ? hash_min(first, HASH_BITS(remotes)) : 0;
	u32 last = end - first == 1 ? hash : HASH_SIZE(remotes) - 1;
	HLIST_HEAD(some);
	struct hlist_node *next;
	struct remote *r;
	unsigned long nobody;

	spin_lock(&remotes_lock);
	for (; hash <= last; hash++)
		hlist_for_each_entry_safe(r, next, &remotes[hash], node)
			if (r->pid >= first && r->pid < end) {
				hlist_del(&r->node);
				hlist_add_head(&r->node, &some);
			}
	/* There may be many, and a descriptor that is closed meanwhile leaves the list. */
	while (!hlist_empty(&some)) {
		r = hlist_entry(some.first, struct remote, node);
		hash_del(&r->node);
		/*
		 * The PID may be given to another process one day. The first PID of the node's range never is.
		 */
		nobody = r->pid & ~((1u << SSI_PID_BITS) - 1);
		WRITE_ONCE(r->file->private_data, (void *)nobody);
		WRITE_ONCE(r->ended, true);
		wake_up_all(&r->waiters);
		cond_resched_lock(&remotes_lock);
	}
	spin_unlock(&remotes_lock);
}
