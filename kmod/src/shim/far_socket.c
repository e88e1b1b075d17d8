// SPDX-License-Identifier: GPL-2.0-only
/*
 * Sockets that stand for sockets of another node. The calls of a process are carried out there, and none of them waits there: a
 * process waits here, so that its timeouts and signals work as usual.
 */
#include <linux/file.h>
#include <linux/jiffies.h>
#include <linux/module.h>
#include <linux/net.h>
#include <linux/poll.h>
#include <linux/task_work.h>
#include <net/sock.h>
#include "far_call.h"
#include "far_socket.h"
#include "fasync.h"
#include "sys/fs/file.h"

static void start_signals(struct callback_head *work)
{
	struct far_sock *f = container_of(work, struct far_sock, start);

	spin_lock_bh(&f->sk.sk_lock.slock);
	f->starts = false;
	spin_unlock_bh(&f->sk.sk_lock.slock);
	ssi_rs_file_start_signals(f->proxy);
	/* The file keeps the module loaded, and is released only after this function. */
	fput(f->sk.sk_socket->file);
}

/*
 * No operation of a socket is told about O_ASYNC, but sock_fasync() sets it with the socket locked. This is called when the
 * socket is unlocked, and must not sleep. So the home is asked when the system call returns.
 */
static void far_unlocked(struct sock *sk)
{
	struct far_sock *f = (struct far_sock *)sk;
	struct socket *s = sk->sk_socket;
	const bool was_async = f->is_async;

	f->is_async = s && s->wq.fasync_list;
	if (!f->is_async || was_async || f->starts)
		return;
	init_task_work(&f->start, start_signals);
	f->starts = !task_work_add(current, &f->start, TWA_RESUME);
	if (f->starts)
		get_file(s->file);
}

static struct proto far_proto = {
	.name = "UNUM",
	.owner = THIS_MODULE,
	.release_cb = far_unlocked,
	.obj_size = sizeof(struct far_sock),
};

static const struct proto_ops far_ops;

/* The Rust object of such a socket; NULL for another file. */
void *ssi_far_socket_proxy(struct file *f)
{
	struct socket *s = sock_from_file(f);

	return s && s->ops == &far_ops && s->sk ? far(s)->proxy : NULL;
}

bool ssi_is_far_sock(const struct sock *sk)
{
	return sk->sk_prot == &far_proto;
}

/* Gives the home an error that waits here, as recvmmsg(2) leaves it. Returns the error that still does, or 0. */
int ssi_far_socket_settle(struct file *f)
{
	struct socket *s = sock_from_file(f);
	const int error = ssi_far_socket_proxy(f) ? sock_error(s->sk) : 0;

	if (!error)
		return 0;
	ssi_far_keep_error(s, error);
	return READ_ONCE(s->sk->sk_err);
}

static int far_bind(struct socket *s, struct sockaddr_unsized *name, int length)
{
	return ssi_far_named(s, SSI_SOCKET_BIND, name, length);
}

static int far_connect(struct socket *s, struct sockaddr_unsized *name, int length, int flags)
{
	long timeout = sock_sndtimeo(s->sk, flags & O_NONBLOCK);
	int r, again;

	far(s)->peer_bytes = 0;
	for (;;) {
		r = ssi_far_named(s, SSI_SOCKET_CONNECT, name, length);
		if (r != -EAGAIN || !timeout)
			break;
		r = ssi_far_pause(&timeout);
		if (r)
			return r;
	}
	if (r == -EINPROGRESS && !timeout)
		ssi_rs_file_signal_room(far(s)->proxy);
	/* It may go on with an attempt that a signal has interrupted. */
	if ((r != -EINPROGRESS && r != -EALREADY) || !timeout)
		return r;
	r = ssi_far_wait(s, EPOLLOUT, &timeout);
	if (r)
		return r == -EAGAIN ? -EINPROGRESS : r;
	r = sock_error(s->sk);
	/* The home notes the end of the attempt. */
	again = ssi_far_named(s, SSI_SOCKET_CONNECT, name, length);
	return r ?: again;
}

static int far_sendmsg(struct socket *s, struct msghdr *m, size_t length)
{
	int r = ssi_far_sendmsg(s, m, length);

	if (r == -EAGAIN || (r >= 0 && r < length))
		ssi_rs_file_signal_room(far(s)->proxy);
	return r;
}

static int far_listen(struct socket *s, int backlog)
{
	return ssi_far_plain(s, SSI_SOCKET_LISTEN, backlog);
}

static int far_shutdown(struct socket *s, int how)
{
	return ssi_far_plain(s, SSI_SOCKET_SHUTDOWN, how);
}

static int far_getname(struct socket *s, struct sockaddr *name, int peer)
{
	struct far_sock *f = far(s);
	struct ssi_socket_call *c;
	long r;

	if (peer && f->peer_bytes) {
		memcpy(name, &f->peer, f->peer_bytes);
		return f->peer_bytes;
	}
	c = ssi_far_call_new(0, 0);
	if (!c)
		return -ENOMEM;
	c->flags = peer;
	r = ssi_far_call(s, c, SSI_SOCKET_NAME);
	if (!r) {
		r = c->name_bytes;
		memcpy(name, &c->name, r);
	}
	ssi_far_call_free(c);
	return r;
}

