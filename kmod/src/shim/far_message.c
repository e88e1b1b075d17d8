// SPDX-License-Identifier: GPL-2.0-only
/* Messages through a socket that stands for one of another node. */
#include <linux/net.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/socket.h>
#include <net/sock.h>
#include "far_call.h"
#include "far_socket.h"

/* A timeout from which on it does not matter that the home waits, too, ms. */
#define PATIENT_MS 100

/* A call that has transferred something does not report the end of its connection. The next one does. */
static void postpone(struct socket *s, long r)
{
	if (r == -ECONNRESET || r == -ETIMEDOUT || r == -ECONNABORTED || r == -EHOSTUNREACH || r == -ENETUNREACH)
		ssi_far_keep_error(s, r);
}

int ssi_far_sendmsg(struct socket *s, struct msghdr *m, size_t length)
{
	const bool stream = s->type == SOCK_STREAM;
	long timeout = sock_sndtimeo(s->sk, m->msg_flags & MSG_DONTWAIT);
	size_t room = min_t(size_t, length, SSI_SOCKET_SENT), done = 0;
	struct ssi_socket_call *c;
	long r = sock_error(s->sk);

	if (!stream && length > SSI_SOCKET_SENT)
		return -EMSGSIZE;
	if (m->msg_controllen > SSI_SOCKET_CONTROL || (m->msg_controllen && m->msg_control_is_user))
		return -ENOBUFS;
	c = ssi_far_call_new(room, m->msg_controllen);
	if (!c)
		return -ENOMEM;
	if (m->msg_controllen)
		memcpy(c->control, m->msg_control, m->msg_controllen);
	c->control_room = c->data_room = 0;
	c->control_bytes = m->msg_controllen;
	if (s->sk->sk_family == PF_UNIX && !r)
		r = ssi_passed_take(c, true);
	while (!r) {
		size_t n = min(room, length - done);

		if (!copy_from_iter_full(c->data, n, &m->msg_iter)) {
			r = -EFAULT;
			break;
		}
		c->data_bytes = n;
		if (done) {
			c->control_bytes = 0;
			ssi_passed_put(c);
		}
		c->name_bytes = m->msg_name ? m->msg_namelen : 0;
		if (c->name_bytes)
			memcpy(&c->name, m->msg_name, c->name_bytes);
		c->flags = m->msg_flags & ~(MSG_SPLICE_PAGES | MSG_ZEROCOPY);
		if (n < length - done)
			c->flags = (c->flags | MSG_MORE) & ~MSG_EOR;
		r = ssi_far_call(s, c, SSI_SOCKET_SEND);
		if (r < 0 || r < n)
			iov_iter_revert(&m->msg_iter, n - max(r, 0l));
		if (r == -EAGAIN) {
			const bool full = s->sk->sk_family == PF_UNIX && !stream;

			r = full ? ssi_far_pause(&timeout) : ssi_far_wait(s, EPOLLOUT, &timeout);
			if (!r && READ_ONCE(s->sk->sk_err))
				r = done ? -EAGAIN : sock_error(s->sk);
			continue;
		}
		if (r < 0)
			break;
		done += r;
		r = 0;
		if (done >= length || !stream)
			break;
	}
	ssi_far_call_free(c);
	if (done)
		postpone(s, r);
	if (r == -EPIPE && !done && s->type != SOCK_DGRAM && !(m->msg_flags & MSG_NOSIGNAL))
		send_sig(SIGPIPE, current, 0);
	return done ?: r;
}

/* `passed`: whether the caller has got the files that came with the message. */
static void give_control(struct msghdr *m, struct ssi_socket_call *c, bool passed)
{
	struct msghdr got = { .msg_control = c->control, .msg_controllen = c->control_bytes };
	struct cmsghdr *one;

	for_each_cmsghdr(one, &got) {
		if (!CMSG_OK(&got, one))
			return;
		if (one->cmsg_level == SOL_SOCKET && one->cmsg_type == SCM_RIGHTS && !passed) {
			m->msg_flags |= MSG_CTRUNC;
			continue;
		}
		put_cmsg(m, one->cmsg_level, one->cmsg_type, one->cmsg_len - sizeof(*one), CMSG_DATA(one));
	}
}

