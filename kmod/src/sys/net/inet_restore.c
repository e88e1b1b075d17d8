// SPDX-License-Identifier: GPL-2.0-only
/*
 * Gives new TCP and UDP sockets the state of those in an image. No traffic reaches their connections meanwhile. The caller is a
 * thread of the kernel, so no task of a user gets the right to repair connections.
 */
#include <linux/ipv6.h>
#include <linux/udp.h>
#include <net/tcp.h>
#include "network.h"
#include "socket.h"
#include "sys/fs/file.h"

/* States of TCP in which both sides know of a connection. */
#define CONNECTED (TCPF_ESTABLISHED | TCPF_FIN_WAIT2 | SSI_GOT_FIN | SSI_OWES_FIN)
/* The longest round trip that is believed, us. */
#define LONGEST_TRIP_US (60 * USEC_PER_SEC)
/* The place of SO_REUSEPORT among SSI_INET_OPTIONS. */
#define REUSEPORT 0

/* What is left of an image. */
struct in {
	const u8 *from;
	size_t bytes;
};

/* Reads the next socket. Its data begins at `*data`. */
static int next(struct in *in, struct ssi_inet *s, const u8 **data)
{
	size_t bytes = sizeof(*s);

	if (in->bytes < bytes)
		return -EBADMSG;
	memcpy(s, in->from, bytes);
	*data = in->from + bytes;
	bytes += (size_t)s->receive_bytes + s->send_bytes;
	if (in->bytes < bytes || s->state >= TCP_MAX_STATES || s->error > MAX_ERRNO || s->file_state > SS_DISCONNECTING)
		return -EBADMSG;
	in->from += bytes;
	in->bytes -= bytes;
	return 0;
}

static int set_tcp(struct socket *sock, int option, const void *value, int bytes)
{
	return do_sock_setsockopt(sock, false, SOL_TCP, option, KERNEL_SOCKPTR((void *)value), bytes);
}

static int set_number(struct socket *sock, int option, u32 value)
{
	return set_tcp(sock, option, &value, sizeof(value));
}

/* Nobody else knows the socket yet. */
static void set_options(struct socket *sock, const struct ssi_inet *s)
{
	const u32 *from = s->options;
	struct sock *sk = sock->sk;

#define PLAIN(field) field = *from++;
#define TIME(field) field = msecs_to_jiffies(*from++);
	SSI_INET_OPTIONS(PLAIN)
	if (sk->sk_family == PF_INET6) {
		from = s->options6;
		SSI_INET6_OPTIONS(PLAIN)
	}
	if (sk_is_tcp(sk)) {
		from = s->tcp_options;
		SSI_TCP_OPTIONS(PLAIN, TIME)
		if (tcp_sk(sk)->rx_opt.user_mss < TCP_MIN_MSS)
			tcp_sk(sk)->rx_opt.user_mss = 0;
		/* If this node lacks the algorithm, the connection uses the usual one. */
		if (s->congestion[0])
			set_tcp(sock, TCP_CONGESTION, s->congestion, sizeof(s->congestion));
	} else {
		udp_sk(sk)->gso_size = s->segment_bytes;
	}
	sk->sk_flags |= s->flags & SSI_SOCKET_FLAGS;
	inet_sk(sk)->inet_flags = (inet_sk(sk)->inet_flags & ~SSI_INET_FLAGS) | (s->inet_flags & SSI_INET_FLAGS);
	sk->sk_rcvtimeo = ssi_timeout_of(s->rcvtimeo_ms);
	sk->sk_sndtimeo = ssi_timeout_of(s->sndtimeo_ms);
	sk->sk_lingertime = (unsigned long)s->linger_s * HZ;
	/* Its port was free for it where it comes from, whatever has been bound to it since. */
	sk->sk_reuse = SK_FORCE_REUSE;
}

