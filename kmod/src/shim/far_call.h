/* SPDX-License-Identifier: GPL-2.0-only */
/* A socket that stands for one of another node, and its calls there. */
#ifndef SSI_FAR_CALL_H
#define SSI_FAR_CALL_H

#include <linux/ipv6.h>
#include <linux/net.h>
#include <linux/poll.h>
#include <linux/tcp.h>
#include <net/af_unix.h>
#include <net/sock.h>
#include "generated/shared.h"

struct ssi_socket_call;

/* Security modules look at fields behind struct sock, for which only the family counts. So there is room for them. */
struct far_sock {
	union {
		struct sock sk;
		struct tcp6_sock tcp;
		struct unix_sock un;
	};
	void *proxy;
	/* The name of the peer, if it is known. */
	int peer_bytes;
	struct sockaddr_storage peer;
	/* Whether it had O_ASYNC when it was last unlocked, and whether `start` is queued. Both under sk_lock.slock. */
	bool is_async, starts;
	struct callback_head start;
};

static inline struct far_sock *far(const struct socket *s)
{
	return (struct far_sock *)s->sk;
}

/* far_call.c */
void ssi_far_learn(struct sock *sk, const struct ssi_socket_facts *f);
void ssi_far_learn_inode(struct socket *s, const struct ssi_socket_call *c);
struct ssi_socket_call *ssi_far_call_new(u32 data, u32 control);
void ssi_far_call_free(struct ssi_socket_call *c);
long ssi_far_call(struct socket *s, struct ssi_socket_call *c, u32 op);
long ssi_far_plain(struct socket *s, u32 op, u32 argument);
long ssi_far_named(struct socket *s, u32 op, const void *name, int length);
void ssi_far_keep_error(struct socket *s, int error);
int ssi_far_pause(long *timeout);
int ssi_far_wait(struct socket *s, __poll_t events, long *timeout);
__poll_t ssi_far_poll(struct file *f, struct socket *s, poll_table *pt);

/* far_socket.c */
bool ssi_is_far_sock(const struct sock *sk);

/* far_message.c */
int ssi_far_sendmsg(struct socket *s, struct msghdr *m, size_t length);
int ssi_far_recvmsg(struct socket *s, struct msghdr *m, size_t length, int flags);

/* far_option.c */
int ssi_far_setsockopt(struct socket *s, int level, int option, sockptr_t value, unsigned int length);
int ssi_far_getsockopt(struct socket *s, int level, int option, char __user *value, int __user *length);
int ssi_far_take_error(struct sock *sk, int level, int option, sockptr_t value, sockptr_t length);
int ssi_far_ioctl(struct socket *s, unsigned int cmd, unsigned long argument);

#endif
