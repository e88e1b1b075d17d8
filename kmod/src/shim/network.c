// SPDX-License-Identifier: GPL-2.0-only
/* The network namespace of a program that has an address of its own: how it is recognized, and how its traffic stops and goes on. */
#include <linux/delay.h>
#include <linux/inetdevice.h>
#include <linux/netdevice.h>
#include <linux/netfilter.h>
#include <linux/nsproxy.h>
#include <linux/rtnetlink.h>
#include <linux/sched/signal.h>
#include <linux/user_namespace.h>
#include <net/inet_hashtables.h>
#include <net/tcp.h>
#include "sys/net/network.h"

/* The interfaces that ssid gives such a namespace: to the wire, and to the node. As in proto/uapi.rs. */
#define WIRE "unum0"
#define HOST "unum1"

/* Longest wait for handshakes that have begun, and the pause between two looks. */
#define HANDSHAKE_MS 1000
#define LOOK_MS 2

/* How many sockets are handled at a time. */
#define BATCH 32

/* Only root can name the interfaces of a namespace that belongs to the initial user namespace. */
bool ssi_network_is_own(struct net *net)
{
	bool r;

	if (net_eq(net, &init_net) || net->user_ns != &init_user_ns)
		return false;
	rcu_read_lock();
	r = dev_get_by_name_rcu(net, WIRE);
	rcu_read_unlock();
	return r;
}

/* The namespace of `t` with a reference, if it has an address of its own; otherwise NULL. */
struct net *ssi_network_of(struct task_struct *t)
{
	struct net *net = NULL;

	task_lock(t);
	if (t->nsproxy && ssi_network_is_own(t->nsproxy->net_ns))
		net = get_net(t->nsproxy->net_ns);
	task_unlock(t);
	return net;
}

void ssi_network_put(struct net *net)
{
	put_net(net);
}

/* In the byte order of the network; 0 if there is none. */
u32 ssi_network_address(struct net *net)
{
	struct net_device *dev;
	__be32 address = 0;

	rcu_read_lock();
	dev = dev_get_by_name_rcu(net, WIRE);
	if (dev)
		address = inet_select_addr(dev, 0, RT_SCOPE_UNIVERSE);
	rcu_read_unlock();
	return (__force u32)address;
}

/* Whether the file is a socket of this namespace; for NULL, of that of the node. */
bool ssi_network_has(struct net *net, struct file *f)
{
	struct socket *s = sock_from_file(f);

	return s && s->sk && net_eq(sock_net(s->sk), net ?: &init_net);
}

static bool descends(struct task_struct *p, u32 root)
{
	while (p->pid && p->tgid != root)
		p = rcu_dereference(p->real_parent);
	return p->pid;
}

/* A process in this namespace that is neither `root` nor, unless that is `alone`, a descendant of it; 0 if there is none. */
u32 ssi_network_stranger(struct net *net, u32 root, bool alone)
{
	struct task_struct *p;
	u32 found = 0;

	rcu_read_lock();
	for_each_process(p) {
		bool is_inside;

		task_lock(p);
		is_inside = p->nsproxy && p->nsproxy->net_ns == net && !(p->flags & PF_EXITING);
		task_unlock(p);
		if (is_inside && (alone ? p->tgid != root : !descends(p, root))) {
			found = p->tgid;
			break;
		}
	}
	rcu_read_unlock();
	return found;
}

/* Calls `f` for the TCP connections in one of these states, under a spinlock, until it returns false. Goes on at the bucket `*at`. */
static void scan(struct net *net, u32 states, u32 *at, bool (*f)(struct sock *, void *), void *data)
{
	struct inet_hashinfo *all = net->ipv4.tcp_death_row.hashinfo;
	struct hlist_nulls_node *node;
	bool more = true;
	struct sock *sk;

	for (; *at <= all->ehash_mask; ++*at) {
		if (hlist_nulls_empty(&all->ehash[*at].chain))
			continue;
		spin_lock_bh(inet_ehash_lockp(all, *at));
		sk_nulls_for_each(sk, node, &all->ehash[*at].chain) {
			if (more && net_eq(sock_net(sk), net) && BIT(READ_ONCE(sk->sk_state)) & states)
				more = f(sk, data);
		}
		spin_unlock_bh(inet_ehash_lockp(all, *at));
		if (!more)
			return;
		cond_resched();
	}
}

struct collection {
	struct sock **found;
	int count, max;
	bool orphans;
};

static bool collect(struct sock *sk, void *data)
{
	struct collection *c = data;

	if ((!c->orphans || sock_flag(sk, SOCK_DEAD)) && refcount_inc_not_zero(&sk->sk_refcnt))
		c->found[c->count++] = sk;
	return c->count < c->max;
}

/*
 * Finds at most `max` TCP connections in one of these states; with `orphans` only those that were closed. Returns their number. Each
 * has a reference for sock_gen_put().
 */
int ssi_network_collect(struct net *net, u32 states, bool orphans, struct sock **found, int max)
{
	struct collection c = { .found = found, .max = max, .orphans = orphans };
	u32 at = 0;

	scan(net, states, &at, collect, &c);
	return c.count;
}

static bool count_open(struct sock *sk, void *data)
{
	*(u32 *)data += !!READ_ONCE(sk->sk_socket);
	return true;
}

/* The number of TCP connections that have a file. */
u32 ssi_network_open_connections(struct net *net)
{
	u32 n = 0, at = 0;

	scan(net, ~(TCPF_CLOSE | TCPF_TIME_WAIT | TCPF_NEW_SYN_RECV), &at, count_open, &n);
	return n;
}

