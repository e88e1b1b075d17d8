// SPDX-License-Identifier: GPL-2.0-only
/* Calls of a process on another node on a socket of this one. None of them waits for long: the caller does, where it runs. */
#include <linux/cred.h>
#include <linux/file.h>
#include <linux/fs_struct.h>
#include <linux/memcontrol.h>
#include <linux/module.h>
#include <linux/net.h>
#include <linux/pid.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/uaccess.h>
#include <net/inet_connection_sock.h>
#include <net/sock.h>
#include <net/tcp.h>
#include "far_socket.h"
#include "sys/fs/file.h"
#include "sys/net/socket.h"
#include "sys/net/timeout.h"
#include "sys/task/task.h"

/* The user that owns nothing. */
#define NOBODY 65534

/* For how many calls a TCP socket has room: one is answered, two are sent ahead, and the peer sends the others meanwhile. */
#define CALLS_IN_WINDOW 6

/* How long a call waits here for data, ms. Signals and a move of the caller are delayed by that. */
#define SOON_MS 4

/*
 * The family of a socket that another node can use through this one, 0 for any other. Some keep parts of their state in the memory
 * of the process.
 */
u32 ssi_socket_family(struct file *f, u32 *type_and_protocol)
{
	struct socket *s = sock_from_file(f);
	const struct sock *sk = s ? s->sk : NULL;
	bool can;

	if (!sk)
		return 0;
	switch (sk->sk_family) {
	case PF_UNIX:
	case PF_NETLINK:
		can = true;
		break;
	case PF_INET:
	case PF_INET6:
		can = !sk_is_tcp(sk) || !inet_csk_has_ulp(sk);
		/* Its options contain addresses in memory, and create descriptors. */
		can = can && (sk->sk_protocol != IPPROTO_SCTP || sk->sk_type == SOCK_RAW);
		break;
	default:
		can = false;
	}
	/* Only here could a program read it back. */
	can = can && !rcu_access_pointer(sk->sk_filter);
	*type_and_protocol = sk->sk_type | (u32)sk->sk_protocol << 4;
	return can && !sock_flag(sk, SOCK_ZEROCOPY) ? sk->sk_family : 0;
}

/*
 * The caller may have given up rights since it left its deputy, and a socket may have been opened by somebody who has more. So
 * each call is made with the rights of the caller, but never with more than there are. Returns the old credentials, NULL if they
 * stay, or an errno.
 */
const struct cred *ssi_socket_act_as(u32 caller, u32 group, u64 capabilities)
{
	const struct cred *now = current_cred();
	const u64 rights = now->cap_effective.val & capabilities;
	kuid_t uid = make_kuid(&init_user_ns, caller);
	kgid_t gid = make_kgid(&init_user_ns, group);
	struct cred *new;
	bool is_same;

	/* It has gained rights where it runs, but not here. */
	if (uid_eq(uid, GLOBAL_ROOT_UID) && !uid_eq(now->euid, uid))
		return NULL;
	if (uid_eq(now->euid, uid) && gid_eq(now->egid, gid) && rights == now->cap_effective.val)
		return NULL;
	if (!uid_valid(uid) || !gid_valid(gid))
		return ERR_PTR(-EPERM);
	if (uid_eq(now->euid, uid) && !gid_eq(now->egid, gid) && !in_egroup_p(gid))
		gid = KGIDT_INIT(NOBODY);
	/* Neither user may have the rights of the other. */
	if (!uid_eq(now->euid, uid) && !uid_eq(now->euid, GLOBAL_ROOT_UID)) {
		uid = KUIDT_INIT(NOBODY);
		gid = KGIDT_INIT(NOBODY);
	}
	is_same = uid_eq(now->euid, uid) && gid_eq(now->egid, gid);
	new = is_same ? prepare_creds() : ssi_creds_without_groups();
	if (!new)
		return ERR_PTR(-ENOMEM);
	if (!is_same) {
		new->uid = new->euid = new->suid = new->fsuid = uid;
		new->gid = new->egid = new->sgid = new->fsgid = gid;
	}
	new->cap_effective.val = rights;
	return override_creds(new);
}

