// SPDX-License-Identifier: GPL-2.0-only
/* The options of a socket that stands for one of another node. */
#include <linux/if.h>
#include <linux/net.h>
#include <linux/sockios.h>
#include <linux/tcp.h>
#include <linux/uaccess.h>
#include <net/sock.h>
#include <uapi/linux/mptcp.h>
#include <asm/ioctls.h>
#include "far_call.h"
#include "far_socket.h"

int ssi_far_setsockopt(struct socket *s, int level, int option, sockptr_t value, unsigned int length)
{
	struct ssi_socket_call *c;
	long r = -EFAULT;

	/* These contain addresses in the memory of the process, or lead to some. */
	if (level == SOL_SOCKET && (option == SO_ZEROCOPY || option == SO_ATTACH_FILTER || option == SO_ATTACH_BPF ||
				    option == SO_ATTACH_REUSEPORT_CBPF || option == SO_ATTACH_REUSEPORT_EBPF))
		return -EOPNOTSUPP;
	if (length > SSI_SOCKET_CONTROL)
		return -EINVAL;
	c = ssi_far_call_new(length, 0);
	if (!c)
		return -ENOMEM;
	c->flags = level;
	c->option = option;
	c->data_bytes = length;
	c->data_room = 0;
	if (!copy_from_sockptr(c->data, value, length))
		r = ssi_far_call(s, c, SSI_SOCKET_SET);
	ssi_far_call_free(c);
	return r;
}

int ssi_far_getsockopt(struct socket *s, int level, int option, char __user *value, int __user *length)
{
	struct ssi_socket_call *c;
	int room;
	long r;

	if (s->sk->sk_family == PF_UNIX)
		return -EOPNOTSUPP;
	/* These contain addresses in the memory of the process. */
	if ((level == SOL_TCP && option == TCP_ZEROCOPY_RECEIVE) || (level == SOL_MPTCP && option == MPTCP_FULL_INFO))
		return -EOPNOTSUPP;
	if (get_user(room, length))
		return -EFAULT;
	if (room < 0)
		return -EINVAL;
	room = min(room, SSI_SOCKET_CONTROL);
	c = ssi_far_call_new(room, 0);
	if (!c)
		return -ENOMEM;
	c->flags = level;
	c->option = option;
	c->data_bytes = room;
	r = copy_from_user(c->data, value, room) ? -EFAULT : ssi_far_call(s, c, SSI_SOCKET_GET);
	if (!r && (copy_to_user(value, c->data, c->data_bytes) || put_user(c->data_bytes, length)))
		r = -EFAULT;
	ssi_far_call_free(c);
	return r;
}

/* Stands for sk_getsockopt() with SO_ERROR. */
int ssi_far_take_error(struct sock *sk, int level, int option, sockptr_t value, sockptr_t length)
{
	int room, error;

	if (copy_from_sockptr(&room, length, sizeof(room)))
		return -EFAULT;
	if (room < 0)
		return -EINVAL;
	error = READ_ONCE(sk->sk_err) ? 0 : -ssi_far_plain(sk->sk_socket, SSI_SOCKET_LOOK, 0);
	error = -sock_error(sk) ?: error;
	room = min_t(int, room, sizeof(error));
	return copy_to_sockptr(value, &error, room) || copy_to_sockptr(length, &room, sizeof(room)) ? -EFAULT : 0;
}

int ssi_far_ioctl(struct socket *s, unsigned int cmd, unsigned long argument)
{
	void __user *at = (void __user *)argument;
	struct ssi_socket_call *c;
	int n = 0;
	long r;

	if (cmd == SIOCINQ || cmd == SIOCOUTQ || cmd == SIOCATMARK || cmd == SIOCOUTQNSD)
		n = sizeof(int);
	else if (cmd >= SIOCGIFNAME && cmd <= SIOCGIFCOUNT && cmd != SIOCGIFCONF)
		n = sizeof(struct ifreq);
	if (!n)
		return -ENOTTY;
	c = ssi_far_call_new(n, 0);
	if (!c)
		return -ENOMEM;
	c->option = cmd;
	c->data_bytes = n;
	/* An answer may be only as large as a number, and so may be the memory for it. */
	r = n > sizeof(int) && copy_from_user(c->data, at, n) ? -EFAULT : ssi_far_call(s, c, SSI_SOCKET_IOCTL);
	if (r >= 0 && copy_to_user(at, c->data, c->data_bytes))
		r = -EFAULT;
	ssi_far_call_free(c);
	return r;
}