/* Sets what the other steps have changed, or would have stumbled over. */
static void finish(struct socket *sock, const struct ssi_inet *s)
{
	struct sock *sk = sock->sk;

	lock_sock(sk);
	sk->sk_reuse = s->reuse ? SK_CAN_REUSE : SK_NO_REUSE;
	/* After a forced bind, the kernel would give the port to anybody with SO_REUSEADDR. */
	if (!s->reuse && sk_is_tcp(sk) && inet_csk(sk)->icsk_bind_hash)
		WRITE_ONCE(inet_csk(sk)->icsk_bind_hash->fastreuse, 0);
	sk->sk_userlocks = (sk->sk_userlocks & ~(SOCK_BUF_LOCK_MASK | SOCK_BINDADDR_LOCK | SOCK_BINDPORT_LOCK)) |
			   (s->locks & (SOCK_BUF_LOCK_MASK | SOCK_BINDADDR_LOCK | SOCK_BINDPORT_LOCK));
	sk->sk_sndbuf = clamp_t(int, s->sndbuf, SOCK_MIN_SNDBUF, SSI_SOCKET_BYTES);
	sk->sk_rcvbuf = clamp_t(int, s->rcvbuf, SOCK_MIN_RCVBUF, SSI_SOCKET_BYTES);
	sk->sk_shutdown |= s->shutdown & SHUTDOWN_MASK;
	sk->sk_err = s->error;
	if (s->is_done)
		sock_set_flag(sk, SOCK_DONE);
	sock->state = s->file_state;
	release_sock(sk);
}

union name {
	struct sockaddr_in four;
	struct sockaddr_in6 six;
};

static int name_of(const struct ssi_inet *s, const struct in6_addr *address, __be16 port, union name *name)
{
	if (s->family == PF_INET6) {
		name->six = (struct sockaddr_in6){ .sin6_family = AF_INET6, .sin6_port = port, .sin6_addr = *address };
		return sizeof(name->six);
	}
	name->four = (struct sockaddr_in){ .sin_family = AF_INET, .sin_port = port, .sin_addr.s_addr = address->s6_addr32[0] };
	return sizeof(name->four);
}

static int connect(struct socket *sock, const struct ssi_inet *s)
{
	union name name;
	const int bytes = name_of(s, &s->peer, s->peer_port, &name);

	return kernel_connect(sock, (struct sockaddr_unsized *)&name, bytes, O_NONBLOCK);
}

static int put(struct socket *sock, const u8 *data, size_t bytes)
{
	while (bytes) {
		struct kvec v = { .iov_base = (void *)data, .iov_len = min_t(size_t, bytes, SZ_64K) };
		struct msghdr m = { .msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL };
		const int n = kernel_sendmsg(sock, &m, &v, 1, v.iov_len);

		if (n <= 0)
			return n ?: -ENOBUFS;
		data += n;
		bytes -= n;
	}
	return 0;
}

/* Establishes the connection without a handshake, with what the two sides have agreed on in theirs. */
static int establish(struct socket *sock, const struct ssi_inet *s)
{
	struct tcp_repair_opt agreed[4] = {
		{ TCPOPT_MSS, clamp_t(u32, s->mss, TCP_MIN_MSS, U16_MAX) },
		{ TCPOPT_WINDOW, s->snd_wscale | s->rcv_wscale << 16 },
	};
	int n = 2;

	if (s->has_sack)
		agreed[n++].opt_code = TCPOPT_SACK_PERM;
	if (s->has_stamps)
		agreed[n++].opt_code = TCPOPT_TIMESTAMP;
	return set_number(sock, TCP_REPAIR, TCP_REPAIR_ON) ?:
	       set_number(sock, TCP_REPAIR_QUEUE, TCP_RECV_QUEUE) ?:
	       set_number(sock, TCP_QUEUE_SEQ, s->receive_seq) ?:
	       set_number(sock, TCP_REPAIR_QUEUE, TCP_SEND_QUEUE) ?:
	       set_number(sock, TCP_QUEUE_SEQ, s->send_seq) ?:
	       connect(sock, s) ?:
	       set_tcp(sock, TCP_REPAIR_OPTIONS, agreed, n * sizeof(*agreed)) ?:
	       set_number(sock, TCP_TIMESTAMP, s->stamp);
}

