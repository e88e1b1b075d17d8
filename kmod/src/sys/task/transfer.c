// SPDX-License-Identifier: GPL-2.0-only
/*
 * The system call from which the caller returns, and transfers between its memory and its files. The system calls themselves are
 * not exported, so these functions call what is below them, with the same checks.
 */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fsnotify.h>
#include <linux/mm.h>
#include <linux/pipe_fs_i.h>
#include <linux/random.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/sched/xacct.h>
#include <linux/splice.h>
#include <linux/tty.h>
#include <linux/uio.h>
#include <net/sock.h>
#include <asm/compat.h>
#include <asm/unistd.h>
#include "../../../private/copies.h"
#include "sys/fs/file.h"
#include "transfer.h"

/* Returns false unless the caller is about to return from a 64-bit system call. */
bool ssi_returning_get(struct ssi_returning *r)
{
	const struct pt_regs *regs = current_pt_regs();

	*r = (struct ssi_returning){ regs->orig_ax, regs->ax, { regs->di, regs->si, regs->dx, regs->r10, regs->r8, regs->r9 } };
	/* Before a restart, ax has the number again. A count may be equal to that: then ip is still in cx, except with FRED. */
	return (long)regs->orig_ax >= 0 && (regs->ax != regs->orig_ax || regs->cx == regs->ip) && !in_ia32_syscall();
}

void ssi_returning_set(u64 number, u64 result)
{
	current_pt_regs()->orig_ax = number;
	current_pt_regs()->ax = result;
}

/* If the last system call of another thread is recvmsg(2): the address of its header, and msg_controllen. Waits for no page. */
u64 ssi_control_room(struct task_struct *t, u64 *header)
{
	u64 room;

	/* A task that has its memory also has its stack. */
	task_lock(t);
	*header = t->mm && READ_ONCE(task_pt_regs(t)->orig_ax) == __NR_recvmsg ? READ_ONCE(task_pt_regs(t)->si) : 0;
	task_unlock(t);
	return *header && access_process_vm(t, *header + offsetof(struct user_msghdr, msg_controllen), &room, sizeof(room),
					    FOLL_NOFAULT) == sizeof(room) ? room : 0;
}

void ssi_interrupt_clear(void)
{
	clear_notify_signal();
}

/* Whether a signal interrupts the caller. Drops those that it ignores, which were queued only because they were blocked. */
bool ssi_has_signal(void)
{
	struct sighand_struct *h = current->sighand;
	kernel_siginfo_t info;
	enum pid_type type;
	sigset_t kept;
	int sig;

	if (!task_sigpending(current) || current->ptrace)
		return task_sigpending(current);
	spin_lock_irq(&h->siglock);
	kept = current->blocked;
	for (sig = 1; sig <= _NSIG; sig++) {
		const __sighandler_t handler = h->action[sig - 1].sa.sa_handler;

		if (handler != SIG_IGN && !(handler == SIG_DFL && sig_kernel_ignore(sig)))
			sigaddset(&kept, sig);
	}
	while (dequeue_signal(&kept, &info, &type))
		;
	spin_unlock_irq(&h->siglock);
	return task_sigpending(current);
}

/* The bytes that wait in a pseudoterminal, a console or a serial line of this node that is not in canonical mode. */
int ssi_terminal_unread(struct file *f)
{
	const dev_t device = file_inode(f)->i_rdev;
	struct tty_struct *tty;
	struct tty_ldisc *ld;
	int r = -ENOTTY;

	if (!S_ISCHR(file_inode(f)->i_mode) || ssi_rs_is_proxy(f) || !f->private_data ||
	    (MAJOR(device) != UNIX98_PTY_SLAVE_MAJOR && MAJOR(device) != TTY_MAJOR && device != MKDEV(TTYAUX_MAJOR, 0)))
		return r;
	tty = ((struct tty_file_private *)f->private_data)->tty;
	ld = tty_hung_up_p(f) ? NULL : tty_ldisc_ref_wait(tty);
	if (!ld)
		return -EIO;
	scoped_guard(rwsem_write, &tty->termios_rwsem) {
		const struct n_tty_data *d = tty->disc_data;

		if (ld->ops->num == N_TTY && !L_ICANON(tty))
			r = d->commit_head - d->read_tail;
	}
	tty_ldisc_deref(ld);
	return r;
}

