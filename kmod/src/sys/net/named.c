// SPDX-License-Identifier: GPL-2.0-only
/* Unix sockets that have a name but no connection, and datagram sockets that send to one with a name. */
#include <net/af_unix.h>
#include <net/scm.h>
#include "socket.h"
#include "sys/fs/file.h"

static void name_of(struct sock *sk, struct ssi_unix_name *to)
{
	const struct unix_address *address = sk ? smp_load_acquire(&unix_sk(sk)->addr) : NULL;

	*to = (struct ssi_unix_name){ .is_unconnected = !sk };
	if (address) {
		to->name_bytes = min_t(int, address->len - sizeof(sa_family_t), UNIX_PATH_MAX);
		memcpy(to->name, address->name->sun_path, to->name_bytes);
	}
}

/* Describes a unix socket of this node. Returns false if it has a file that another node could not give it under the same name. */
bool ssi_named_get(struct socket *s, struct ssi_named *n)
{
	struct sock *sk = s->sk;
	struct dentry *file;

	memset(n, 0, sizeof(*n));
	n->listens = READ_ONCE(sk->sk_state) == TCP_LISTEN;
	name_of(sk, &n->shown);
	unix_state_lock(sk);
	name_of(unix_peer(sk), &n->peer);
	unix_state_unlock(sk);
	if (!n->shown.name_bytes)
		return true;
	if (ssi_socket_place(s, &n->place))
		return n->shown.name_bytes <= n->place.name_bytes + 1;
	file = unix_sk(sk)->path.dentry;
	return !file || !d_inode(file)->i_nlink;
}

/* Returns whether a unix socket of this node is of this kind. */
bool ssi_named_look(struct socket *s, struct ssi_own *o)
{
	struct sock *sk = s->sk, *peer;
	const bool has_datagrams = sk->sk_type == SOCK_DGRAM;
	struct ssi_named n;
	bool is_named;

	/* An end of a pair would forget who has made it. */
	if (has_datagrams && READ_ONCE(sk->sk_peer_cred))
		return false;
	if (!net_eq(sock_net(sk), &init_net) || (!has_datagrams && READ_ONCE(sk->sk_state) == TCP_ESTABLISHED) ||
	    skb_queue_len_lockless(&sk->sk_receive_queue) > (has_datagrams ? SSI_MAX_DATAGRAMS : 0) || !ssi_named_get(s, &n))
		return false;
	unix_state_lock(sk);
	peer = unix_peer(sk);
	/* A socket without a name whose peer is closed counts as half a pair. */
	is_named = n.shown.name_bytes || (n.peer.name_bytes && peer && !sock_flag(peer, SOCK_DEAD));
	if (is_named) {
		o->kind = SSI_OWN_NAMED;
		o->files = 1;
		if (unix_sk(sk)->path.dentry)
			o->device = unix_sk(sk)->path.dentry->d_sb->s_dev;
		/* Its file and the table of all unix sockets have the other two references. */
		o->senders = refcount_read(&sk->sk_refcnt) - 2;
	}
	if (is_named && peer) {
		read_lock_bh(&peer->sk_callback_lock);
		/* A socket of the kernel has no file, and matches none. */
		if (peer->sk_socket)
			o->peer = ssi_own_key((void *)peer->sk_socket->file ?: peer);
		read_unlock_bh(&peer->sk_callback_lock);
	}
	unix_state_unlock(sk);
	return is_named;
}

/* Copies the names of the senders of the datagrams that wait, as far as there is room. Returns how many wait. */
size_t ssi_named_senders(struct socket *s, struct ssi_unix_name *names, size_t room)
{
	struct sk_buff_head *queue = &s->sk->sk_receive_queue;
	struct sk_buff *skb;
	size_t n = 0;

	guard(spinlock)(&queue->lock);
	skb_queue_walk(queue, skb) {
		if (n < room)
			name_of(skb->sk, &names[n]);
		n++;
	}
	return n;
}

/* Connects a new datagram socket to another one, whatever its name leads to. */
int ssi_named_connect(struct socket *s, struct socket *to)
{
	int r = -EBADMSG;

	if (s->ops->family != PF_UNIX || to->ops != s->ops || s->sk->sk_type != SOCK_DGRAM)
		return r;
	unix_state_lock(s->sk);
	if (!unix_peer(s->sk)) {
		sock_hold(to->sk);
		unix_peer(s->sk) = to->sk;
		WRITE_ONCE(s->sk->sk_state, TCP_ESTABLISHED);
		WRITE_ONCE(to->sk->sk_state, TCP_ESTABLISHED);
		r = 0;
	}
	unix_state_unlock(s->sk);
	return r;
}