static void note_facts(struct sock *sk, struct ssi_socket_facts *f)
{
	f->flags = sk->sk_flags & SSI_SOCKET_FLAGS;
	f->rcvtimeo_ms = ssi_ms_of(sk->sk_rcvtimeo);
	f->sndtimeo_ms = ssi_ms_of(sk->sk_sndtimeo);
	f->state = sk->sk_state;
	f->sndbuf = sk->sk_sndbuf;
	f->rcvbuf = sk->sk_rcvbuf;
	f->rcvlowat = sk->sk_rcvlowat;
	f->priority = sk->sk_priority;
	f->mark = sk->sk_mark;
	f->linger = jiffies_to_msecs(min_t(unsigned long, sk->sk_lingertime, MAX_JIFFY_OFFSET)) / 1000;
	f->interface = sk->sk_bound_dev_if;
	f->reuse = sk->sk_reuse | sk->sk_reuseport << 4;
	f->accepts = sk->sk_scm_recv_flags;
	f->cookie = atomic64_read(&sk->sk_cookie);
	f->pacing = sk->sk_max_pacing_rate;
	f->sums = sk->sk_no_check_tx;
	f->locks = sk->sk_userlocks & SOCK_BUF_LOCK_MASK;
	f->stamps = sk->sk_tsflags;
	f->clock = sk->sk_bind_phc;
	f->peek_off = sk->sk_peek_off;
	f->polls = sk->sk_ll_usec;
	ssi_peer_get(sk, &f->peer_pid, &f->peer_uid, &f->peer_gid);
}

/* Returns the protocol of a socket, and its attributes as data if the caller has room for them. */
static void note_inode(struct file *f, struct ssi_socket_call *c)
{
	c->flags_or_protocol = sock_from_file(f)->sk->sk_protocol;
	if (c->data_room >= sizeof(struct ssi_attr) && !ssi_file_getattr(f, (struct ssi_attr *)c->data))
		c->data_bytes = sizeof(struct ssi_attr);
}

/* Descriptors that come with a message are those of the caller, which `has_caller` says. */
static long send(struct socket *s, struct ssi_socket_call *c, bool has_caller)
{
	struct kvec v = { .iov_base = c->data, .iov_len = c->data_bytes };
	struct msghdr m = {
		.msg_name = c->name_bytes ? &c->name : NULL,
		.msg_namelen = c->name_bytes,
		.msg_control = c->control_bytes ? c->control : NULL,
		.msg_controllen = c->control_bytes,
		.msg_flags = c->flags | MSG_DONTWAIT | MSG_NOSIGNAL,
	};

	long r;

	if (!c->file_count)
		return kernel_sendmsg(s, &m, &v, 1, c->data_bytes);
	if (!has_caller)
		return -EOPNOTSUPP;
	r = ssi_passed_give(c, true) ?: kernel_sendmsg(s, &m, &v, 1, c->data_bytes);
	ssi_passed_close(c);
	return r;
}

/* The kernel writes some control messages only to the memory of a process. `scratch` is that of the caller, or NULL. */
static long receive(struct socket *s, struct ssi_socket_call *c, void __user *scratch)
{
	/* Only a process can receive files. */
	const u32 control = scratch || s->sk->sk_family != PF_UNIX ? c->control_room : 0;
	struct kvec v = { .iov_base = c->data, .iov_len = c->data_room };
	struct msghdr m = { .msg_name = &c->name, .msg_controllen = control };
	long r;

	if (control && scratch) {
		m.msg_control_user = scratch;
		m.msg_control_is_user = true;
	} else if (control) {
		m.msg_control = c->control;
	}
	iov_iter_kvec(&m.msg_iter, ITER_DEST, &v, 1, c->data_room);
	r = sock_recvmsg(s, &m, (c->flags & ~MSG_WAITALL) | MSG_DONTWAIT);
	/* The kernel ends the waits of others when a socket is shut down, but nobody waits here. */
	if (r == -EAGAIN && !(c->flags & (MSG_DONTWAIT | MSG_ERRQUEUE)) &&
	    (READ_ONCE(s->sk->sk_shutdown) & RCV_SHUTDOWN))
		return 0;
	if (r < 0)
		return r;
	/* With MSG_TRUNC, there may be less than that. */
	c->data_bytes = c->data_room - iov_iter_count(&m.msg_iter);
	c->name_bytes = m.msg_namelen;
	c->flags_or_protocol = m.msg_flags;
	c->control_bytes = control - m.msg_controllen;
	if (c->control_bytes && scratch) {
		if (copy_from_user(c->control, scratch, c->control_bytes))
			return -EFAULT;
		if (s->sk->sk_family == PF_UNIX)
			ssi_passed_take(c, false);
	}
	return r;
}

