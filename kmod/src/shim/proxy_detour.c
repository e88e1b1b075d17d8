// SPDX-License-Identifier: GPL-2.0-only
/*
 * Functions of the kernel that read a file's position or size, or a socket's error, without calling an operation of the file. For a
 * proxy these are at home. So a probe has the caller enter a function of the module instead, with the same arguments. The caller
 * holds the proxy, which keeps the module loaded.
 */
#include <linux/fs.h>
#include <linux/falloc.h>
#include <linux/file.h>
#include <linux/fprobe.h>
#include <linux/ftrace.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <linux/uaccess.h>
#include <asm/ioctls.h>
#include <asm/unistd.h>
#include "far_call.h"
#include "remote.h"
#include "sys/fs/file.h"

#define ARGUMENT(type, n) ((type)ftrace_regs_get_argument(regs, n))

/* Defines the handler of a probe that leads to `function` if the condition holds. */
#define DETOUR(function, condition)							\
static void to_##function(struct ftrace_regs *regs)					\
{											\
	if (condition)									\
		ftrace_regs_set_instruction_pointer(regs, (unsigned long)function);	\
}

static bool is_relative(struct file *f, const struct flock *wanted)
{
	return ssi_is_regular_proxy(f) && (wanted->l_whence == SEEK_CUR || wanted->l_whence == SEEK_END);
}

static int get_lock(struct file *f, unsigned int cmd, struct flock *wanted)
{
	const bool of_file = cmd >= F_OFD_GETLK;
	struct ssi_lock l = {
		.cmd = F_GETLK,
		.kind = wanted->l_type,
		.owner = of_file ? SSI_LOCK_OF_OPEN_FILE : SSI_LOCK_OF_PROCESS,
		.pid = of_file ? wanted->l_pid : 0,
	};
	int r = ssi_rs_file_lock_from(f->private_data, f, wanted->l_whence, wanted->l_start, wanted->l_len, &l);

	if (r)
		return r;
	wanted->l_type = l.kind;
	if (l.kind != F_UNLCK) {
		wanted->l_whence = SEEK_SET;
		wanted->l_start = l.start;
		wanted->l_len = l.end == OFFSET_MAX ? 0 : l.end - l.start + 1;
		wanted->l_pid = l.pid;
	}
	return 0;
}
DETOUR(get_lock, is_relative(ARGUMENT(struct file *, 0), ARGUMENT(struct flock *, 2)))

/* The kernel's copy of the argument of fcntl(2). It is among the caller's task work until that call returns. */
struct given_lock {
	struct callback_head work;
	struct file *file;
	struct flock lock;
};

static void forget_lock(struct callback_head *work)
{
	struct given_lock *given = container_of(work, struct given_lock, work);

	/* The file keeps the module loaded, and is released only after this function. */
	fput(given->file);
	kfree(given);
}

/* The kernel checks a relative lock at SSI_POSITION instead. Without memory to keep its place, it fails with EINVAL. */
static void lock_begins(struct ftrace_regs *regs)
{
	struct file *f = ARGUMENT(struct file *, 1);
	struct flock *wanted = ARGUMENT(struct flock *, 3);
	struct given_lock *given;

	if (!is_relative(f, wanted))
		return;
	given = kmalloc(sizeof(*given), GFP_ATOMIC);
	if (!given) {
		wanted->l_whence = -1;
		return;
	}
	*given = (struct given_lock){ .work.func = forget_lock, .file = get_file(f), .lock = *wanted };
	*wanted = (struct flock){ .l_type = wanted->l_type, .l_start = SSI_POSITION, .l_pid = wanted->l_pid };
	/* This fails only for a task that is ending, which makes no system call. */
	task_work_add(current, &given->work, TWA_RESUME);
}

static const struct flock *given_lock(void)
{
	guard(raw_spinlock_irq)(&current->pi_lock);
	for (struct callback_head *work = READ_ONCE(current->task_works); work; work = work->next)
		if (work->func == forget_lock)
			return &container_of(work, struct given_lock, work)->lock;
	return NULL;
}

