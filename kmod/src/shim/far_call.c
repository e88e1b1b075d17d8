// SPDX-License-Identifier: GPL-2.0-only
/* How a socket that stands for one of another node makes calls there, and waits here. */
#include <linux/cred.h>
#include <linux/fs_struct.h>
#include <linux/pid.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/slab.h>
#include <net/sock.h>
#include <net/tcp_states.h>
#include "far_call.h"
#include "far_socket.h"
#include "sys/fs/file.h"
#include "sys/net/socket.h"
#include "sys/net/timeout.h"
#include "sys/task/task.h"

/* How long to wait before the next attempt to connect to a unix socket whose queue is full, ms. */
#define FULL_MS 10

/* Others may look at these fields meanwhile, as they may in any socket. */
static void mirror(struct sock *sk, const struct ssi_socket_facts *f)
{
	if (f->error)
		WRITE_ONCE(sk->sk_err, f->error);
	sk->sk_flags = (sk->sk_flags & ~SSI_SOCKET_FLAGS) | (f->flags & SSI_SOCKET_FLAGS);
	WRITE_ONCE(sk->sk_rcvtimeo, ssi_timeout_of(f->rcvtimeo_ms));
	WRITE_ONCE(sk->sk_sndtimeo, ssi_timeout_of(f->sndtimeo_ms));
	WRITE_ONCE(sk->sk_state, f->state);
	WRITE_ONCE(sk->sk_sndbuf, f->sndbuf);
	WRITE_ONCE(sk->sk_rcvbuf, f->rcvbuf);
	WRITE_ONCE(sk->sk_rcvlowat, f->rcvlowat);
	WRITE_ONCE(sk->sk_priority, f->priority);
	WRITE_ONCE(sk->sk_mark, f->mark);
	WRITE_ONCE(sk->sk_lingertime, (unsigned long)f->linger * HZ);
	WRITE_ONCE(sk->sk_bound_dev_if, f->interface);
	sk->sk_reuse = f->reuse & 15;
	sk->sk_reuseport = f->reuse >> 4 & 1;
	sk->sk_scm_recv_flags = f->accepts;
	if (f->cookie)
		atomic64_set(&sk->sk_cookie, f->cookie);
	WRITE_ONCE(sk->sk_max_pacing_rate, f->pacing);
	sk->sk_no_check_tx = f->sums;
	sk->sk_userlocks = f->locks & SOCK_BUF_LOCK_MASK;
	WRITE_ONCE(sk->sk_tsflags, f->stamps);
	WRITE_ONCE(sk->sk_bind_phc, f->clock);
	WRITE_ONCE(sk->sk_peek_off, f->peek_off);
	WRITE_ONCE(sk->sk_ll_usec, f->polls);
}

/* Notes here what getsockopt(2) reads without asking the home. */
void ssi_far_learn(struct sock *sk, const struct ssi_socket_facts *f)
{
	mirror(sk, f);
	if (sk->sk_family == PF_UNIX && f->peer_pid && !READ_ONCE(sk->sk_peer_cred))
		ssi_peer_set(sk, f->peer_pid, f->peer_uid, f->peer_gid);
}

/* Notes the protocol and what fstat(2) reads, if the answer has them. That of an earlier release has no data. */
void ssi_far_learn_inode(struct socket *s, const struct ssi_socket_call *c)
{
	const struct ssi_attr *a = (const struct ssi_attr *)c->data;
	struct inode *inode = SOCK_INODE(s);

	if (c->data_bytes != sizeof(*a))
		return;
	s->sk->sk_protocol = c->flags_or_protocol;
	inode->i_ino = a->ino;
	inode->i_mode = S_IFSOCK | (a->mode & 07777);
	i_uid_write(inode, a->uid);
	i_gid_write(inode, a->gid);
}

/* Whether the call names a unix socket by its path. */
static bool has_path(const struct socket *s, const struct ssi_socket_call *c)
{
	const struct sockaddr_un *name = (const struct sockaddr_un *)&c->name;

	return s->sk->sk_family == PF_UNIX && c->name_bytes > offsetof(struct sockaddr_un, sun_path) && name->sun_path[0];
}

long ssi_far_call(struct socket *s, struct ssi_socket_call *c, u32 op)
{
	long r;

	if (!s->file)
		return -EBADF;
	/* At home, the path would lead out of the directory in which the caller is shut. */
	if (has_path(s, c) && ssi_has_other_paths())
		return -EACCES;
	c->op = op;
	/*
	 * The other end of these may ask who the caller is. Some options are read in its memory. While the process arrives, its
	 * deputy cannot do anything yet.
	 */
	c->personal = op != SSI_SOCKET_LOOK && (s->sk->sk_family == PF_UNIX || s->sk->sk_family == PF_NETLINK ||
						op == SSI_SOCKET_GET || op == SSI_SOCKET_IOCTL);
	c->uid = from_kuid(&init_user_ns, current_euid());
	c->gid = from_kgid(&init_user_ns, current_egid());
	/* In a user namespace of its own, the caller has capabilities that mean nothing at home. */
	c->capabilities = current_user_ns() == &init_user_ns ? current_cred()->cap_effective.val : 0;
	r = ssi_rs_socket_call(far(s)->proxy, s->file, c);
	/* A socket that was accepted has facts of its own. */
	if (c->facts.sndbuf && op != SSI_SOCKET_ACCEPT)
		ssi_far_learn(s->sk, &c->facts);
	return r;
}

