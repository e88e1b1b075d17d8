// SPDX-License-Identifier: GPL-2.0-only
/* Writes down TCP and UDP sockets. No traffic reaches their connections, and nothing changes. */
#include <linux/ipv6.h>
#include <linux/udp.h>
#include <net/sock_reuseport.h>
#include <net/tcp.h>
#include "network.h"
#include "socket.h"

static_assert(sizeof(struct ssi_inet) == 392);

/* Whether a filter chooses among the sockets that share its port. */
static bool has_port_filter(struct sock *sk)
{
	const struct sock_reuseport *group;

	guard(rcu)();
	group = rcu_dereference(sk->sk_reuseport_cb);
	return group && rcu_access_pointer(group->prog);
}

/* Why this socket of the family PF_INET or PF_INET6 cannot move; NULL if it can. */
const char *ssi_inet_obstacle(struct sock *sk)
{
	const struct ipv6_pinfo *six = sk->sk_family == PF_INET6 ? inet6_sk(sk) : NULL;
	const int filter_bytes = ssi_filter_get(sk, NULL, 0);

	if (!sk_is_tcp(sk) && !sk_is_udp(sk))
		return "socket that is neither TCP nor UDP";
	/* Connections inherit the filter of their listener, and those without a file would lose it. */
	if (filter_bytes < 0 || (filter_bytes && sk_is_tcp(sk)) || sk->sk_user_data || has_port_filter(sk))
		return "socket with a filter";
	if (sock_flag(sk, SOCK_ZEROCOPY))
		return "socket that sends without copies";
	if (sk->sk_bound_dev_if)
		return "socket that is bound to an interface";
	if (rcu_access_pointer(inet_sk(sk)->mc_list) || (six && rcu_access_pointer(six->ipv6_mc_list)))
		return "socket in a multicast group";
	if (rcu_access_pointer(inet_sk(sk)->inet_opt) || (six && rcu_access_pointer(six->opt)) || sk->sk_tsflags)
		return "socket with IP options or SO_TIMESTAMPING";
	if (inet_sk(sk)->mc_index && !inet_sk(sk)->mc_addr && sk_is_udp(sk))
		return "socket that is bound to an interface";
	if (!sk_is_tcp(sk))
		return udp_sk(sk)->pending ? "socket with an unfinished datagram" : NULL;
	if (inet_csk_has_ulp(sk))
		return "socket that encrypts in the kernel";
#ifdef CONFIG_TCP_MD5SIG
	if (rcu_access_pointer(tcp_sk(sk)->md5sig_info))
		return "socket that signs its segments";
#endif
#ifdef CONFIG_TCP_AO
	if (rcu_access_pointer(tcp_sk(sk)->ao_info))
		return "socket that signs its segments";
#endif
	if (sk->sk_state == TCP_SYN_RECV || inet_test_bit(DEFER_CONNECT, sk) ||
	    (sk->sk_state == TCP_SYN_SENT && tcp_sk(sk)->write_seq - tcp_sk(sk)->snd_una > 1))
		return "socket in a handshake of TCP Fast Open";
	if (tcp_sk(sk)->urg_data)
		return "socket with urgent data";
	return NULL;
}

static void note_options(struct sock *sk, struct ssi_inet *s)
{
	u32 *to = s->options;

#define PLAIN(field) *to++ = field;
#define TIME(field) *to++ = jiffies_to_msecs(field);
	SSI_INET_OPTIONS(PLAIN)
	if (sk->sk_family == PF_INET6) {
		to = s->options6;
		SSI_INET6_OPTIONS(PLAIN)
	}
	if (sk_is_tcp(sk)) {
		to = s->tcp_options;
		SSI_TCP_OPTIONS(PLAIN, TIME)
		s->window_clamp = tcp_sk(sk)->window_clamp;
		if (inet_csk(sk)->icsk_ca_setsockopt)
			strscpy(s->congestion, inet_csk(sk)->icsk_ca_ops->name);
	} else {
		s->segment_bytes = udp_sk(sk)->gso_size;
	}
	s->flags = sk->sk_flags & SSI_SOCKET_FLAGS;
	s->inet_flags = inet_sk(sk)->inet_flags & SSI_INET_FLAGS;
	s->rcvtimeo_ms = ssi_ms_of(sk->sk_rcvtimeo);
	s->sndtimeo_ms = ssi_ms_of(sk->sk_sndtimeo);
	s->linger_s = min_t(unsigned long, sk->sk_lingertime / HZ, INT_MAX);
	s->reuse = sk->sk_reuse;
	s->locks = sk->sk_userlocks;
	s->sndbuf = sk->sk_sndbuf;
	s->rcvbuf = sk->sk_rcvbuf;
}

static void note_names(struct sock *sk, struct ssi_inet *s)
{
	if (sk->sk_family == PF_INET6) {
		s->local = sk->sk_v6_rcv_saddr;
		s->peer = sk->sk_v6_daddr;
	} else {
		s->local.s6_addr32[0] = sk->sk_rcv_saddr;
		s->peer.s6_addr32[0] = sk->sk_daddr;
	}
	/* A connection that has ended may have given up its port, and still have data. */
	s->local_port = s->receive_bytes ? inet_sk(sk)->inet_sport : htons(sk->sk_num);
	s->peer_port = sk->sk_dport;
}

/* The sequence number of the first byte in a segment. */
static u32 first_of(struct sk_buff *skb)
{
	return TCP_SKB_CB(skb)->seq + !!(TCP_SKB_CB(skb)->tcp_flags & TCPHDR_SYN);
}

