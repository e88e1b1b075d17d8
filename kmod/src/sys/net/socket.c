// SPDX-License-Identifier: GPL-2.0-only
/* Pairs of unix sockets that only one family uses. */
#include <linux/file.h>
#include <linux/hash.h>
#include <linux/net.h>
#include <linux/pid.h>
#include <linux/pid_namespace.h>
#include <net/af_unix.h>
#include <net/scm.h>
#include "network.h"
#include "socket.h"
#include "sys/fs/file.h"
#include "sys/task/task.h"

/* Sockets that hold something that is neither data nor an ordinary option, are not copied. */
static bool is_plain(struct sock *sk)
{
	return sk->sk_family == PF_UNIX &&
#if IS_ENABLED(CONFIG_AF_UNIX_OOB)
	       !unix_sk(sk)->oob_skb &&
#endif
	       ssi_filter_get(sk, NULL, 0) >= 0 && !sock_flag(sk, SOCK_ZEROCOPY) &&
	       !sock_flag(sk, SOCK_RCVTSTAMP);
}

/* Whether credentials wait in the socket. Then it stays where it is, and so do they. */
static bool has_credentials(struct sock *sk)
{
	const bool wants_more = ssi_accepts(sk) & (SSI_ACCEPTS_CREDENTIALS | SSI_ACCEPTS_SECURITY | SSI_ACCEPTS_PIDFD);

	return wants_more && !skb_queue_empty_lockless(&sk->sk_receive_queue);
}

void ssi_socket_look(struct file *f, struct ssi_own *o)
{
	struct socket *s = sock_from_file(f);
	struct sock *sk = s ? s->sk : NULL;
	struct ssi_listener listener;
	struct sock *peer;

	if (ssi_listener_get(f, &listener)) {
		o->kind = SSI_OWN_LISTENER;
		o->files = 1;
		return;
	}
	/* The operations of a socket that stands for one of another node have no family. */
	if (sk && sk_is_inet(sk) && s->ops->family != PF_UNSPEC &&
	    (net_eq(sock_net(sk), &init_net) || ssi_network_is_own(sock_net(sk)))) {
		o->kind = SSI_OWN_INET;
		o->files = 1;
		return;
	}
	if (!sk || s->ops->family != PF_UNIX || !is_plain(sk))
		return;
	if (!has_credentials(sk) && !ssi_socket_has_files(f) && ssi_named_look(s, o))
		return;
	if (unix_sk(sk)->addr && (sk->sk_state != TCP_ESTABLISHED || sk->sk_type == SOCK_DGRAM))
		return;
	unix_state_lock(sk);
	peer = unix_peer(sk);
	/* A datagram socket may be connected to one that is connected elsewhere. */
	if (peer && peer != sk && (sock_flag(peer, SOCK_DEAD) || unix_peer(peer) == sk) &&
	    !has_credentials(sk) && !has_credentials(peer)) {
		o->kind = SSI_OWN_SOCKET;
		o->pair = hash_ptr(min(sk, peer), 64);
		o->end = sk > peer;
		o->files = sock_flag(peer, SOCK_DEAD) ? 1 : 2;
		o->has_name = !!unix_sk(sk)->addr;
	} else if (!peer && sk->sk_state == TCP_CLOSE && skb_queue_empty_lockless(&sk->sk_receive_queue) &&
		   net_eq(sock_net(sk), &init_net)) {
		o->kind = SSI_OWN_SOCKET;
		o->pair = hash_ptr(sk, 64);
		o->files = o->has_name = 1;
	}
	unix_state_unlock(sk);
}

/* Copies the name of a unix socket, at most UNIX_PATH_MAX bytes. Returns its length, or ENOTCONN. */
int ssi_socket_name(struct file *f, u8 *to)
{
	struct sock *sk = sock_from_file(f)->sk;
	const struct unix_address *address = smp_load_acquire(&unix_sk(sk)->addr);
	const int n = address ? min_t(int, address->len - sizeof(sa_family_t), UNIX_PATH_MAX) : 0;

	if (n)
		memcpy(to, address->name->sun_path, n);
	return READ_ONCE(unix_peer(sk)) ? n : -ENOTCONN;
}