/* Leaves `d` as it is if there is no such descriptor. */
void ssi_descriptor_get(u32 fd, struct ssi_descriptor *d)
{
	CLASS(fd, f)(fd);
	const struct socket *s;

	if (fd_empty(f))
		return;
	s = sock_from_file(fd_file(f));
	d->mode = file_inode(fd_file(f))->i_mode;
	d->device = new_encode_dev(file_inode(fd_file(f))->i_rdev);
	d->flags = fd_file(f)->f_flags;
	d->socket_type = s ? s->type : 0;
	d->least = s && s->sk ? READ_ONCE(s->sk->sk_rcvlowat) : 0;
	d->socket_family = s && s->sk ? s->sk->sk_family : 0;
}

/* recvmmsg(2) keeps an interruption as the error of the socket. */
void ssi_socket_interrupt_clear(u32 fd)
{
	CLASS(fd, f)(fd);
	struct socket *s = fd_empty(f) ? NULL : sock_from_file(fd_file(f));

	if (s && s->sk) {
		cmpxchg(&s->sk->sk_err, ERESTARTSYS, 0);
		cmpxchg(&s->sk->sk_err, EINTR, 0);
	}
}

/* Returns the number of bytes. The caller frees *vector. */
static ssize_t import(const struct ssi_buffers *b, bool is_write, struct iovec **vector, struct iov_iter *i)
{
	const int direction = is_write ? ITER_SOURCE : ITER_DEST;

	if (!b->is_vector)
		return import_ubuf(direction, u64_to_user_ptr(b->at), b->count, i) ?: (ssize_t)iov_iter_count(i);
	if (b->count > UIO_MAXIOV)
		return -EMSGSIZE;
	if (b->count <= 1) {
		struct iovec one = {};

		if (b->count && copy_from_user(&one, u64_to_user_ptr(b->at), sizeof(one)))
			return -EFAULT;
		return import_ubuf(direction, one.iov_base, one.iov_len, i) ?: (ssize_t)iov_iter_count(i);
	}
	return import_iovec(direction, u64_to_user_ptr(b->at), b->count, 0, vector, i);
}

ssize_t ssi_buffers_bytes(const struct ssi_buffers *b)
{
	struct iovec *vector __free(kfree) = NULL;
	struct iov_iter i;

	return import(b, true, &vector, &i);
}

static int through_socket(struct socket *s, bool is_write, struct msghdr *m, u32 flags)
{
	int r;

	flags &= ~(MSG_INTERNAL_SENDMSG_FLAGS | MSG_CMSG_COMPAT);
	m->msg_flags = is_write ? flags : flags & MSG_CMSG_CLOEXEC;
	r = is_write ? sock_sendmsg(s, m) : sock_recvmsg(s, m, flags);
	/* A call that has transferred something leaves the error of the connection to the next one. */
	if (s->sk && (r == -ECONNRESET || r == -ETIMEDOUT || r == -ECONNREFUSED || r == -EHOSTUNREACH))
		cmpxchg(&s->sk->sk_err, 0, -r);
	return r;
}

/* Continues recvmsg(2). Its control messages take the place of those that the call has got so far. */
static int receive_rest(struct socket *s, struct msghdr *m, const struct ssi_buffers *b, u32 flags)
{
	struct user_msghdr __user *at = u64_to_user_ptr(b->header);
	void __user *control;
	int r;

	if (get_user(control, &at->msg_control))
		return -EFAULT;
	m->msg_control_is_user = true;
	m->msg_control_user = control;
	m->msg_controllen = b->control_room;
	r = through_socket(s, false, m, flags);
	if (r <= 0)
		return r;
	return put_user(m->msg_flags, &at->msg_flags) ?: put_user(m->msg_control_user - control, &at->msg_controllen) ?: r;
}

