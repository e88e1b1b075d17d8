// SPDX-License-Identifier: GPL-2.0-only
/* The network namespace of a program that has an address of its own: how it is recognized, its interfaces and its connections. */
#include <linux/inetdevice.h>
#include <linux/netdevice.h>
#include <linux/nsproxy.h>
#include <linux/rtnetlink.h>
#include <linux/sched/signal.h>
#include <linux/user_namespace.h>
#include <net/inet_hashtables.h>
#include <net/tcp.h>
#include "network.h"

/* The interfaces that ssid gives such a namespace: to the wire, and to the node. As in proto/uapi.rs. */
#define WIRE "unum0"
#define HOST "unum1"

/* Only root can name the interfaces of a namespace that belongs to the initial user namespace. */
bool ssi_network_is_own(struct net *net)
{
	guard(rcu)();
	return !net_eq(net, &init_net) && net->user_ns == &init_user_ns && dev_get_by_name_rcu(net, WIRE);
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

/* In the byte order of the network; 0 if there is none. */
u32 ssi_network_address(struct net *net)
{
	struct net_device *dev;

	guard(rcu)();
	dev = dev_get_by_name_rcu(net, WIRE);
	return dev ? (__force u32)inet_select_addr(dev, 0, RT_SCOPE_UNIVERSE) : 0;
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

	guard(rcu)();
	for_each_process(p) {
		bool is_inside;

		task_lock(p);
		is_inside = p->nsproxy && p->nsproxy->net_ns == net && !(p->flags & PF_EXITING);
		task_unlock(p);
		if (is_inside && (alone ? p->tgid != root : !descends(p, root)))
			return p->tgid;
	}
	return 0;
}

/*
 * Finds at most `max` TCP connections in one of these states. Returns their number. Each has a reference for sock_gen_put(). Goes on
 * at the bucket `*at`.
 */
int ssi_network_collect(struct net *net, u32 states, struct sock **found, int max, u32 *at)
{
	struct inet_hashinfo *all = net->ipv4.tcp_death_row.hashinfo;
	struct hlist_nulls_node *node;
	struct sock *sk;
	int count = 0;

	for (; *at <= all->ehash_mask; ++*at) {
		if (hlist_nulls_empty(&all->ehash[*at].chain))
			continue;
		spin_lock_bh(inet_ehash_lockp(all, *at));
		sk_nulls_for_each(sk, node, &all->ehash[*at].chain) {
			if (count < max && net_eq(sock_net(sk), net) && BIT(READ_ONCE(sk->sk_state)) & states &&
			    refcount_inc_not_zero(&sk->sk_refcnt))
				found[count++] = sk;
		}
		spin_unlock_bh(inet_ehash_lockp(all, *at));
		if (count == max)
			break;
		cond_resched();
	}
	return count;
}

bool ssi_begins_connection(struct sk_buff *skb)
{
	const struct tcphdr *tcp;
	struct tcphdr room;

	if (ip_hdr(skb)->protocol != IPPROTO_TCP)
		return false;
	tcp = skb_header_pointer(skb, skb_network_offset(skb) + ip_hdrlen(skb), sizeof(room), &room);
	return tcp && tcp->syn && !tcp->ack;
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

/* Lets a locked listener return to its port while closed connections linger there, as if they had SO_REUSEADDR. */
void ssi_listener_allow_return(struct sock *sk)
{
	struct inet_hashinfo *all = init_net.ipv4.tcp_death_row.hashinfo;
	struct inet_bind_hashbucket *head = &all->bhash[inet_bhashfn(&init_net, sk->sk_num, all->bhash_size)];
	struct inet_bind2_bucket *address;
	struct sock *other;

	spin_lock_bh(&head->lock);
	hlist_for_each_entry(address, &inet_csk(sk)->icsk_bind_hash->bhash2, bhash_node)
		sk_for_each_bound(other, &address->owners)
			if (READ_ONCE(other->sk_state) == TCP_TIME_WAIT)
				other->sk_reuse = SK_CAN_REUSE;
	spin_unlock_bh(&head->lock);
}
