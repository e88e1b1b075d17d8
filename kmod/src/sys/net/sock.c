// SPDX-License-Identifier: GPL-2.0-only
/* Fields of struct sock. */
#include <linux/memcontrol.h>
#include "socket.h"

/* The facts that are plain copies of fields. */
#define PLAIN_FACTS(copy) \
	copy(f->state, sk->sk_state) \
	copy(f->sndbuf, sk->sk_sndbuf) \
	copy(f->rcvbuf, sk->sk_rcvbuf) \
	copy(f->rcvlowat, sk->sk_rcvlowat) \
	copy(f->priority, sk->sk_priority) \
	copy(f->mark, sk->sk_mark) \
	copy(f->interface, sk->sk_bound_dev_if) \
	copy(f->pacing, sk->sk_max_pacing_rate) \
	copy(f->stamps, sk->sk_tsflags) \
	copy(f->clock, sk->sk_bind_phc) \
	copy(f->peek_off, sk->sk_peek_off) \
	copy(f->polls, sk->sk_ll_usec)
#define GET(fact, field) fact = field;
#define SET(fact, field) WRITE_ONCE(field, fact);

void ssi_sock_get_facts(struct sock *sk, struct ssi_socket_facts *f)
{
	f->flags = sk->sk_flags & SSI_SOCKET_FLAGS;
	f->rcvtimeo_ms = ssi_ms_of(sk->sk_rcvtimeo);
	f->sndtimeo_ms = ssi_ms_of(sk->sk_sndtimeo);
	PLAIN_FACTS(GET);
	f->linger = sk->sk_lingertime / HZ;
	f->reuse = sk->sk_reuse | sk->sk_reuseport << 4;
	f->accepts = ssi_accepts(sk);
	f->cookie = atomic64_read(&sk->sk_cookie);
	f->sums = sk->sk_no_check_tx;
	f->locks = sk->sk_userlocks & SOCK_BUF_LOCK_MASK;
	ssi_peer_get(sk, &f->peer_pid, &f->peer_uid, &f->peer_gid);
}

/* Others may look at these fields meanwhile, as they may in any socket. */
void ssi_sock_set_facts(struct sock *sk, const struct ssi_socket_facts *f)
{
	if (f->error)
		WRITE_ONCE(sk->sk_err, f->error);
	sk->sk_flags = (sk->sk_flags & ~SSI_SOCKET_FLAGS) | (f->flags & SSI_SOCKET_FLAGS);
	WRITE_ONCE(sk->sk_rcvtimeo, ssi_timeout_of(f->rcvtimeo_ms));
	WRITE_ONCE(sk->sk_sndtimeo, ssi_timeout_of(f->sndtimeo_ms));
	PLAIN_FACTS(SET);
	WRITE_ONCE(sk->sk_lingertime, (unsigned long)(u32)f->linger * HZ);
	sk->sk_reuse = f->reuse & 15;
	sk->sk_reuseport = f->reuse >> 4 & 1;
	ssi_accepts_set(sk, f->accepts);
	if (f->cookie)
		atomic64_set(&sk->sk_cookie, f->cookie);
	sk->sk_no_check_tx = f->sums;
	sk->sk_userlocks = f->locks & SOCK_BUF_LOCK_MASK;
	if (sk->sk_family == PF_UNIX && f->peer_pid && !READ_ONCE(sk->sk_peer_cred))
		ssi_peer_set(sk, f->peer_pid, f->peer_uid, f->peer_gid);
}

bool ssi_sock_has_memory_limit(struct sock *sk)
{
	struct mem_cgroup *group = mem_cgroup_from_sk(sk);
	struct page_counter *counter;

	for (counter = group ? &group->memory : NULL; counter; counter = counter->parent)
		if (READ_ONCE(counter->max) != PAGE_COUNTER_MAX)
			return true;
	return false;
}

/* For a locked TCP socket. */
u32 ssi_sock_copy_waiting(struct sock *sk, u32 skipped, u8 *to, u32 room)
{
	struct sk_buff *skb;
	u32 done = 0;

	skb_queue_walk(&sk->sk_receive_queue, skb) {
		const u32 first = TCP_SKB_CB(skb)->seq + !!(TCP_SKB_CB(skb)->tcp_flags & TCPHDR_SYN);
		const u32 offset = tcp_sk(sk)->copied_seq + skipped + done - first;
		const u32 n = offset < skb->len ? min(skb->len - offset, room - done) : 0;

		if (done == room || (n && skb_copy_bits(skb, offset, to + done, n)))
			break;
		done += n;
	}
	return done;
}

/*
 * Moves a socket that holds no memory out of its memory cgroup, so that it is like a socket of the root cgroup (see
 * mem_cgroup_sk_alloc()). A memory limit for the daemon that opened it must not stall a link. Returns 0 if the socket
 * holds memory, because the charge for that would be lost.
 */
int ssi_sock_leave_cgroup(struct socket *sock)
{
	struct sock *sk = sock->sk;
	struct mem_cgroup *memcg = NULL;
	int done = 1;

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
		ssi_sock_bypass_tcp_mem(sk);
	}
	release_sock(sk);
	if (memcg)
		css_put(&memcg->css);
	return done;
}