/* While it exists, no IP packet enters or leaves the namespace, not even through its loopback interface. */
struct ssi_gate {
	struct net *net;
	/* Until this is set, only new connections are kept out. */
	bool is_shut;
	struct nf_hook_ops hooks[4];
};

static bool begins_connection(struct sk_buff *skb)
{
	const struct tcphdr *tcp;
	struct tcphdr room;

	if (ip_hdr(skb)->protocol != IPPROTO_TCP)
		return false;
	tcp = skb_header_pointer(skb, skb_network_offset(skb) + ip_hdrlen(skb), sizeof(room), &room);
	return tcp && tcp->syn && !tcp->ack;
}

static unsigned int filter(void *data, struct sk_buff *skb, const struct nf_hook_state *state)
{
	const struct ssi_gate *gate = data;

	if (READ_ONCE(gate->is_shut))
		return NF_DROP;
	return state->pf == NFPROTO_IPV4 && state->hook == NF_INET_LOCAL_IN && begins_connection(skb) ? NF_DROP : NF_ACCEPT;
}

/*
 * A peer that has got the answer to its SYN believes in a connection that no image could contain yet. Returns false if that
 * has to wait until the program accepts another one.
 */
static bool finish_handshakes(struct net *net)
{
	const unsigned long end = jiffies + msecs_to_jiffies(HANDSHAKE_MS);
	struct sock *one;

	while (time_before(jiffies, end) && ssi_network_collect(net, TCPF_NEW_SYN_RECV, false, &one, 1)) {
		const bool is_full = sk_acceptq_is_full(inet_reqsk(one)->rsk_listener);

		sock_gen_put(one);
		if (is_full)
			return false;
		msleep(LOOK_MS);
	}
	return true;
}

/* Stops all traffic. Peers send again what is dropped meanwhile. */
struct ssi_gate *ssi_gate_close(struct net *net)
{
	struct ssi_gate *gate = kzalloc(sizeof(*gate), GFP_KERNEL);
	int i, r;

	if (!gate)
		return ERR_PTR(-ENOMEM);
	gate->net = net;
	for (i = 0; i < ARRAY_SIZE(gate->hooks); i++)
		gate->hooks[i] = (struct nf_hook_ops){
			.hook = filter,
			.priv = gate,
			.pf = i & 1 ? NFPROTO_IPV6 : NFPROTO_IPV4,
			.hooknum = i & 2 ? NF_INET_LOCAL_OUT : NF_INET_LOCAL_IN,
		};
	r = nf_register_net_hooks(net, gate->hooks, ARRAY_SIZE(gate->hooks));
	/* Packets that have passed a hook, or missed it, are handled to the end. */
	synchronize_rcu_expedited();
	if (r) {
		kfree(gate);
		return ERR_PTR(r);
	}
	if (!finish_handshakes(net)) {
		ssi_gate_open(gate);
		return ERR_PTR(-EBUSY);
	}
	WRITE_ONCE(gate->is_shut, true);
	synchronize_rcu_expedited();
	return gate;
}

void ssi_gate_open(struct ssi_gate *gate)
{
	nf_unregister_net_hooks(gate->net, gate->hooks, ARRAY_SIZE(gate->hooks));
	synchronize_rcu_expedited();
	kfree(gate);
}

static void set_flag(struct net_device *dev, unsigned int flag, bool on)
{
	int r = dev ? dev_change_flags(dev, on ? dev->flags | flag : dev->flags & ~flag, NULL) : 0;

	if (r)
		pr_warn("ssi: cannot change the interface %s of a program: %d\n", dev->name, r);
}

/*
 * Sets whether the address is here. If not, the namespace does not take part in ARP, so no frame of it reaches a neighbour, and the
 * node has no route to it. Its interface to the wire stays up, and so keeps its routes.
 */
void ssi_network_answer(struct net *net, bool answers)
{
	struct net_device *wire;

	rtnl_lock();
	wire = __dev_get_by_name(net, WIRE);
	set_flag(wire, IFF_NOARP, !answers);
	set_flag(__dev_get_by_name(net, HOST), IFF_UP, answers);
	if (wire && answers)
		__netdev_notify_peers(wire);
	rtnl_unlock();
}

static bool count(struct sock *sk, void *data)
{
	++*(int *)data;
	return true;
}

/* Has each connection ask its peer for an acknowledgement. Without that, it would go on only when a timer rings. */
void ssi_network_resume(struct net *net)
{
	const int off = TCP_REPAIR_OFF;
	struct sock **found;
	int n = 0;
	u32 at = 0;

	scan(net, TCPF_ESTABLISHED, &at, count, &n);
	found = n ? kvcalloc(n, sizeof(*found), GFP_KERNEL) : NULL;
	if (!found)
		return;
	n = ssi_network_collect(net, TCPF_ESTABLISHED, false, found, n);
	while (n--) {
		struct sock *sk = found[n];
		const int reuse = sk->sk_reuse;

		sk->sk_prot->setsockopt(sk, SOL_TCP, TCP_REPAIR, KERNEL_SOCKPTR((void *)&off), sizeof(off));
		lock_sock(sk);
		sk->sk_reuse = reuse;
		release_sock(sk);
		sock_gen_put(sk);
	}
	kvfree(found);
}

/* Ends all TCP connections. The gate must be closed, so that no peer hears of it. */
void ssi_network_clear(struct net *net)
{
	struct sock *found[BATCH];
	struct collection c = { .found = found, .max = BATCH };
	u32 at = 0;
	int i;

	do {
		c.count = 0;
		scan(net, ~TCPF_CLOSE, &at, collect, &c);
		for (i = 0; i < c.count; i++) {
			tcp_abort(found[i], ECONNABORTED);
			sock_gen_put(found[i]);
		}
	} while (c.count == BATCH);
}