/* Has a new socket show a name by which nobody finds it. One that is bound to a path can show a path that is no longer. */
int ssi_socket_show(struct sock *sk, const u8 *name, u32 bytes)
{
	struct unix_address *address = unix_sk(sk)->addr;

	if (!bytes || bytes > UNIX_PATH_MAX)
		return -EBADMSG;
	if (address) {
		if (!unix_sk(sk)->path.dentry || !name[0] || name[bytes - 1] || sizeof(sa_family_t) + bytes > address->len)
			return -EBADMSG;
		memcpy(address->name->sun_path, name, bytes);
		WRITE_ONCE(address->len, sizeof(sa_family_t) + bytes);
		return 0;
	}
	address = kzalloc(sizeof(*address) + sizeof(struct sockaddr_storage), GFP_KERNEL);
	if (!address)
		return -ENOMEM;
	refcount_set(&address->refcnt, 1);
	/* The zero after a path counts, also if the path fills the address. */
	address->len = sizeof(sa_family_t) + bytes + (name[0] && name[bytes - 1]);
	address->name->sun_family = AF_UNIX;
	memcpy(address->name->sun_path, name, bytes);
	smp_store_release(&unix_sk(sk)->addr, address);
	return 0;
}

/* Gives an end of a new pair a name, as accept(2) does. */
int ssi_socket_set_name(struct file *f, const u8 *name, u32 bytes)
{
	struct sock *sk = sock_from_file(f)->sk;

	if (unix_sk(sk)->addr || !unix_peer(sk) || sk->sk_type == SOCK_DGRAM)
		return -EBADMSG;
	return ssi_socket_show(sk, name, bytes);
}

/* What SO_PEERCRED says, but with the PID from with_peer_pid() in identity.rs if there is one. Without a peer, nothing is set. */
void ssi_peer_get(struct sock *sk, u32 *pid, u32 *uid, u32 *gid)
{
	const struct cred *peer;

	spin_lock(&sk->sk_peer_lock);
	peer = sk->sk_peer_cred;
	if (peer) {
		*pid = uid_valid(peer->suid) ? pid_nr(sk->sk_peer_pid) : __kgid_val(peer->sgid);
		*uid = from_kuid(&init_user_ns, peer->euid);
		*gid = from_kgid(&init_user_ns, peer->egid);
	}
	spin_unlock(&sk->sk_peer_lock);
}

void ssi_socket_get(struct file *f, struct ssi_socket_end *e)
{
	struct sock *sk = sock_from_file(f)->sk;

	*e = (struct ssi_socket_end){
		.kind = sk->sk_type,
		.shutdown = sk->sk_shutdown,
		.sndbuf = sk->sk_sndbuf,
		.rcvbuf = sk->sk_rcvbuf,
		.locks = sk->sk_userlocks,
		.accepts = ssi_accepts(sk),
		.rcvlowat = sk->sk_rcvlowat,
		.peek_off = sk->sk_peek_off,
		.rcvtimeo_ms = ssi_ms_of(sk->sk_rcvtimeo),
		.sndtimeo_ms = ssi_ms_of(sk->sk_sndtimeo),
	};
	ssi_peer_get(sk, &e->peer_pid, &e->peer_uid, &e->peer_gid);
}

/*
 * A PID like that of a process that was reaped: it has a number, but no task, and no lookup finds it. put_pid() frees it. NULL if
 * there is no memory.
 */
static struct pid *pid_without_task(u32 nr)
{
	struct pid *pid = kmem_cache_zalloc(init_pid_ns.pid_cachep, GFP_KERNEL);

	if (!pid)
		return NULL;
	refcount_set(&pid->count, 1);
	spin_lock_init(&pid->lock);
	init_waitqueue_head(&pid->wait_pidfd);
	ssi_pid_mark_dead(pid);
	pid->numbers[0].nr = nr;
	pid->numbers[0].ns = get_pid_ns(&init_pid_ns);
	return pid;
}

/* Sets what SO_PEERCRED says. The process may run on another node, or have ended. */
void ssi_peer_set(struct sock *sk, u32 pid, u32 uid, u32 gid)
{
	struct cred *new = ssi_creds_without_groups();
	const struct cred *old;
	struct pid *number;

	if (!new)
		return;
	new->euid = make_kuid(&init_user_ns, uid);
	new->egid = make_kgid(&init_user_ns, gid);
	number = find_get_pid(pid);
	if (!number && pid && pid < PID_MAX_LIMIT)
		number = pid_without_task(pid);
	spin_lock(&sk->sk_peer_lock);
	old = sk->sk_peer_cred;
	sk->sk_peer_cred = new;
	swap(sk->sk_peer_pid, number);
	spin_unlock(&sk->sk_peer_lock);
	put_pid(number);
	put_cred(old);
}

/* The processes that move must be here already. */
void ssi_socket_set_peer(struct file *f, const struct ssi_socket_end *e)
{
	/* An end that was closed has no type. connect(2) expects that a new socket has no credentials of a peer. */
	if (e->kind && sock_from_file(f)->sk->sk_state == TCP_ESTABLISHED)
		ssi_peer_set(sock_from_file(f)->sk, e->peer_pid, e->peer_uid, e->peer_gid);
}

