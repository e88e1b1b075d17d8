// SPDX-License-Identifier: GPL-2.0-only
/* Classic socket filters. The kernel takes them only from the memory of a process. */
#include <linux/filter.h>
#include "socket.h"

/* The size of the filter, which is copied if it has room: 0 without one, or EACCES for one of eBPF. */
int ssi_filter_get(struct sock *sk, u8 *to, size_t room)
{
	const struct sock_fprog_kern *original;
	const struct sk_filter *filter;

	guard(rcu)();
	filter = rcu_dereference(sk->sk_filter);
	if (!filter)
		return 0;
	original = filter->prog->orig_prog;
	if (!original)
		return -EACCES;
	if (bpf_classic_proglen(original) <= room)
		memcpy(to, original->filter, bpf_classic_proglen(original));
	return bpf_classic_proglen(original);
}

/* Gives a socket its first filter. The kernel checks the program. */
int ssi_filter_set(struct sock *sk, const u8 *program, size_t bytes)
{
	struct sock_fprog_kern *original __free(kfree) = kzalloc(sizeof(*original), GFP_KERNEL);
	struct sk_filter *filter __free(kfree) = kzalloc(sizeof(*filter), GFP_KERNEL);
	void *copy __free(kfree) = NULL;
	int r;

	if (bytes % sizeof(struct sock_filter) || bytes > BPF_MAXINSNS * sizeof(struct sock_filter) ||
	    rcu_access_pointer(sk->sk_filter) || sk_is_tcp(sk))
		return -EBADMSG;
	copy = kmemdup(program, bytes, GFP_KERNEL | __GFP_NOWARN);
	if (!original || !filter || !copy)
		return -ENOMEM;
	*original = (struct sock_fprog_kern){ .len = bytes / sizeof(struct sock_filter), .filter = copy };
	r = bpf_prog_create(&filter->prog, original);
	if (r)
		return r;
	original->filter = no_free_ptr(copy);
	filter->prog->orig_prog = no_free_ptr(original);
	refcount_set(&filter->refcnt, 1);
	atomic_add(bpf_prog_size(filter->prog->len), &sk->sk_omem_alloc);
	rcu_assign_pointer(sk->sk_filter, filter);
	retain_and_null_ptr(filter);
	return 0;
}