/* Sets what TCP_REPAIR cannot: the FINs that need no answer any more, and what the connection has learnt of its path. */
static void catch_up(struct sock *sk, const struct ssi_inet *s)
{
	struct tcp_sock *tp = tcp_sk(sk);

	lock_sock(sk);
	if (BIT(s->state) & SSI_GOT_FIN) {
		tp->rcv_nxt++;
		WRITE_ONCE(sk->sk_state, TCP_CLOSE_WAIT);
	} else if (s->state == TCP_FIN_WAIT2) {
		WRITE_ONCE(sk->sk_state, TCP_FIN_WAIT2);
		TCP_DEC_STATS(sock_net(sk), TCP_MIB_CURRESTAB);
	}
	tp->pred_flags = 0;
	/* With the first guesses, a shut window would open by less than the peer's segments, and the peer would wait for its timer. */
	if (s->receive_bytes) {
		const u32 memory = max(atomic_read(&sk->sk_rmem_alloc), 1);

		inet_csk(sk)->icsk_ack.rcv_mss = max_t(u32, tp->advmss, TCP_MIN_MSS);
		tp->scaling_ratio = clamp_t(u64, ((u64)s->receive_bytes << TCP_RMEM_TO_WIN_SCALE) / memory, tp->scaling_ratio, U8_MAX);
	}
	tp->window_clamp = clamp_t(u32, s->window_clamp, SOCK_MIN_RCVBUF / 2, SSI_SOCKET_BYTES);
	tp->rcv_ssthresh = min(s->rcv_ssthresh, tp->window_clamp);
	if (s->rto_ms) {
		tp->srtt_us = min_t(u32, s->srtt_us, 8 * LONGEST_TRIP_US);
		tp->mdev_us = min_t(u32, s->mdev_us, LONGEST_TRIP_US);
		tp->mdev_max_us = tp->rttvar_us = min_t(u32, s->rttvar_us, LONGEST_TRIP_US);
		inet_csk(sk)->icsk_rto = clamp_t(unsigned long, msecs_to_jiffies(s->rto_ms), TCP_RTO_MIN, TCP_RTO_MAX);
	}
	/* So the size of segments is computed again, from what the peer has said. */
	inet_csk(sk)->icsk_pmtu_cookie = 0;
	release_sock(sk);
}

/* While a connection is repaired, what it is given counts as sent. */
static int refill(struct socket *sock, const struct ssi_inet *s, const u8 *data)
{
	const struct tcp_repair_window window = {
		.snd_wl1 = s->snd_wl1,
		.snd_wnd = s->snd_wnd,
		.max_window = s->max_window,
		.rcv_wnd = s->rcv_wnd,
		.rcv_wup = s->rcv_wup,
	};
	const bool owes_fin = BIT(s->state) & SSI_OWES_FIN, has_sent_fin = owes_fin && s->sent > s->send_bytes;
	const u32 sent = min(s->sent, s->send_bytes);

	return set_tcp(sock, TCP_REPAIR_WINDOW, &window, sizeof(window)) ?:
	       set_number(sock, TCP_REPAIR_QUEUE, TCP_SEND_QUEUE) ?:
	       put(sock, data, sent) ?:
	       (has_sent_fin ? kernel_sock_shutdown(sock, SHUT_WR) : 0) ?:
	       set_number(sock, TCP_REPAIR, TCP_REPAIR_OFF_NO_WP) ?:
	       put(sock, data + sent, s->send_bytes - sent) ?:
	       (owes_fin && !has_sent_fin ? kernel_sock_shutdown(sock, SHUT_WR) : 0);
}

static int repair(struct socket *sock, const struct ssi_inet *s, const u8 *data)
{
	struct sock *sk = sock->sk;
	const u32 lowat = tcp_sk(sk)->notsent_lowat;
	int r;

	/* All must fit at once, because nobody takes anything yet. */
	sk->sk_sndbuf = sk->sk_rcvbuf = 4 * SSI_SOCKET_BYTES;
	tcp_sk(sk)->notsent_lowat = INT_MAX;
	r = establish(sock, s) ?: set_number(sock, TCP_REPAIR_QUEUE, TCP_RECV_QUEUE) ?: put(sock, data, s->receive_bytes);
	if (r)
		return r;
	if (s->state == TCP_CLOSE) {
		/* What was received stays. */
		r = set_number(sock, TCP_REPAIR, TCP_REPAIR_OFF_NO_WP) ?: tcp_abort(sk, 0);
	} else {
		catch_up(sk, s);
		r = refill(sock, s, data + s->receive_bytes);
	}
	tcp_sk(sk)->notsent_lowat = lowat;
	return r;
}

