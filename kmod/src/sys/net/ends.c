// SPDX-License-Identifier: GPL-2.0-only
/* The addresses and ports of sockets and packets in the node's own network. */
#include <linux/bpf.h>
#include <linux/cgroup.h>
#include <net/inet6_hashtables.h>
#include "network.h"

/* `local` and `peer` point to addresses of this family. */
void ssi_ends_set(struct ssi_ends *e, int family, const void *local, __be16 local_port, const void *peer, __be16 peer_port)
{
	const int at = family == PF_INET6 ? 0 : 12;

	*e = (struct ssi_ends){
		.local = { [10] = 0xff, 0xff },
		.peer = { [10] = 0xff, 0xff },
		.local_port = ntohs(local_port),
		.peer_port = ntohs(peer_port),
	};
	memcpy(e->local + at, local, sizeof(e->local) - at);
	memcpy(e->peer + at, peer, sizeof(e->peer) - at);
}

void ssi_sock_ends(struct sock *sk, struct ssi_ends *e)
{
	if (sk->sk_family == PF_INET6)
		ssi_ends_set(e, PF_INET6, &sk->sk_v6_rcv_saddr, htons(sk->sk_num), &sk->sk_v6_daddr, sk->sk_dport);
	else
		ssi_ends_set(e, PF_INET, &sk->sk_rcv_saddr, htons(sk->sk_num), &sk->sk_daddr, sk->sk_dport);
}

/* Returns false unless the packet is one of TCP without extension headers. */
bool ssi_packet_ends(struct sk_buff *skb, bool is_six, struct ssi_ends *e)
{
	const int at = skb_network_offset(skb) + (is_six ? sizeof(struct ipv6hdr) : ip_hdrlen(skb));
	__be16 ports[2];

	if ((is_six ? ipv6_hdr(skb)->nexthdr : ip_hdr(skb)->protocol) != IPPROTO_TCP || skb_copy_bits(skb, at, ports, sizeof(ports)))
		return false;
	if (is_six)
		ssi_ends_set(e, PF_INET6, &ipv6_hdr(skb)->saddr, ports[0], &ipv6_hdr(skb)->daddr, ports[1]);
	else
		ssi_ends_set(e, PF_INET, &ip_hdr(skb)->saddr, ports[0], &ip_hdr(skb)->daddr, ports[1]);
	return true;
}

/* The TCP connection with these ends in any state, with a reference for sock_gen_put(); or NULL. */
struct sock *ssi_connection_find(const struct ssi_ends *e)
{
	struct in6_addr local, peer;

	memcpy(&local, e->local, sizeof(local));
	memcpy(&peer, e->peer, sizeof(peer));
	guard(rcu)();
	if (ipv6_addr_v4mapped(&local))
		return __inet_lookup_established(&init_net, peer.s6_addr32[3], htons(e->peer_port), local.s6_addr32[3], e->local_port,
						 LOOPBACK_IFINDEX, 0);
	return __inet6_lookup_established(&init_net, &peer, htons(e->peer_port), &local, e->local_port, LOOPBACK_IFINDEX, 0);
}

bool ssi_port_is_privileged(u16 port)
{
	return port && inet_port_requires_bind_service(&init_net, port);
}

/* Whether a program of its cgroup decides which packets it gets, as with IPAddressDeny= of systemd. */
bool ssi_sock_has_firewall(struct sock *sk)
{
#ifdef CONFIG_CGROUP_BPF
	const struct bpf_prog_array *programs;

	guard(rcu)();
	programs = rcu_dereference(sock_cgroup_ptr(&sk->sk_cgrp_data)->bpf.effective[CGROUP_INET_INGRESS]);
	return programs && READ_ONCE(programs->items[0].prog);
#else
	return false;
#endif
}

/* Lets a listener return to its port while closed connections linger there, as if they had SO_REUSEADDR. */
static void allow_return(struct sock *sk)
{
	struct inet_hashinfo *all = init_net.ipv4.tcp_death_row.hashinfo;
	struct inet_bind_hashbucket *head = &all->bhash[inet_bhashfn(&init_net, sk->sk_num, all->bhash_size)];
	struct inet_bind2_bucket *address;
	struct sock *other;

	spin_lock_bh(&head->lock);
	hlist_for_each_entry(address, &inet_csk(sk)->icsk_bind_hash->bhash2, bhash_node)
		sk_for_each_bound(other, &address->owners)
			if (READ_ONCE(other->sk_state) == TCP_TIME_WAIT)
				other->sk_reuse = SK_CAN_REUSE;
	spin_unlock_bh(&head->lock);
}

/* Makes a TCP listener or a UDP socket deaf, although it is still open. */
void ssi_port_close(struct sock *sk)
{
	lock_sock(sk);
	if (!sk_is_tcp(sk))
		sk->sk_prot->unhash(sk);
	else if (sk->sk_state == TCP_LISTEN)
		allow_return(sk);
	release_sock(sk);
	if (sk_is_tcp(sk))
		tcp_abort(sk, ECONNABORTED);
}