/*
 * Like receive(), for a thread of the pool and a caller that would wait. If nothing is there, the next request of a busy peer is
 * about to come. Waiting a moment for it here saves the caller two round trips.
 */
static long receive_soon(struct socket *s, struct ssi_socket_call *c)
{
	DEFINE_WAIT_FUNC(wait, woken_wake_function);
	long r;

	add_wait_queue(&s->wq.wait, &wait);
	r = receive(s, c, NULL);
	/* A signal means that the caller was killed. The data is left to others then. */
	if (r == -EAGAIN && wait_woken(&wait, TASK_INTERRUPTIBLE, msecs_to_jiffies(SOON_MS) + 1) && !signal_pending(current))
		r = receive(s, c, NULL);
	remove_wait_queue(&s->wq.wait, &wait);
	return r;
}

/* `umask` is that of the caller. Only a deputy, which has its own, may have another one. */
static long bind(struct socket *s, struct sockaddr_unsized *name, u32 bytes, int umask)
{
	const int own = current_umask();
	long r;

	if (umask != own)
		current->fs->umask = umask & 0777;
	r = kernel_bind(s, name, bytes);
	if (umask != own)
		current->fs->umask = own;
	return r;
}

/*
 * kernel_accept() would not do: it gives the new socket the operations of the listener afterwards. A listener of MPTCP returns a
 * socket of TCP if the peer knows only that.
 */
static int take_connection(struct socket *s, struct socket **new)
{
	const struct proto_ops *ops = READ_ONCE(s->ops);
	struct proto_accept_arg arg = { .flags = O_NONBLOCK };
	int r = sock_create_lite(s->sk->sk_family, s->sk->sk_type, s->sk->sk_protocol, new);

	if (r)
		return r;
	(*new)->ops = ops;
	__module_get(ops->owner);
	r = ops->accept(s, *new, &arg);
	if (r < 0)
		sock_release(*new);
	return r;
}

static long accept(struct socket *s, struct ssi_socket_call *c, struct file **accepted)
{
	struct socket *new;
	struct file *f;
	long r = take_connection(s, &new);

	if (r == -EAGAIN && !(c->flags & MSG_DONTWAIT) && (READ_ONCE(s->sk->sk_shutdown) & RCV_SHUTDOWN))
		return -EINVAL;
	if (r < 0)
		return r;
	f = sock_alloc_file(new, 0, NULL);
	if (IS_ERR(f))
		return PTR_ERR(f);
	/* Most callers ask for it at once. */
	r = new->ops->getname(new, (struct sockaddr *)&c->name, 1);
	c->name_bytes = max(r, 0l);
	note_facts(new->sk, &c->facts);
	note_inode(f, c);
	*accepted = f;
	return 0;
}

/* TCP and UDP read and write an option only in the memory of a process. Its length follows after it. */
static long read_option(struct socket *s, struct ssi_socket_call *c, void __user *scratch)
{
	int __user *length = scratch + SSI_SOCKET_CONTROL;
	int n = c->data_room;
	long r;

	if (!scratch)
		return -EOPNOTSUPP;
	if (n > SSI_SOCKET_CONTROL || copy_to_user(scratch, c->data, n) || put_user(n, length))
		return -EFAULT;
	r = do_sock_getsockopt(s, false, c->flags, c->option, USER_SOCKPTR(scratch), USER_SOCKPTR(length));
	if (get_user(n, length) || n < 0 || n > c->data_room || copy_from_user(c->data, scratch, n))
		return -EFAULT;
	c->data_bytes = n;
	return r;
}

static long ioctl(struct file *f, struct ssi_socket_call *c, void __user *scratch)
{
	long r;

	if (!scratch)
		return -EOPNOTSUPP;
	if (copy_to_user(scratch, c->data, c->data_room))
		return -EFAULT;
	r = f->f_op->unlocked_ioctl(f, c->option, (unsigned long)scratch);
	if (copy_from_user(c->data, scratch, c->data_room))
		return -EFAULT;
	c->data_bytes = c->data_room;
	return r;
}