static int restore_tcp(struct socket *sock, const struct ssi_inet *s, const u8 *data)
{
	int r;

	if (BIT(s->state) & CONNECTED || (s->state == TCP_CLOSE && s->receive_bytes))
		return repair(sock, s, data);
	tcp_sk(sock->sk)->window_clamp = min_t(u32, s->window_clamp, INT_MAX);
	switch (s->state) {
	case TCP_CLOSE:
		return 0;
	case TCP_LISTEN:
		return kernel_listen(sock, min_t(u32, s->backlog, INT_MAX));
	case TCP_SYN_SENT:
		/* The same SYN is sent again. */
		tcp_sk(sock->sk)->write_seq = s->send_seq;
		r = connect(sock, s);
		return r == -EINPROGRESS ? 0 : r;
	default:
		return -EBADMSG;
	}
}

/* Whether it must get its port in the ordinary way, because other programs use the same network. */
static bool competes(struct socket *sock, const struct ssi_inet *s)
{
	return net_eq(sock_net(sock->sk), &init_net) && (s->type == SOCK_DGRAM || s->state == TCP_LISTEN);
}

static int take_port(struct socket *sock, const struct ssi_inet *s)
{
	struct sock *sk = sock->sk;
	const bool shares = sk->sk_reuseport;
	union name name;
	int r = 0;

	if (competes(sock, s))
		sk->sk_reuse = s->type == SOCK_STREAM || s->reuse ? SK_CAN_REUSE : SK_NO_REUSE;
	else if (net_eq(sock_net(sk), &init_net))
		/* The kernel would note that its user may share this port, whoever else has it. */
		sk->sk_reuseport = false;
	if (s->local_port || s->locks & SOCK_BINDADDR_LOCK)
		r = kernel_bind(sock, (struct sockaddr_unsized *)&name, name_of(s, &s->local, s->local_port, &name));
	sk->sk_reuseport = shares;
	return r;
}

static int restore(struct socket *sock, const struct ssi_inet *s, const u8 *data)
{
	int r;

	if (s->family != sock->sk->sk_family || s->type != sock->type)
		return -EBADMSG;
	set_options(sock, s);
	r = take_port(sock, s);
	if (!r && s->type == SOCK_STREAM)
		r = restore_tcp(sock, s, data);
	else if (!r && s->state == TCP_ESTABLISHED)
		r = connect(sock, s);
	if (!r)
		finish(sock, s);
	return r;
}

/* Puts a connection into the queue of a listener, as the end of a handshake does. `sock` loses it. */
static int enqueue(struct sock *listener, struct socket *sock)
{
	struct request_sock_queue *queue = &inet_csk(listener)->icsk_accept_queue;
	const struct request_sock_ops *ops = listener->sk_prot->rsk_prot;
	struct request_sock *request = kmem_cache_alloc(ops->slab, GFP_KERNEL);
	const size_t counter = offsetof(struct request_sock, rsk_refcnt);
	struct sock *sk = sock->sk;

	if (!request)
		return -ENOMEM;
	/* A lookup may still read what was here before: it must find the end of its list, and no reference. */
	memset((u8 *)request + counter, 0, ops->obj_size - counter);
	request->rsk_listener = NULL;
	sk_node_init(&req_to_sk(request)->sk_node);
	req_to_sk(request)->sk_prot = listener->sk_prot;
	req_to_sk(request)->sk_state = TCP_NEW_SYN_RECV;
	inet_rsk(request)->ir_num = 0;
	inet_rsk(request)->ir_rmt_port = 0;
	request->rsk_ops = ops;
	request->sk = sk;
	smp_wmb();
	refcount_set(&request->rsk_refcnt, 1);

	lock_sock(sk);
	write_lock_bh(&sk->sk_callback_lock);
	sk_set_socket(sk, NULL);
	sk->sk_wq = NULL;
	write_unlock_bh(&sk->sk_callback_lock);
	sock->sk = NULL;
	release_sock(sk);

	spin_lock_bh(&queue->rskq_lock);
	if (queue->rskq_accept_head)
		queue->rskq_accept_tail->dl_next = request;
	else
		WRITE_ONCE(queue->rskq_accept_head, request);
	queue->rskq_accept_tail = request;
	sk_acceptq_added(listener);
	spin_unlock_bh(&queue->rskq_lock);
	return 0;
}