/* Reads or writes a file without a position, with the bytes of the buffers from `skip` to `end`. `flags` are MSG_*. */
ssize_t ssi_transfer(u32 fd, bool is_write, const struct ssi_buffers *b, u64 skip, u64 end, u32 flags)
{
	struct iovec *vector __free(kfree) = NULL;
	struct msghdr m = {};
	ssize_t r = import(b, is_write, &vector, &m.msg_iter);
	CLASS(fd, f)(fd);

	if (r < 0)
		return r;
	if (fd_empty(f) || S_ISREG(file_inode(fd_file(f))->i_mode))
		return -EBADF;
	iov_iter_truncate(&m.msg_iter, end);
	iov_iter_advance(&m.msg_iter, skip);
	if (sock_from_file(fd_file(f)) && b->header && !is_write)
		return receive_rest(sock_from_file(fd_file(f)), &m, b, flags);
	if (sock_from_file(fd_file(f)))
		return through_socket(sock_from_file(fd_file(f)), is_write, &m, flags);
	r = is_write ? vfs_iter_write(fd_file(f), &m.msg_iter, NULL, flags & MSG_NOSIGNAL ? RWF_NOSIGNAL : 0) :
		       vfs_iter_read(fd_file(f), &m.msg_iter, NULL, 0);
	if (r > 0 && is_write)
		add_wchar(current, r);
	else if (r > 0)
		add_rchar(current, r);
	return r;
}

static int send_message(struct socket *s, const struct user_msghdr *u, struct msghdr *m, u32 flags)
{
	void *control __free(kfree) = NULL;

	if (!m->msg_namelen)
		m->msg_name = NULL;
	else if (copy_from_user(m->msg_name, u->msg_name, m->msg_namelen))
		return -EFAULT;
	if (u->msg_controllen > PAGE_SIZE)
		return -ENOBUFS;
	if (u->msg_controllen)
		control = memdup_user(u->msg_control, u->msg_controllen);
	if (IS_ERR(control))
		return PTR_ERR(control);
	m->msg_control = control;
	return through_socket(s, true, m, flags | (u->msg_flags & MSG_EOR));
}

static int receive_message(struct socket *s, const struct user_msghdr *u, struct user_msghdr __user *at, struct msghdr *m,
			   u32 flags)
{
	const u32 room = m->msg_namelen;
	int r;

	m->msg_namelen = 0;
	m->msg_control_is_user = true;
	m->msg_control_user = u->msg_control;
	r = through_socket(s, false, m, flags);
	if (r < 0)
		return r;
	if (u->msg_name && (copy_to_user(u->msg_name, m->msg_name, min_t(u32, room, m->msg_namelen)) ||
			    put_user(m->msg_namelen, &at->msg_namelen)))
		return -EFAULT;
	return put_user(m->msg_flags, &at->msg_flags) ?: put_user(m->msg_control_user - u->msg_control, &at->msg_controllen) ?: r;
}

/* Like sendmsg(2) or recvmsg(2). */
ssize_t ssi_transfer_message(u32 fd, bool is_write, u64 at, u32 flags)
{
	CLASS(fd, f)(fd);
	struct socket *s = fd_empty(f) ? NULL : sock_from_file(fd_file(f));
	struct iovec *vector __free(kfree) = NULL;
	struct sockaddr_storage name = {};
	struct msghdr m = { .msg_name = &name };
	struct user_msghdr u;
	ssize_t r;

	if (!s)
		return -ENOTSOCK;
	if (copy_from_user(&u, u64_to_user_ptr(at), sizeof(u)))
		return -EFAULT;
	if (u.msg_name && u.msg_namelen < 0)
		return -EINVAL;
	m.msg_namelen = u.msg_name ? min_t(u32, u.msg_namelen, sizeof(name)) : 0;
	m.msg_controllen = u.msg_controllen;
	r = import(&(struct ssi_buffers){ (unsigned long)u.msg_iov, u.msg_iovlen, true }, is_write, &vector, &m.msg_iter);
	if (r < 0)
		return r;
	return is_write ? send_message(s, &u, &m, flags) : receive_message(s, &u, u64_to_user_ptr(at), &m, flags);
}