/* Sets the options of a socket of a new pair, and shuts it down as far as the other one was. */
int ssi_socket_set(struct file *f, const struct ssi_socket_end *e)
{
	struct socket *s = sock_from_file(f);
	struct sock *sk = s->sk;

	lock_sock(sk);
	/* Its user may have less here. */
	WRITE_ONCE(sk->sk_sndbuf, clamp_t(int, e->sndbuf, SOCK_MIN_SNDBUF, SSI_SOCKET_BYTES));
	WRITE_ONCE(sk->sk_rcvbuf, clamp_t(int, e->rcvbuf, SOCK_MIN_RCVBUF, SSI_SOCKET_BYTES));
	sk->sk_userlocks |= e->locks & (SOCK_SNDBUF_LOCK | SOCK_RCVBUF_LOCK);
	ssi_accepts_set(sk, e->accepts);
	WRITE_ONCE(sk->sk_rcvlowat, max_t(int, e->rcvlowat, 1));
	WRITE_ONCE(sk->sk_peek_off, max(e->peek_off, -1));
	WRITE_ONCE(sk->sk_rcvtimeo, ssi_timeout_of(e->rcvtimeo_ms));
	WRITE_ONCE(sk->sk_sndtimeo, ssi_timeout_of(e->sndtimeo_ms));
	release_sock(sk);
	/* Not every kernel can refuse files. */
	if (ssi_accepts(sk) != (u8)e->accepts)
		return -EOPNOTSUPP;
	return e->shutdown & SHUTDOWN_MASK ? kernel_sock_shutdown(s, (e->shutdown & SHUTDOWN_MASK) - 1) : 0;
}

/* An upper limit for the bytes that wait to be read, or EAGAIN if there is no message. */
int ssi_socket_bytes(struct file *f)
{
	struct sk_buff_head *queue = &sock_from_file(f)->sk->sk_receive_queue;
	struct sk_buff *skb;
	int n = 0, r = -EAGAIN;

	spin_lock(&queue->lock);
	skb_queue_walk(queue, skb) {
		n = min(n + skb->len, INT_MAX / 2);
		r = n;
	}
	spin_unlock(&queue->lock);
	return r;
}

/* Whether this is a unix socket of this node in which descriptors wait to be received. */
bool ssi_socket_has_files(struct file *f)
{
	struct socket *s = sock_from_file(f);
	struct sock *sk = s && s->ops->family == PF_UNIX ? s->sk : NULL;

	return sk && sk->sk_state != TCP_LISTEN && atomic_read(&unix_sk(sk)->scm_stat.nr_fds);
}

/* The caller has locked the queue, and there is room for all of it. */
static int copy_queue(struct sk_buff_head *queue, struct ssi_message *messages, struct file **files, u8 *data)
{
	struct sk_buff *skb;

	skb_queue_walk(queue, skb) {
		const struct unix_skb_parms *notes = &UNIXCB(skb);
		const struct ssi_message one = { skb->len - notes->consumed, notes->fp ? notes->fp->count : 0 };

		if (data && one.bytes) {
			if (skb_copy_bits(skb, notes->consumed, data, one.bytes))
				return -EFAULT;
			data += one.bytes;
		}
		for (u32 k = 0; k < one.files; k++)
			*files++ = get_file(notes->fp->fp[k]);
		*messages++ = one;
	}
	return 0;
}

/*
 * Looks at all messages of such a socket, and leaves them there. Takes references to their files, and copies their data unless
 * `data` is NULL. `size` says how much room there is, and gets the size of the queue. Returns ENOSPC and takes nothing if the
 * room is too small; EBUSY while somebody reads.
 */
int ssi_socket_queue(struct file *f, struct ssi_queue_size *size, struct ssi_message *messages, struct file **files, u8 *data)
{
	struct sock *sk = sock_from_file(f)->sk;
	const struct ssi_queue_size room = *size;
	struct sk_buff *skb;
	int r = -ENOSPC;

	/* The reader of a stream takes the files of a message that is still in the queue. */
	if (!mutex_trylock(&unix_sk(sk)->iolock))
		return -EBUSY;
	*size = (struct ssi_queue_size){};
	spin_lock(&sk->sk_receive_queue.lock);
	skb_queue_walk(&sk->sk_receive_queue, skb) {
		const struct unix_skb_parms *notes = &UNIXCB(skb);

		size->messages++;
		size->files += notes->fp ? notes->fp->count : 0;
		size->bytes += data ? skb->len - notes->consumed : 0;
	}
	if (size->messages <= room.messages && size->files <= room.files && size->bytes <= room.bytes)
		r = copy_queue(&sk->sk_receive_queue, messages, files, data);
	spin_unlock(&sk->sk_receive_queue.lock);
	mutex_unlock(&unix_sk(sk)->iolock);
	return r;
}