static long carry_out(struct file *f, struct ssi_socket_call *c, u64 scratch, struct file **accepted)
{
	struct sockaddr_unsized *name = (struct sockaddr_unsized *)&c->name;
	void __user *room = (void __user *)scratch;
	struct socket *s = sock_from_file(f);
	u32 given = c->name_bytes, data = c->data_bytes, control = c->control_bytes;
	long r;

	if (!s)
		return -ENOTSOCK;
	c->name_bytes = c->data_bytes = c->control_bytes = 0;
	switch (c->op) {
	case SSI_SOCKET_LOOK:
		note_inode(f, c);
		if (!c->flags)
			c->facts.error = -sock_error(s->sk);
		else if (c->flags < ERESTARTSYS && !cmpxchg(&s->sk->sk_err, 0, c->flags))
			sk_error_report(s->sk);
		r = c->flags ? READ_ONCE(s->sk->sk_err) : 0;
		break;
	case SSI_SOCKET_SEND:
		c->name_bytes = given;
		c->data_bytes = data;
		c->control_bytes = control;
		r = send(s, c, scratch);
		ssi_passed_put(c);
		c->name_bytes = c->data_bytes = c->control_bytes = 0;
		break;
	case SSI_SOCKET_RECEIVE:
		r = c->option && !room ? receive_soon(s, c) : receive(s, c, room);
		break;
	case SSI_SOCKET_BIND:
		r = bind(s, name, given, scratch ? c->flags : current_umask());
		break;
	case SSI_SOCKET_CONNECT:
		r = kernel_connect(s, name, given, O_NONBLOCK);
		break;
	case SSI_SOCKET_LISTEN:
		r = kernel_listen(s, c->flags);
		break;
	case SSI_SOCKET_ACCEPT:
		/* The facts are those of the new socket. */
		return accept(s, c, accepted);
	case SSI_SOCKET_NAME:
		r = s->ops->getname(s, (struct sockaddr *)&c->name, c->flags);
		c->name_bytes = max(r, 0l);
		r = min(r, 0l);
		break;
	case SSI_SOCKET_SHUTDOWN:
		r = kernel_sock_shutdown(s, c->flags);
		break;
	case SSI_SOCKET_SET:
		r = do_sock_setsockopt(s, false, c->flags, c->option, KERNEL_SOCKPTR(c->data), data);
		break;
	case SSI_SOCKET_GET:
		r = read_option(s, c, room);
		break;
	case SSI_SOCKET_IOCTL:
		r = ioctl(f, c, room);
		break;
	default:
		return -EOPNOTSUPP;
	}
	note_facts(s->sk, &c->facts);
	return r;
}

/*
 * Carries out a call on a socket of this node. `scratch` is memory of the caller, if that is the deputy of the process, otherwise
 * 0. Returns the result of the call.
 */
long ssi_socket_carry_out(struct file *f, struct ssi_socket_call *c, u64 scratch, struct file **accepted)
{
	const struct cred *old = NULL;
	long r;

	if (c->op != SSI_SOCKET_LOOK)
		old = ssi_socket_act_as(c->uid, c->gid, c->capabilities);

	if (IS_ERR(old))
		return PTR_ERR(old);
	r = carry_out(f, c, scratch, accepted);
	if (old)
		ssi_creds_act_as_self(old);
	return r;
}

/* Not MPTCP, which has other queues: nothing of its streams is sent ahead. */
static struct sock *tcp_of(struct file *f)
{
	struct socket *s = sock_from_file(f);

	return s && s->sk && sk_is_tcp(s->sk) && !ssi_far_socket_proxy(f) ? s->sk : NULL;
}

/*
 * Prepares a TCP socket for a reader that takes `bytes` at a time. Returns how many bytes wait in it; 0 for any other file.
 *
 * The kernel fits the buffer to the way from the peer, and knows nothing of the way to the reader. It grows here under the same
 * conditions as there.
 */
u32 ssi_socket_prefetch(struct file *f, u32 bytes)
{
	struct sock *sk = tcp_of(f);
	const struct netns_ipv4 *settings;
	int buffer, waiting;

	if (!sk)
		return 0;
	settings = &sock_net(sk)->ipv4;
	lock_sock(sk);
	buffer = min(tcp_space_from_win(sk, CALLS_IN_WINDOW * bytes), READ_ONCE(settings->sysctl_tcp_rmem[2]));
	if (buffer > sk->sk_rcvbuf && !(sk->sk_userlocks & SOCK_RCVBUF_LOCK) && READ_ONCE(settings->sysctl_tcp_moderate_rcvbuf)) {
		WRITE_ONCE(sk->sk_rcvbuf, buffer);
		WRITE_ONCE(tcp_sk(sk)->window_clamp, tcp_win_from_space(sk, buffer));
	}
	waiting = tcp_inq(sk);
	release_sock(sk);
	return max(waiting, 0);
}