/* Sets `l`, which begins at SSI_POSITION, at the place that the caller has given to fcntl(2). */
int ssi_lock_as_given(struct file *f, struct ssi_lock *l)
{
	const struct flock *given = given_lock();

	if (!given)
		return ssi_rs_file_lock(f->private_data, f, l);
	return ssi_rs_file_lock_from(f->private_data, f, given->l_whence, given->l_start, given->l_len, l);
}

/* Where a copy begins; -1 for the position at home, and for a file that has none. */
static s64 start_in(struct file *f, loff_t pos)
{
	if (ssi_is_regular_proxy(f))
		return ssi_is_own_position(pos) ? -1 : pos;
	return f->f_mode & (FMODE_PREAD | FMODE_PWRITE) ? pos : -1;
}

static ssize_t copy_range(struct file *in, loff_t from, struct file *out, loff_t to, size_t n, unsigned int flags)
{
	const s64 start[] = { start_in(in, from), start_in(out, to) };

	if (!(in->f_mode & FMODE_READ) || !(out->f_mode & FMODE_WRITE) || out->f_flags & O_APPEND)
		return -EBADF;
	if (from < 0 || to < 0)
		return from + n < from || to + n < to ? -EOVERFLOW : -EINVAL;
	return ssi_rs_file_copy(ssi_file_proxy(in) ?: ssi_file_proxy(out), in, start[0], out, start[1], n, true);
}

static bool copies_proxy(struct file *in, struct file *out)
{
	return (ssi_is_regular_proxy(in) || ssi_is_regular_proxy(out)) && S_ISREG(file_inode(in)->i_mode) &&
	       S_ISREG(file_inode(out)->i_mode);
}
DETOUR(copy_range, copies_proxy(ARGUMENT(struct file *, 0), ARGUMENT(struct file *, 2)))

/* The kernel would drop what it has read and cannot write, although the read has moved the position at home. */
static ssize_t send_file(struct file *in, loff_t *from, struct file *out, loff_t *to, size_t n, unsigned int flags)
{
	const s64 start[] = { start_in(in, *from), start_in(out, *to) };
	ssize_t r;

	if (out->f_flags & O_APPEND || !(in->f_mode & FMODE_LSEEK) || !in->f_op->splice_read || !out->f_op->splice_write)
		return -EINVAL;
	r = ssi_rs_file_copy(ssi_file_proxy(in) ?: ssi_file_proxy(out), in, start[0], out, start[1], n, false);
	if (r > 0 && ssi_is_regular_proxy(out))
		ssi_proxy_changed(file_inode(out), out->private_data);
	if (r > 0 && start[0] >= 0)
		*from += r;
	if (r > 0 && start[1] >= 0)
		*to += r;
	return r;
}
DETOUR(send_file, ssi_is_regular_proxy(ARGUMENT(struct file *, 0)) ||
		  copies_proxy(ARGUMENT(struct file *, 0), ARGUMENT(struct file *, 2)))

/* Stands for do_sendfile() without an offset, and drops the references. The files are released only after the system call. */
static ssize_t send_from_position(struct file *out, struct file *in, loff_t *none, size_t n)
{
	loff_t from = SSI_POSITION, to = out->f_pos;
	ssize_t r = -EBADF;

	/* The call must not wait for more room in a named pipe when it has sent something. */
	if (S_ISFIFO(file_inode(out)->i_mode))
		n = min_t(size_t, n, PIPE_BUF);
	if (in->f_mode & FMODE_READ && out->f_mode & FMODE_WRITE)
		r = send_file(in, &from, out, &to, n, 0);
	if (r > 0)
		out->f_pos = to;
	fput(out);
	fput(in);
	return r;
}

