/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_SOCK_H
#define SSI_SOCK_H

#include <linux/fdtable.h>
#include <linux/fs_struct.h>
#include <linux/ipv6.h>
#include <net/af_unix.h>
#include <net/genetlink.h>
#include <net/tcp.h>
#include <uapi/linux/mptcp.h>
#include <asm/ioctls.h>
#include "generated/shared.h"

#define SSI_SOCK_BYTES MAX(sizeof(struct tcp6_sock), sizeof(struct unix_sock))
#define SSI_IFREQ_BYTES sizeof(struct ifreq)

void ssi_sock_get_facts(struct sock *sk, struct ssi_socket_facts *f);
void ssi_sock_set_facts(struct sock *sk, const struct ssi_socket_facts *f);
bool ssi_sock_has_memory_limit(struct sock *sk);
u32 ssi_sock_copy_waiting(struct sock *sk, u32 skipped, u8 *to, u32 room);
int ssi_sock_leave_cgroup(struct socket *sock);

/* Up to which size the kernel lets the receive buffer of a TCP socket grow. */
static inline int ssi_sock_max_rcvbuf(struct sock *sk)
{
	const struct netns_ipv4 *settings = &sock_net(sk)->ipv4;
	const bool grows = !(sk->sk_userlocks & SOCK_RCVBUF_LOCK) && READ_ONCE(settings->sysctl_tcp_moderate_rcvbuf);

	return grows ? READ_ONCE(settings->sysctl_tcp_rmem[2]) : 0;
}

static inline void ssi_sock_init_unix_lock(struct sock *sk)
{
	spin_lock_init(&unix_sk(sk)->lock);
}

static inline void ssi_sock_set_class(struct sock *sk, struct lock_class_key *ssi_sock_key)
{
	lockdep_set_class(&sk->sk_lock, ssi_sock_key);
}

#endif