/* The offset at an address of the caller, or the position of the file if that is 0. */
static int offset_get(struct file *f, u64 at, loff_t *offset)
{
	*offset = f->f_pos;
	return at ? get_user(*offset, (loff_t __user *)at) : 0;
}

static int offset_put(struct file *f, u64 at, loff_t offset)
{
	if (at)
		return put_user(offset, (loff_t __user *)at);
	f->f_pos = offset;
	return 0;
}

/* Like copy_file_range(2) or sendfile(2). */
ssize_t ssi_transfer_files(u32 from, u64 from_at, u32 to, u64 to_at, u64 bytes, bool is_copy)
{
	CLASS(fd, in)(from);
	CLASS(fd, out)(to);
	struct file *source = fd_file(in), *sink = fd_file(out);
	loff_t read_at, write_at;
	ssize_t r;

	if (!source || !sink || !(source->f_mode & FMODE_READ) || !(sink->f_mode & FMODE_WRITE))
		return -EBADF;
	if (from_at && !(source->f_mode & FMODE_PREAD))
		return -ESPIPE;
	if (offset_get(source, from_at, &read_at) || offset_get(sink, to_at, &write_at))
		return -EFAULT;
	if (is_copy)
		r = vfs_copy_file_range(source, read_at, sink, write_at, bytes, 0);
	else
		r = rw_verify_area(READ, source, &read_at, bytes) ?: rw_verify_area(WRITE, sink, &write_at, bytes) ?:
		    do_splice_direct(source, &read_at, sink, &write_at, bytes, 0);
	if (r <= 0)
		return r;
	if (is_copy) {
		read_at += r;
		write_at += r;
	} else {
		add_rchar(current, r);
		add_wchar(current, r);
		fsnotify_modify(sink);
	}
	return offset_put(source, from_at, read_at) ?: offset_put(sink, to_at, write_at) ?: r;
}

/* Like splice(2) from a pipe of this node to a file that is none. */
ssize_t ssi_transfer_pipe(u32 from, u32 to, u64 to_at, u64 bytes, u32 flags)
{
	CLASS(fd, in)(from);
	CLASS(fd, out)(to);
	struct file *source = fd_file(in), *sink = fd_file(out);
	struct pipe_inode_info *pipe = source && S_ISFIFO(file_inode(source)->i_mode) ? file_inode(source)->i_pipe : NULL;
	loff_t write_at;
	ssize_t r;

	if (!pipe || source->private_data != pipe || !sink || !(source->f_mode & FMODE_READ) || !(sink->f_mode & FMODE_WRITE))
		return -EBADF;
	if (pipe_has_watch_queue(pipe) || S_ISFIFO(file_inode(sink)->i_mode) || !sink->f_op->splice_write ||
	    sink->f_flags & O_APPEND || (to_at && !(sink->f_mode & FMODE_PWRITE)))
		return -EINVAL;
	r = offset_get(sink, to_at, &write_at) ?: rw_verify_area(WRITE, sink, &write_at, bytes);
	if (r)
		return r;
	file_start_write(sink);
	r = sink->f_op->splice_write(pipe, sink, &write_at, bytes, flags & SPLICE_F_ALL);
	file_end_write(sink);
	if (r <= 0)
		return r;
	fsnotify_modify(sink);
	return offset_put(sink, to_at, write_at) ?: r;
}

/* Like getrandom(2), for at most 256 bytes. */
ssize_t ssi_transfer_random(u64 at, u64 bytes)
{
	u8 block[256];

	bytes = min_t(u64, bytes, sizeof(block));
	get_random_bytes(block, bytes);
	bytes -= copy_to_user(u64_to_user_ptr(at), block, bytes);
	memzero_explicit(block, sizeof(block));
	cond_resched();
	return bytes ?: -EFAULT;
}
