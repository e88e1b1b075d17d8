// SPDX-License-Identifier: GPL-2.0-only
/* O_ASYNC on a file that is open on another node. files/forward/sigio.rs decides when it sends a signal. */
#include <linux/fs.h>
#include <linux/net.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include "fasync.h"

/* The caller holds rcu_read_lock(), which keeps a socket. */
static struct fasync_struct **list_of(struct ssi_fasync *a)
{
	struct socket *s = rcu_dereference(a->socket);

	return s ? &s->wq.fasync_list : &a->list;
}

bool ssi_fasync_is_on(struct ssi_fasync *a)
{
	guard(rcu)();
	return READ_ONCE(*list_of(a));
}

/* Sends the signals about these events of poll(2). */
void ssi_fasync_send(struct ssi_fasync *a, u32 events)
{
	__poll_t e = (__force __poll_t)events;
	struct fasync_struct **list;

	guard(rcu)();
	list = list_of(a);
	/* A pipe reports the end of its writers like data, and that of its readers like room. */
	if (list == &a->list)
		e = (e & (EPOLLIN | EPOLLHUP) ? EPOLLIN : 0) | (e & (EPOLLOUT | EPOLLERR) ? EPOLLOUT : 0);
	if (e & (EPOLLERR | EPOLLHUP))
		kill_fasync(list, SIGIO, e & EPOLLERR ? POLL_ERR : POLL_HUP);
	if (e & EPOLLHUP)
		return;
	if (e & EPOLLIN)
		kill_fasync(list, SIGIO, POLL_IN);
	if (e & EPOLLOUT)
		kill_fasync(list, SIGIO, POLL_OUT);
}

int ssi_proxy_fasync(int fd, struct file *f, int on)
{
	struct ssi_fasync *a = ssi_rs_file_fasync(f->private_data);
	const bool is_terminal = S_ISCHR(file_inode(f)->i_mode);
	int r = on && is_terminal ? file_f_owner_allocate(f) : 0;

	if (!r)
		r = fasync_helper(fd, f, on, &a->list);
	if (r <= 0 || !on)
		return r;
	/* A terminal without an owner takes its foreground group. That is at home, so the caller stands for it. */
	if (is_terminal)
		__f_setown(f, task_tgid(current), PIDTYPE_TGID, 0);
	ssi_rs_file_start_signals(f->private_data);
	return r;
}