static void note_connection(struct sock *sk, struct ssi_inet *s)
{
	struct sk_buff *last = skb_peek_tail(&sk->sk_receive_queue);
	const struct tcp_sock *tp = tcp_sk(sk);
	const u32 state = BIT(sk->sk_state);

	if (last && after(first_of(last) + last->len, tp->copied_seq))
		s->receive_bytes = first_of(last) + last->len - tp->copied_seq;
	s->receive_seq = s->receive_bytes ? tp->copied_seq : tp->rcv_nxt - !!(state & SSI_GOT_FIN);
	s->send_seq = tp->snd_una;
	if (!(state & (TCPF_CLOSE | TCPF_SYN_SENT))) {
		s->send_bytes = tp->write_seq - tp->snd_una;
		/* Without memory, the kernel changes the state and queues no FIN. */
		if (state & SSI_OWES_FIN && s->send_bytes)
			s->send_bytes--;
		s->sent = tp->snd_nxt - tp->snd_una;
	}
	s->mss = tp->rx_opt.mss_clamp;
	s->snd_wscale = tp->rx_opt.snd_wscale;
	s->rcv_wscale = tp->rx_opt.rcv_wscale;
	s->has_sack = tcp_is_sack(tp);
	s->has_stamps = tp->rx_opt.tstamp_ok;
	/* As TCP_TIMESTAMP has it, with the unit in the lowest bit. It must not go back. */
	s->stamp = ((tcp_clock_ts(tp->tcp_usec_ts) + tp->tsoffset + 2) & ~1) | tp->tcp_usec_ts;
	s->snd_wl1 = tp->snd_wl1;
	s->snd_wnd = tp->snd_wnd;
	s->max_window = tp->max_window;
	s->rcv_wnd = tp->rcv_wnd;
	s->rcv_wup = tp->rcv_wup;
	s->rcv_ssthresh = tp->rcv_ssthresh;
	s->srtt_us = tp->srtt_us;
	s->mdev_us = tp->mdev_us;
	s->rttvar_us = tp->rttvar_us;
	s->rto_ms = tp->srtt_us ? jiffies_to_msecs(__tcp_set_rto(tp)) : 0;
}

/* Copies what a segment has of the `bytes` from `seq` on to their places at `to`. */
static int copy_segment(struct sk_buff *skb, u32 seq, u32 bytes, u8 *to)
{
	const s64 begin = (s32)(first_of(skb) - seq);
	const s64 from = max(begin, 0), end = min_t(s64, begin + skb->len, bytes);

	return from < end ? skb_copy_bits(skb, from - begin, to + from, end - from) : 0;
}

static int copy_queues(struct sock *sk, const struct ssi_inet *s, u8 *to)
{
	struct sk_buff *skb;
	int r = 0;

	skb_queue_walk(&sk->sk_receive_queue, skb)
		r = r ?: copy_segment(skb, s->receive_seq, s->receive_bytes, to);
	to += s->receive_bytes;
	skb_rbtree_walk(skb, &sk->tcp_rtx_queue)
		r = r ?: copy_segment(skb, s->send_seq, s->send_bytes, to);
	skb_queue_walk(&sk->sk_write_queue, skb)
		r = r ?: copy_segment(skb, s->send_seq, s->send_bytes, to);
	return r;
}

/* Returns the size of the state, also if it has no room, or an errno. `queued`: the number of connections that follow a listener. */
long ssi_inet_save(struct sock *sk, u32 queued, u8 *to, size_t room)
{
	struct ssi_inet s = { .family = sk->sk_family, .type = sk->sk_type, .queued = queued };
	size_t bytes;
	int r = 0;

	if (ssi_inet_obstacle(sk))
		return -EOPNOTSUPP;
	lock_sock(sk);
	s.state = sk->sk_state;
	s.file_state = sk->sk_socket ? sk->sk_socket->state : SS_CONNECTED;
	s.shutdown = sk->sk_shutdown;
	s.error = sk->sk_err;
	s.is_done = sock_flag(sk, SOCK_DONE);
	s.backlog = sk->sk_max_ack_backlog;
	note_options(sk, &s);
	if (sk_is_tcp(sk) && s.state != TCP_LISTEN)
		note_connection(sk, &s);
	note_names(sk, &s);
	bytes = sizeof(s) + s.receive_bytes + s.send_bytes;
	if (bytes <= room) {
		memcpy(to, &s, sizeof(s));
		if (bytes > sizeof(s))
			r = copy_queues(sk, &s, to + sizeof(s));
	}
	release_sock(sk);
	return r ?: (long)bytes;
}

/* Takes references to the first `max` connections that wait in a socket, if it is a TCP listener. Returns their number. */
u32 ssi_listener_queue(struct sock *sk, struct sock **children, u32 max)
{
	struct request_sock_queue *queue = &inet_csk(sk)->icsk_accept_queue;
	struct request_sock *one;
	u32 n = 0;

	if (!sk_is_tcp(sk) || inet_sk_state_load(sk) != TCP_LISTEN)
		return 0;
	/* listen(2) initializes the lock of the queue. */
	lock_sock(sk);
	spin_lock_bh(&queue->rskq_lock);
	for (one = queue->rskq_accept_head; one && n < max; one = one->dl_next) {
		sock_hold(one->sk);
		children[n++] = one->sk;
	}
	spin_unlock_bh(&queue->rskq_lock);
	release_sock(sk);
	return n;
}