struct ssi_socket_call *ssi_far_call_new(u32 data, u32 control)
{
	struct ssi_socket_call *c = kzalloc(sizeof(*c) + control, GFP_KERNEL);

	if (!c)
		return NULL;
	c->data = kvzalloc(max(data, 1), GFP_KERNEL);
	if (!c->data) {
		kfree(c);
		return NULL;
	}
	c->control = (u8 *)(c + 1);
	c->data_room = data;
	c->control_room = control;
	return c;
}

void ssi_far_call_free(struct ssi_socket_call *c)
{
	ssi_passed_put(c);
	kvfree(c->data);
	kfree(c);
}

/* A call that has no data but a plain argument. */
long ssi_far_plain(struct socket *s, u32 op, u32 argument)
{
	struct ssi_socket_call *c = ssi_far_call_new(sizeof(struct ssi_attr), 0);
	long r;

	if (!c)
		return -ENOMEM;
	c->flags = argument;
	r = ssi_far_call(s, c, op);
	ssi_far_learn_inode(s, c);
	ssi_far_call_free(c);
	return r;
}

long ssi_far_named(struct socket *s, u32 op, const void *name, int length)
{
	struct ssi_socket_call *c;
	long r;

	if (length < 0 || length > sizeof(c->name))
		return -EINVAL;
	c = ssi_far_call_new(0, 0);
	if (!c)
		return -ENOMEM;
	memcpy(&c->name, name, length);
	c->name_bytes = length;
	/* A new unix socket has a file. */
	if (op == SSI_SOCKET_BIND)
		c->flags = current_umask();
	r = ssi_far_call(s, c, op);
	ssi_far_call_free(c);
	return r;
}

/* Leaves an error for the next call: at home, where it outlives a move, or else here. */
void ssi_far_keep_error(struct socket *s, int error)
{
	if (ssi_far_plain(s, SSI_SOCKET_LOOK, -error) <= 0)
		WRITE_ONCE(s->sk->sk_err, -error);
}

/* Which events are there now. With `notify`, whoever waits at the head is woken when more come. */
static __poll_t events_of(struct socket *s, __poll_t wanted, bool notify, bool *has_error)
{
	struct sock *sk = s->sk;
	__poll_t m = (__force __poll_t)ssi_rs_file_poll(far(s)->proxy, s->file, (__force u32)wanted, notify);

	/* EPOLLERR also stands for the queue of errors. The end of an attempt to connect changes the facts. */
	*has_error = (m & EPOLLERR || (m && READ_ONCE(sk->sk_state) == TCP_SYN_SENT)) &&
		     ssi_far_plain(s, SSI_SOCKET_LOOK, SSI_KEEP_ERROR) > 0;
	*has_error |= READ_ONCE(sk->sk_err) != 0;
	return *has_error ? m | EPOLLERR : m;
}

__poll_t ssi_far_poll(struct file *f, struct socket *s, poll_table *pt)
{
	wait_queue_head_t *head = ssi_rs_file_poll_head(far(s)->proxy);
	bool has_error;

	poll_wait(f, head, pt);
	return events_of(s, poll_requested_events(pt), waitqueue_active(head), &has_error);
}

/* Nothing tells when there is room in the queue of a unix socket. Returns like ssi_far_wait(). */
int ssi_far_pause(long *timeout)
{
	const long step = min_t(long, *timeout, msecs_to_jiffies(FULL_MS));
	const long slept = step - schedule_timeout_interruptible(step);

	if (!*timeout)
		return -EAGAIN;
	if (*timeout != MAX_SCHEDULE_TIMEOUT)
		*timeout -= slept;
	return signal_pending(current) ? sock_intr_errno(*timeout) : 0;
}

/* Waits until one of the events is there. Returns EAGAIN when the time is over, or the errno of a call that a signal ends. */
int ssi_far_wait(struct socket *s, __poll_t events, long *timeout)
{
	wait_queue_head_t *head = ssi_rs_file_poll_head(far(s)->proxy);
	DEFINE_WAIT_FUNC(wait, woken_wake_function);
	bool has_error;
	__poll_t now;
	int r = 0;

	add_wait_queue(head, &wait);
	while (!r) {
		now = events_of(s, events, true, &has_error);
		if (now & (events | EPOLLHUP) || has_error)
			break;
		if (!*timeout)
			r = -EAGAIN;
		else if (signal_pending(current))
			r = sock_intr_errno(*timeout);
		else if (now & EPOLLERR)
			/* Only the queue of errors has something, which ends no call. */
			r = ssi_far_pause(timeout);
		else
			*timeout = wait_woken(&wait, TASK_INTERRUPTIBLE, *timeout);
	}
	remove_wait_queue(head, &wait);
	return r;
}
