/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * TCP and UDP sockets that move: those of a program that has an address of its own, in a namespace that ssid has created, and those
 * of the node's own network that go along in a drain.
 */
#ifndef SSI_NETWORK_H
#define SSI_NETWORK_H

#include <linux/bpf.h>
#include <linux/netfilter.h>
#include <net/addrconf.h>
#include <net/inet6_hashtables.h>
#include <net/tcp.h>

/* Flags of inet_sock that stand for options. */
#define SSI_INET_FLAGS (IP_CMSG_ALL | BIT(INET_FLAGS_RECVERR) | BIT(INET_FLAGS_FREEBIND) | BIT(INET_FLAGS_MC_LOOP) | \
			BIT(INET_FLAGS_MC_ALL) | BIT(INET_FLAGS_BIND_ADDRESS_NO_PORT) | BIT(INET_FLAGS_MC6_LOOP) | \
			BIT(INET_FLAGS_MC6_ALL) | BIT(INET_FLAGS_DONTFRAG) | BIT(INET_FLAGS_RECVERR6))

/*
 * Options that are plain numbers, as fields of the socket `sk`. TIME marks those in jiffies, which the image has in ms. The order
 * is that of the image: append new ones.
 */
#define SSI_INET_OPTIONS(PLAIN) \
	PLAIN(sk->sk_reuseport) PLAIN(sk->sk_ipv6only) PLAIN(sk->sk_rcvlowat) PLAIN(sk->sk_priority) PLAIN(sk->sk_mark) \
	PLAIN(sk->sk_peek_off) PLAIN(sk->sk_no_check_tx) PLAIN(inet_sk(sk)->tos) PLAIN(inet_sk(sk)->uc_ttl) \
	PLAIN(inet_sk(sk)->min_ttl) PLAIN(inet_sk(sk)->mc_ttl) PLAIN(inet_sk(sk)->pmtudisc)
#define SSI_INET6_OPTIONS(PLAIN) \
	PLAIN(inet6_sk(sk)->rxopt.all) PLAIN(inet6_sk(sk)->hop_limit) PLAIN(inet6_sk(sk)->tclass) PLAIN(inet6_sk(sk)->pmtudisc)
#define SSI_TCP_OPTIONS(PLAIN, TIME) \
	PLAIN(tcp_sk(sk)->nonagle) TIME(tcp_sk(sk)->keepalive_time) TIME(tcp_sk(sk)->keepalive_intvl) \
	PLAIN(tcp_sk(sk)->keepalive_probes) PLAIN(tcp_sk(sk)->notsent_lowat) PLAIN(tcp_sk(sk)->rx_opt.user_mss) \
	PLAIN(tcp_sk(sk)->recvmsg_inq) PLAIN(inet_csk(sk)->icsk_user_timeout) PLAIN(inet_csk(sk)->icsk_syn_retries) \
	PLAIN(inet_csk(sk)->icsk_accept_queue.rskq_defer_accept)

/*
 * A socket in an image. The bytes that it has received follow, and then those that it has to send. The sockets of the open files come
 * first, in the order of their records; each listener is followed by the connections in its queue. The rest are connections that
 * were closed, and still send.
 */
struct ssi_inet {
	u64 flags, inet_flags;
	s64 rcvtimeo_ms, sndtimeo_ms;		/* negative for none */
	u32 family, type, state;
	u32 file_state;				/* SS_CONNECTED and its kin */
	struct in6_addr local, peer;		/* for IPv4, in the first word */
	__be16 local_port, peer_port;
	u32 reuse, locks, sndbuf, rcvbuf, linger_s, shutdown, error;
	u32 is_done;				/* whether the peer has ended its stream */
	u32 backlog, queued;			/* of a listener */
	u32 segment_bytes;			/* UDP_SEGMENT */
	u32 options[16], options6[8], tcp_options[16];
	char congestion[16];			/* empty unless the program has chosen it */
	/* Only for TCP connections. */
	u32 receive_seq, receive_bytes;
	u32 send_seq, send_bytes;
	u32 sent;				/* how much of that has left, where a FIN counts as one more */
	u32 mss, snd_wscale, rcv_wscale, has_sack, has_stamps, stamp;
	u32 snd_wl1, snd_wnd, max_window, rcv_wnd, rcv_wup, window_clamp, rcv_ssthresh;
	u32 srtt_us, mdev_us, rttvar_us, rto_ms;
};

/* States in which the peer has sent its FIN, and those in which the own FIN is not acknowledged. */
#define SSI_GOT_FIN (TCPF_CLOSE_WAIT | TCPF_CLOSING | TCPF_LAST_ACK)
#define SSI_OWES_FIN (TCPF_FIN_WAIT1 | TCPF_CLOSING | TCPF_LAST_ACK)

/* network.c */
bool ssi_network_is_own(struct net *net);
struct net *ssi_network_of(struct task_struct *t);
u32 ssi_network_address(struct net *net);
u32 ssi_network_stranger(struct net *net, u32 root, bool alone);
int ssi_network_collect(struct net *net, u32 states, struct sock **found, int max, u32 *at);
void ssi_network_answer(struct net *net, bool answers);
bool ssi_begins_connection(struct sk_buff *skb);
void ssi_listener_allow_return(struct sock *sk);

/* inet_save.c */
const char *ssi_inet_obstacle(struct sock *sk);
u32 ssi_listener_queue(struct sock *sk, struct sock **children, u32 max);
long ssi_inet_save(struct sock *sk, u32 queued, u8 *to, size_t room);

/* inet_restore.c */
int ssi_inet_restore(struct net *net, struct file *const *files, u32 count, const u8 *from, size_t bytes);

#endif