/* do_sendfile(out_fd, in_fd, ppos, count) adds `count` to the position of the input, and compares with the output's largest size. */
static void sendfile_begins(struct ftrace_regs *regs)
{
	struct pt_regs *arguments = &arch_ftrace_regs(regs)->regs;
	struct file *in __free(fput) = ARGUMENT(loff_t *, 2) ? NULL : fget(ARGUMENT(int, 1));
	struct file *out __free(fput) = in && ssi_is_regular_proxy(in) ? fget(ARGUMENT(int, 0)) : NULL;

	if (!out || ARGUMENT(ssize_t, 3) < 0)
		return;
	arguments->cx = min_t(size_t, arguments->cx, MAX_RW_COUNT);
	if (file_inode(out)->i_sb->s_maxbytes < MAX_LFS_FILESIZE) {
		arguments->di = (unsigned long)no_free_ptr(out);
		arguments->si = (unsigned long)no_free_ptr(in);
		ftrace_regs_set_instruction_pointer(regs, (unsigned long)send_from_position);
	}
}

/* The mode of fallocate(2) for which an ioctl stands, or 0. */
static int reservation(unsigned int cmd)
{
	switch (cmd) {
	case FS_IOC_RESVSP:
	case FS_IOC_RESVSP64:
		return FALLOC_FL_KEEP_SIZE;
	case FS_IOC_UNRESVSP:
	case FS_IOC_UNRESVSP64:
		return FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE;
	case FS_IOC_ZERO_RANGE:
		return FALLOC_FL_KEEP_SIZE | FALLOC_FL_ZERO_RANGE;
	}
	return 0;
}

static int ioctl(struct file *f, unsigned int fd, unsigned int cmd, void __user *arg)
{
	const s64 pos = vfs_llseek(f, 0, SEEK_CUR);
	struct space_resv space;
	struct ssi_attr a;
	int r = pos < 0 ? pos : ssi_rs_file_getattr(f->private_data, &a);

	if (r)
		return r;
	if (cmd == FIONREAD)
		return put_user(a.size - pos, (int __user *)arg);
	if (cmd == FIOQSIZE)
		return put_user(a.blocks * 512, (loff_t __user *)arg);
	if (copy_from_user(&space, arg, sizeof(space)))
		return -EFAULT;
	if (space.l_whence < SEEK_SET || space.l_whence > SEEK_END)
		return -EINVAL;
	if (space.l_whence != SEEK_SET)
		space.l_start += space.l_whence == SEEK_CUR ? pos : a.size;
	return vfs_fallocate(f, reservation(cmd), space.l_start, space.l_len);
}
DETOUR(ioctl, ssi_is_regular_proxy(ARGUMENT(struct file *, 0)) &&
	      (ARGUMENT(u32, 2) == FIONREAD || ARGUMENT(u32, 2) == FIOQSIZE || reservation(ARGUMENT(u32, 2))))

DETOUR(ssi_far_take_error, ARGUMENT(int, 2) == SO_ERROR && ssi_is_far_sock(ARGUMENT(struct sock *, 0)))

static long fcntl(struct file *f, unsigned int cmd, unsigned int arg)
{
	return ssi_rs_file_fcntl(ssi_file_proxy(f), f, cmd, arg, 0);
}
DETOUR(fcntl, ssi_file_proxy(ARGUMENT(struct file *, 0)))

static void fcntl_begins(struct ftrace_regs *regs)
{
	const u32 cmd = ARGUMENT(u32, 1);

	if ((cmd == F_GETOWN || cmd == F_GETOWN_EX) && !ssi_file_proxy(ARGUMENT(struct file *, 0)))
		ssi_remote_get_owner(ARGUMENT(struct file *, 0), cmd, ARGUMENT(u64, 2));
	if (cmd == F_GETFL || cmd == F_SETFL || (cmd >= F_SETOWN && cmd <= F_GETSIG) || cmd == F_SETOWN_EX || cmd == F_GETOWN_EX)
		ssi_fcntl_share_later(ARGUMENT(struct file *, 0), cmd, ARGUMENT(u64, 2));
}