static void take_control_back(struct msghdr *m, size_t room)
{
	m->msg_control -= room - m->msg_controllen;
	m->msg_controllen = room;
	m->msg_flags &= ~MSG_CTRUNC;
}

int ssi_far_recvmsg(struct socket *s, struct msghdr *m, size_t length, int flags)
{
	const bool stream = s->type == SOCK_STREAM, waits = !(flags & MSG_ERRQUEUE);
	const bool all = stream && (flags & MSG_WAITALL) && !(flags & MSG_PEEK);
	long timeout = sock_rcvtimeo(s->sk, flags & MSG_DONTWAIT);
	struct ssi_socket_call *c;
	const size_t control_room = m->msg_controllen;
	size_t done = 0;
	bool has_more, has_files, is_unwritable;
	long r;

	c = ssi_far_call_new(min_t(size_t, length, SSI_SOCKET_DATA), min_t(size_t, m->msg_controllen, SSI_SOCKET_CONTROL));
	if (!c)
		return -ENOMEM;
	for (;;) {
		/* A stream has its data before its error. */
		r = waits && !stream ? sock_error(s->sk) : 0;
		if (r)
			break;
		/* A stream keeps its bytes if the buffer is invalid from its start. */
		is_unwritable = stream && !(flags & MSG_TRUNC) &&
				fault_in_iov_iter_writeable(&m->msg_iter, min_t(size_t, length - done, 1));
		c->flags = is_unwritable ? flags | MSG_PEEK : flags;
		c->option = waits && (all || !done) && timeout >= msecs_to_jiffies(PATIENT_MS);
		c->name_bytes = c->control_bytes = c->data_bytes = 0;
		c->data_room = min_t(size_t, length - done, SSI_SOCKET_DATA);
		r = ssi_far_call(s, c, SSI_SOCKET_RECEIVE);
		if (waits && stream && length && (!r || r == -EAGAIN) && READ_ONCE(s->sk->sk_err)) {
			r = done ? 0 : sock_error(s->sk);
			break;
		}
		if (done && r < 0 && r != -EAGAIN) {
			postpone(s, r);
			break;
		}
		if (r == -EAGAIN && timeout && waits && (all || !done)) {
			r = ssi_far_wait(s, EPOLLIN | EPOLLRDHUP, &timeout);
			if (!r)
				continue;
		}
		/* A unix socket gives no control messages to a call that a signal ends. */
		if ((r == -ERESTARTSYS || r == -EINTR) && s->sk->sk_family == PF_UNIX)
			take_control_back(m, control_room);
		if (r < 0 || (done && !r))
			break;
		if ((is_unwritable && c->data_bytes) || copy_to_iter(c->data, c->data_bytes, &m->msg_iter) != c->data_bytes) {
			r = -EFAULT;
			break;
		}
		if (m->msg_name && c->name_bytes) {
			memcpy(m->msg_name, &c->name, c->name_bytes);
			m->msg_namelen = c->name_bytes;
		}
		/* A call gets the control messages of its last piece, and a piece with files is the last one. */
		take_control_back(m, control_room);
		has_files = c->file_count;
		m->msg_flags |= c->flags_or_protocol & ~MSG_CMSG_COMPAT;
		give_control(m, c, c->file_count && !ssi_passed_give(c, flags & MSG_CMSG_CLOEXEC));
		ssi_passed_put(c);
		done += r;
		/* Who gets less than he has asked for may believe that there is no more, and wait for an edge. */
		has_more = stream && r == SSI_SOCKET_DATA && !c->control_bytes && !(flags & (MSG_PEEK | MSG_ERRQUEUE));
		if (!(all || has_more) || has_files || !r || done >= length)
			break;
	}
	ssi_far_call_free(c);
	return done ?: r;
}