static int far_release(struct socket *s)
{
	struct sock *sk = s->sk;
	void *proxy;

	if (!sk)
		return 0;
	proxy = far(s)->proxy;
	RCU_INIT_POINTER(ssi_rs_file_fasync(proxy)->socket, NULL);
	sock_orphan(sk);
	s->sk = NULL;
	sock_put(sk);
	ssi_rs_file_closed(proxy);
	return 0;
}

/* Makes `s` a socket that stands for the one behind `proxy`, whose reference it takes over unless this fails. */
static int attach(struct socket *s, int family, int protocol, void *proxy, const struct ssi_socket_facts *facts)
{
	struct sock *sk = sk_alloc(&init_net, family, GFP_KERNEL, &far_proto, 0);

	if (!sk)
		return -ENOMEM;
	sock_init_data(s, sk);
	sk->sk_protocol = protocol;
	spin_lock_init(&((struct far_sock *)sk)->un.lock);
	((struct far_sock *)sk)->proxy = proxy;
	rcu_assign_pointer(ssi_rs_file_fasync(proxy)->socket, s);
	/* Options of the level SOL_SOCKET are set there, too. */
	set_bit(SOCK_CUSTOM_SOCKOPT, &s->flags);
	s->state = SS_CONNECTED;
	if (facts)
		ssi_far_learn(sk, facts);
	return 0;
}

static void far_fdinfo(struct seq_file *m, struct socket *s)
{
	if (s->sk)
		ssi_show_node(m, far(s)->proxy);
}

static int far_accept(struct socket *s, struct socket *new, struct proto_accept_arg *arg)
{
	long timeout = sock_rcvtimeo(s->sk, arg->flags & O_NONBLOCK);
	struct ssi_socket_call *c = ssi_far_call_new(sizeof(struct ssi_attr), 0);
	void *proxy;
	long r;

	if (!c)
		return -ENOMEM;
	c->flags = timeout ? 0 : MSG_DONTWAIT;
	for (;;) {
		r = ssi_far_call(s, c, SSI_SOCKET_ACCEPT);
		if (r != -EAGAIN || !timeout)
			break;
		r = ssi_far_wait(s, EPOLLIN, &timeout);
		if (r)
			break;
	}
	if (!r) {
		proxy = ssi_rs_socket_accepted(far(s)->proxy, c->accepted);
		r = IS_ERR(proxy) ? PTR_ERR(proxy) :
				    attach(new, s->sk->sk_family, c->flags_or_protocol, proxy, &c->facts);
		if (!r) {
			ssi_far_learn_inode(new, c);
			far(new)->peer_bytes = c->name_bytes;
			memcpy(&far(new)->peer, &c->name, c->name_bytes);
		} else if (!IS_ERR(proxy)) {
			ssi_rs_file_closed(proxy);
		}
	}
	ssi_far_call_free(c);
	return r;
}

/* Not PF_UNIX: the kernel would take the sockets for its own when it looks for lost ones. */
static const struct proto_ops far_ops = {
	.family = PF_UNSPEC,
	.owner = THIS_MODULE,
	.release = far_release,
	.bind = far_bind,
	.connect = far_connect,
	.socketpair = sock_no_socketpair,
	.accept = far_accept,
	.getname = far_getname,
	.poll = ssi_far_poll,
	.ioctl = ssi_far_ioctl,
	.listen = far_listen,
	.shutdown = far_shutdown,
	.setsockopt = ssi_far_setsockopt,
	.getsockopt = ssi_far_getsockopt,
	/* Without this, the option SO_PEEK_OFF cannot be read. */
	.set_peek_off = sk_set_peek_off,
	.sendmsg = far_sendmsg,
	.recvmsg = ssi_far_recvmsg,
	.mmap = sock_no_mmap,
	.show_fdinfo = far_fdinfo,
};

/* A file for a socket of another node. Takes over the caller's reference to `proxy`, unless it fails. */
struct file *ssi_far_socket_new(int family, int type, int protocol, u32 flags, void *proxy)
{
	struct socket *s;
	struct file *f;
	int r = sock_create_lite(family, type, protocol, &s);

	if (r)
		return ERR_PTR(r);
	r = attach(s, family, protocol, proxy, NULL);
	if (r) {
		sock_release(s);
		return ERR_PTR(r);
	}
	__module_get(THIS_MODULE);
	s->ops = &far_ops;
	/* Not released together with the socket if there is no file. */
	ssi_rs_file_get(proxy);
	f = sock_alloc_file(s, flags, NULL);
	if (IS_ERR(f))
		return f;
	ssi_rs_file_put(proxy);
	ssi_far_plain(s, SSI_SOCKET_LOOK, SSI_KEEP_ERROR);
	return f;
}

int ssi_far_sockets_open(void)
{
	return proto_register(&far_proto, 0);
}

void ssi_far_sockets_close(void)
{
	proto_unregister(&far_proto);
}