static void ioctl_begins(struct ftrace_regs *regs)
{
	const u32 cmd = ARGUMENT(u32, 2);

	if (cmd == FIONBIO || cmd == FIOSETOWN || cmd == SIOCSPGRP)
		ssi_fcntl_share_later(ARGUMENT(struct file *, 0), cmd == FIONBIO ? cmd : F_SETOWN, 0);
	to_ioctl(regs);
}

static int get_lease(struct file *f)
{
	return fcntl(f, F_GETLEASE, 0);
}
DETOUR(get_lease, ssi_is_regular_proxy(ARGUMENT(struct file *, 0)))

/* Stands for a system call, and drops the reference to the pipe. */
static long splice(const struct pt_regs *call, struct file *pipe)
{
	const u64 arguments[] = { call->di, call->si, call->dx, call->r10, call->r8, call->r9 };
	const long r = ssi_rs_file_splice(ssi_file_proxy(pipe), call->orig_ax, arguments);

	fput(pipe);
	return r;
}

static struct file *forwarded_pipe(unsigned int fd)
{
	struct file *f __free(fput) = fget(fd);

	return f && ssi_file_proxy(f) && ssi_rs_file_can_splice(ssi_file_proxy(f)) ? no_free_ptr(f) : NULL;
}

static void splice_begins(struct ftrace_regs *regs)
{
	const struct pt_regs *call = ARGUMENT(struct pt_regs *, 0);
	struct file *pipe = forwarded_pipe(call->di);

	if (!pipe && call->orig_ax != __NR_vmsplice)
		pipe = forwarded_pipe(call->orig_ax == __NR_tee ? call->si : call->dx);
	if (!pipe)
		return;
	arch_ftrace_regs(regs)->regs.si = (unsigned long)pipe;
	ftrace_regs_set_instruction_pointer(regs, (unsigned long)splice);
}

/* Sorted by name, as the probe keeps their addresses. There is one probe for all, because each takes long to register. */
static const struct {
	const char *name;
	void (*handler)(struct ftrace_regs *regs);
} detours[] = {
	{ "__x64_sys_splice", splice_begins },
	{ "__x64_sys_tee", splice_begins },
	{ "__x64_sys_vmsplice", splice_begins },
	{ "do_sendfile", sendfile_begins },
	{ "do_splice_direct", to_send_file },
	{ "do_vfs_ioctl", ioctl_begins },
	{ "fcntl_getlease", to_get_lease },
	{ "fcntl_getlk", to_get_lock },
	{ "fcntl_setlk", lock_begins },
	{ "memfd_fcntl", to_fcntl },
	{ "pipe_fcntl", to_fcntl },
	{ "security_file_fcntl", fcntl_begins },
	{ "sk_getsockopt", to_ssi_far_take_error },
	{ "vfs_copy_file_range", to_copy_range },
};

static int entered(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	const struct fprobe_hlist *places = READ_ONCE(fp->hlist_array);

	for (int i = 0; places && i < ARRAY_SIZE(detours); i++)
		if (places->array[i].addr == ip)
			detours[i].handler(regs);
	return 0;
}

static struct fprobe probe = { .entry_handler = entered };
static DEFINE_MUTEX(opening);

/* Registers the probe, unless that is done. */
int ssi_detours_open(void)
{
	const char *names[ARRAY_SIZE(detours)];

	for (int i = 0; i < ARRAY_SIZE(detours); i++) {
		names[i] = detours[i].name;
		if (WARN_ON(i && strcmp(names[i - 1], names[i]) >= 0))
			return -EINVAL;
	}
	guard(mutex)(&opening);
	return probe.hlist_array ? 0 : register_fprobe_syms(&probe, names, ARRAY_SIZE(names));
}

void ssi_detours_close(void)
{
	guard(mutex)(&opening);
	if (probe.hlist_array)
		unregister_fprobe(&probe);
}