/* Restores the next connection, which has no file: it waits in the queue of `listener`, or without one it was closed. */
static int restore_loose(struct net *net, struct in *in, struct sock *listener)
{
	struct socket *sock;
	struct ssi_inet s;
	const u8 *data;
	int r = next(in, &s, &data);

	if (r)
		return r;
	if (s.type != SOCK_STREAM || !(BIT(s.state) & (listener ? TCPF_ESTABLISHED | TCPF_CLOSE_WAIT | TCPF_CLOSE : CONNECTED | TCPF_CLOSE)))
		return -EBADMSG;
	if (listener && (s.family != listener->sk_family || s.send_bytes))
		return -EBADMSG;
	if (s.family != PF_INET && s.family != PF_INET6)
		return -EBADMSG;
	r = __sock_create(net, s.family, s.type, 0, &sock, 0);
	if (r)
		return r;
	if (listener) {
		sock->sk->sk_uid = listener->sk_uid;
		/* The firewall of its cgroup must hold for it. cgroup_sk_free() and cgroup_sk_clone() are not exported. */
		cgroup_bpf_put(sock->sk->sk_cgrp_data.cgroup);
		cgroup_put(sock->sk->sk_cgrp_data.cgroup);
		sock->sk->sk_cgrp_data = listener->sk_cgrp_data;
		cgroup_get(listener->sk_cgrp_data.cgroup);
		cgroup_bpf_get(listener->sk_cgrp_data.cgroup);
	} else {
		/* Nobody waits until it has sent everything. */
		s.flags &= ~BIT(SOCK_LINGER);
	}
	r = restore(sock, &s, data);
	if (!r && listener)
		r = enqueue(listener, sock);
	if (r)
		sock_reset_flag(sock->sk, SOCK_LINGER);
	sock_release(sock);
	return r;
}

/*
 * Lets `sock` share its port with those of the first `count` files that have it: they have cleared SO_REUSEPORT after their bind.
 * The caller gives all of them their own setting in the end.
 */
static int restore_sharing(struct file *const *files, u32 count, struct socket *sock, struct ssi_inet *s, const u8 *data)
{
	bool is_own = false;

	for (u32 i = 0; i < count; i++) {
		struct sock *other = sock_from_file(files[i])->sk;

		if (other->sk_type == s->type && other->sk_num == ntohs(s->local_port)) {
			other->sk_reuseport = true;
			is_own = true;
		}
	}
	s->options[REUSEPORT] = true;
	return is_own ? restore(sock, s, data) : -EADDRINUSE;
}

/* Restores the sockets that compete for their ports. They come first, because their own connections would be in their way. */
static noinline int restore_competing(struct file *const *files, u32 count, struct in in)
{
	struct ssi_inet s = {};
	const u8 *data;
	int r = 0;

	for (u32 i = 0; i < count && !r; i++) {
		struct socket *sock = sock_from_file(files[i]);

		r = next(&in, &s, &data) ?: competes(sock, &s) ? restore(sock, &s, data) : 0;
		if (r == -EADDRINUSE)
			r = restore_sharing(files, i, sock, &s, data);
		for (u32 queued = s.queued; queued && !r; queued--)
			r = next(&in, &s, &data);
	}
	return r;
}

/* Gives new sockets their states, and creates the connections that have no file. */
int ssi_inet_restore(struct net *net, struct file *const *files, u32 count, const u8 *from, size_t bytes)
{
	struct in in = { .from = from, .bytes = bytes };
	struct ssi_inet s;
	const u8 *data;
	int r = restore_competing(files, count, in);
	u32 i;

	for (i = 0; i < count && !r; i++) {
		struct socket *sock = sock_from_file(files[i]);

		r = next(&in, &s, &data) ?: competes(sock, &s) ? 0 : restore(sock, &s, data);
		if (!r)
			sock->sk->sk_reuseport = s.options[REUSEPORT];
		if (!r && s.queued && (s.type != SOCK_STREAM || s.state != TCP_LISTEN))
			r = -EBADMSG;
		while (!r && s.queued--)
			r = restore_loose(net, &in, sock->sk);
	}
	while (!r && in.bytes)
		r = restore_loose(net, &in, NULL);
	return r;
}
