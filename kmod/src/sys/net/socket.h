/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_SOCKET_H
#define SSI_SOCKET_H

#include <linux/fdtable.h>
#include <linux/fs_struct.h>
#include <linux/ipv6.h>
#include <net/af_unix.h>
#include <net/genetlink.h>
#include <net/tcp.h>
#include <uapi/linux/mptcp.h>
#include <asm/ioctls.h>
#include "sys/compat.h"

#define SSI_SOCK_BYTES MAX(sizeof(struct tcp6_sock), sizeof(struct unix_sock))
#define SSI_IFREQ_BYTES sizeof(struct ifreq)

/* Those flags of a socket that getsockopt(2) shows. */
#define SSI_SOCKET_FLAGS (BIT(SOCK_KEEPOPEN) | BIT(SOCK_LINGER) | BIT(SOCK_BROADCAST) | BIT(SOCK_URGINLINE) | \
			  BIT(SOCK_RCVTSTAMP) | BIT(SOCK_RCVTSTAMPNS) | BIT(SOCK_TSTAMP_NEW) | BIT(SOCK_DBG) | \
			  BIT(SOCK_LOCALROUTE) | BIT(SOCK_RCVMARK) | BIT(SOCK_RCVPRIORITY) | BIT(SOCK_RXQ_OVFL) | \
			  BIT(SOCK_WIFI_STATUS) | BIT(SOCK_NOFCS) | BIT(SOCK_SELECT_ERR_QUEUE) | BIT(SOCK_FILTER_LOCKED))

/* Images have these bits, so they must be the same in all kernels. */
static_assert(SSI_SOCKET_FLAGS == 0x1c7a3c5c);

/* How much waits in a unix socket. */
struct ssi_queue_size {
	size_t messages, files, bytes;
};

/* socket.c: the largest buffer that a socket may have */
#define SSI_SOCKET_BYTES (32 << 20)
void ssi_socket_look(struct file *f, struct ssi_own *o);
void ssi_socket_get(struct file *f, struct ssi_socket_end *e);
int ssi_socket_set(struct file *f, const struct ssi_socket_end *e);
void ssi_peer_get(struct sock *sk, u32 *pid, u32 *uid, u32 *gid);
void ssi_peer_set(struct sock *sk, u32 pid, u32 uid, u32 gid);
void ssi_socket_set_peer(struct file *f, const struct ssi_socket_end *e);
int ssi_socket_bytes(struct file *f);
int ssi_socket_name(struct file *f, u8 *to);
int ssi_socket_show(struct sock *sk, const u8 *name, u32 bytes);
int ssi_socket_set_name(struct file *f, const u8 *name, u32 bytes);
bool ssi_socket_has_files(struct file *f);
int ssi_socket_queue(struct file *f, struct ssi_queue_size *size, struct ssi_message *messages, struct file **files, u8 *data);

/* filter.c */
int ssi_filter_get(struct sock *sk, u8 *to, size_t room);
int ssi_filter_set(struct sock *sk, const u8 *program, size_t bytes);

/* listener.c */
bool ssi_listener_get(struct file *f, struct ssi_listener *l);
struct file *ssi_listener_new(int type, const struct ssi_listener *l, bool follows_links, bool listens);
bool ssi_socket_place(struct socket *s, struct ssi_listener *l);

/* named.c: the longest queue of datagrams that moves */
#define SSI_MAX_DATAGRAMS 4096
bool ssi_named_look(struct socket *s, struct ssi_own *o);
bool ssi_named_get(struct socket *s, struct ssi_named *n);
size_t ssi_named_senders(struct socket *s, struct ssi_unix_name *names, size_t room);
int ssi_named_connect(struct socket *s, struct socket *to);

/* sock.c */
void ssi_sock_get_facts(struct sock *sk, struct ssi_socket_facts *f);
void ssi_sock_set_facts(struct sock *sk, const struct ssi_socket_facts *f);
bool ssi_sock_has_memory_limit(struct sock *sk);
u32 ssi_sock_copy_waiting(struct sock *sk, u32 skipped, u8 *to, u32 room);
int ssi_sock_leave_cgroup(struct socket *sock);

static inline u32 ssi_max_backlog(void)
{
	return READ_ONCE(init_net.core.sysctl_somaxconn);
}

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

/* Timeouts of sockets: the kernel has them in jiffies, and records have milliseconds, or U32_MAX or less than 0 for none. */
static inline s64 ssi_ms_of(long timeout)
{
	return timeout > S64_MAX / MSEC_PER_SEC ? U32_MAX : jiffies64_to_msecs(timeout);
}

static inline long ssi_timeout_of(s64 ms)
{
	return ms < 0 || ms == U32_MAX || ms > S64_MAX / 2 / HZ ? MAX_SCHEDULE_TIMEOUT : DIV_ROUND_UP(ms * HZ, MSEC_PER_SEC);
}

#endif
