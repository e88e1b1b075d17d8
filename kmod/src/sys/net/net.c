// SPDX-License-Identifier: GPL-2.0-only
/* Wrappers for sockets: fields and inline functions that Rust cannot use directly. */
#include <linux/cgroup.h>
#include <linux/memcontrol.h>
#include <linux/module.h>
#include <linux/net.h>
#include <linux/tcp.h>
#include <net/inet_sock.h>
#include <net/sock.h>
#include <net/tcp.h>
#include <net/tcp_states.h>
#include "net.h"

/* One task may use the links of two peers. So lockdep must tell them from the sockets of users. */
static struct lock_class_key ssi_sock_key;

int ssi_sock_is_tcp(struct socket *sock)
{
	struct sock *sk = sock->sk;

	return sk && sock->type == SOCK_STREAM && sk->sk_protocol == IPPROTO_TCP &&
	       (sk->sk_family == AF_INET || sk->sk_family == AF_INET6);
}

int ssi_sock_is_established(struct socket *sock)
{
	return READ_ONCE(sock->sk->sk_state) == TCP_ESTABLISHED;
}

/*
 * Makes the socket the module's own. Its allocations do not wait for I/O, and do not use current->task_frag. A send
 * waits for at most `send_ms` at a time, and the socket holds at most `notsent` unsent bytes.
 */
void ssi_sock_adopt(struct socket *sock, unsigned int send_ms, unsigned int notsent)
{
	struct sock *sk = sock->sk;

	tcp_sock_set_nodelay(sk);
	lock_sock(sk);
	sk->sk_allocation = GFP_NOIO | __GFP_NOWARN;
	sk->sk_use_task_frag = false;
	WRITE_ONCE(sk->sk_sndtimeo, msecs_to_jiffies(send_ms));
	WRITE_ONCE(sk->sk_rcvtimeo, MAX_SCHEDULE_TIMEOUT);
	WRITE_ONCE(tcp_sk(sk)->notsent_lowat, notsent);
	lockdep_set_class(&sk->sk_lock, &ssi_sock_key);
	release_sock(sk);
}

/* Most segments that an idle connection sends at once. */
#define SSI_WINDOW 64U

/*
 * Opens the congestion window for `bytes`, if nothing is under way, and up to the size at which the network was last
 * found full. Otherwise the kernel starts with ten segments after every pause, and a stopped process waits for several
 * round trips more.
 */
void ssi_sock_open_window(struct socket *sock, u32 bytes)
{
	struct sock *sk = sock->sk;
	struct tcp_sock *tp = tcp_sk(sk);
	u32 segments;

	lock_sock(sk);
	if (sk->sk_state == TCP_ESTABLISHED && !tp->packets_out) {
		segments = min(bytes / max(tp->mss_cache, 1U) + 2, SSI_WINDOW);
		segments = min3(segments, tcp_current_ssthresh(sk), tp->snd_cwnd_clamp);
		if (segments > tcp_snd_cwnd(tp)) {
			tcp_snd_cwnd_set(tp, segments);
			tp->snd_cwnd_stamp = tcp_jiffies32;
		}
		/* Otherwise it counts as idle, and is reset. */
		tp->lsndtime = tcp_jiffies32;
	}
	release_sock(sk);
}

/*
 * Moves a socket that holds no memory out of its memory cgroup, so that it is like a socket of the root cgroup (see
 * mem_cgroup_sk_alloc()). A memory limit for the daemon that opened it must not stall a link. Returns 0 if the socket
 * holds memory, because the charge for that would be lost.
 */
int ssi_sock_leave_cgroup(struct socket *sock)
{
	int done = 1;
#ifdef CONFIG_MEMCG
	struct sock *sk = sock->sk;
	struct mem_cgroup *memcg = NULL;

	lock_sock(sk);
	if (sk->sk_forward_alloc >= PAGE_SIZE)
		__sk_mem_reclaim(sk, sk->sk_forward_alloc);
	if (sk->sk_forward_alloc || sk->sk_reserved_mem || sk->sk_wmem_queued || atomic_read(&sk->sk_rmem_alloc) ||
	    sk->sk_backlog.tail) {
		done = !sk->sk_memcg;
	} else {
		memcg = sk->sk_memcg;
		sk->sk_memcg = NULL;
		/* Users whose connections fill the memory for TCP must not stall a link either. */
		sk->sk_bypass_prot_mem = 1;
	}
	release_sock(sk);
	if (memcg)
		css_put(&memcg->css);
#endif
	return done;
}