/* Whether memory for the socket counts towards a limit. At that limit, a call would have to reclaim memory or wait for a kill. */
static bool has_memory_limit(struct sock *sk)
{
	struct mem_cgroup *group = mem_cgroup_from_sk(sk);
	struct page_counter *counter;

	for (counter = group ? &group->memory : NULL; counter; counter = counter->parent)
		if (READ_ONCE(counter->max) != PAGE_COUNTER_MAX)
			return true;
	return false;
}

bool ssi_socket_has_memory_limit(struct file *f)
{
	struct socket *s = sock_from_file(f);

	return s && s->sk && has_memory_limit(s->sk);
}

/*
 * How many bytes wait in an established TCP connection, or EBUSY if a call on it may take long. A process that also has the socket
 * can hold its lock for any time, in a page fault.
 */
int ssi_socket_waiting_if_unshared(struct file *f)
{
	struct sock *sk = tcp_of(f);
	int waiting = -EBUSY;

	if (!sk || file_count(f) > 1 || sock_owned_by_user_nocheck(sk) || has_memory_limit(sk))
		return -EBUSY;
	lock_sock(sk);
	if (sk->sk_state == TCP_ESTABLISHED && !tcp_sk(sk)->urg_data && !inet_csk_has_ulp(sk))
		waiting = tcp_inq(sk);
	release_sock(sk);
	return waiting;
}

/*
 * Copies the bytes that wait in a TCP socket after `skipped` others. Returns their number. MSG_PEEK would not do: it takes an error
 * away, and moves the offset of SO_PEEK_OFF.
 */
u32 ssi_socket_copy_waiting(struct file *f, u32 skipped, u8 *to, u32 room)
{
	struct sock *sk = tcp_of(f);
	struct sk_buff *skb;
	u32 done = 0;

	if (!sk)
		return 0;
	lock_sock(sk);
	skb_queue_walk(&sk->sk_receive_queue, skb) {
		const u32 first = TCP_SKB_CB(skb)->seq + !!(TCP_SKB_CB(skb)->tcp_flags & TCPHDR_SYN);
		const u32 offset = tcp_sk(sk)->copied_seq + skipped + done - first;
		const u32 n = offset < skb->len ? min(skb->len - offset, room - done) : 0;

		if (done == room || (n && skb_copy_bits(skb, offset, to + done, n)))
			break;
		done += n;
	}
	release_sock(sk);
	return done;
}

/*
 * Closing a socket can wait until all is sent, as its user may want (SO_LINGER). Here nobody waits for that, so it is sent
 * afterwards.
 */
void ssi_socket_close_soon(struct file *f)
{
	struct socket *s = sock_from_file(f);

	if (!s || !s->sk || file_count(f) > 1)
		return;
	lock_sock(s->sk);
	/* Without such a time, closing does not wait, and drops what was not sent. */
	if (s->sk->sk_lingertime)
		sock_reset_flag(s->sk, SOCK_LINGER);
	release_sock(s->sk);
}

/* A new socket of the caller, a deputy, as if its process had created it here with the rights that it has now. */
struct file *ssi_socket_create(int family, int type, int protocol, u32 uid, u32 gid, u64 capabilities)
{
	const struct cred *own = ssi_socket_act_as(uid, gid, capabilities);
	struct socket *s;
	struct file *f;
	u32 unused;
	int r;

	r = IS_ERR(own) ? PTR_ERR(own) : sock_create(family, type, protocol, &s);
	/* The file has the rights with which it was opened. */
	f = r ? ERR_PTR(r) : sock_alloc_file(s, 0, NULL);
	if (!IS_ERR_OR_NULL(own))
		ssi_creds_act_as_self(own);
	if (!IS_ERR(f) && !ssi_socket_family(f, &unused)) {
		__fput_sync(f);
		return ERR_PTR(-EPROTONOSUPPORT);
	}
	return f;
}
