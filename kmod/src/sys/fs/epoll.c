// SPDX-License-Identifier: GPL-2.0-only
/* What the entries of an epoll file have reported already. The kernel has no interface for that. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <linux/poll.h>
#include <linux/rbtree.h>
#include <linux/uaccess.h>
#include "sys/compat.h"
#include "../../../private/copies.h"
#include "file.h"
#include "generated/private/epitem.h"

/* The bits of an entry that are no events. */
#define MODES (EPOLLWAKEUP | EPOLLONESHOT | EPOLLET | EPOLLEXCLUSIVE)

/* How many entries of one file are searched, the newest first. */
#define MAX_SEARCHED 1024

static struct eventpoll *head_of(struct file *f)
{
	const bool is_epoll = file_inode(f)->i_sb->s_magic == ANON_INODE_FS_MAGIC &&
			      !strcmp(f->f_path.dentry->d_name.name, "[eventpoll]");

	return is_epoll ? f->private_data : NULL;
}

/* The entry of a file, or NULL. It stays while the caller holds ep->mtx. */
static struct epitem *item_of(struct eventpoll *ep, struct file *f, int fd)
{
	struct epitem *item;
	int left = MAX_SEARCHED;

	guard(spinlock)(&f->f_lock);
	if (!f->f_ep)
		return NULL;
	hlist_for_each_entry(item, f->f_ep, fllink) {
		if (item->ep == ep && item->ffd.file == f && item->ffd.fd == fd)
			return item;
		if (!--left)
			break;
	}
	return NULL;
}

/* The events of `f` that are ready, if its entry with descriptor `fd` has nothing to report. Otherwise 0. */
u32 ssi_epoll_reported(struct file *epoll, struct file *f, u32 fd)
{
	/* This comes first: an event after it is not in the result. */
	const __poll_t ready = vfs_poll(f, NULL);
	struct eventpoll *ep = head_of(epoll);
	struct epitem *item;

	if (!ep)
		return 0;
	guard(mutex)(&ep->mtx);
	item = item_of(ep, f, fd);
	if (!item)
		return 0;
	guard(spinlock_irq)(&ep->lock);
	return list_empty(&item->rdllink) ? (__force u32)(ready & item->event.events) : 0;
}

static void silence(struct eventpoll *ep, struct file *f, u32 fd, bool is_spent, u32 reported)
{
	const __poll_t ready = is_spent ? 0 : vfs_poll(f, NULL);
	struct epitem *item;

	guard(mutex)(&ep->mtx);
	item = item_of(ep, f, fd);
	if (!item)
		return;
	if (is_spent) {
		/* epoll_ctl(2) has added EPOLLERR and EPOLLHUP. */
		item->event.events &= MODES;
	} else if (!item->ws && !((__force u32)(ready & item->event.events) & ~reported)) {
		guard(spinlock_irq)(&ep->lock);
		list_del_init(&item->rdllink);
	}
}

/*
 * Keeps a new entry from reporting anything if it `is_spent`. Otherwise it waits for the next event, unless more is ready than was
 * `reported`. `epoll` and `file` are descriptors of the caller, and `fd` is the one with which the file was entered.
 */
void ssi_epoll_silence(u32 epoll, u32 file, u32 fd, bool is_spent, u32 reported)
{
	struct file *e = fget(epoll), *f = fget(file);

	if (e && f && head_of(e))
		silence(head_of(e), f, fd, is_spent, reported);
	if (e)
		fput(e);
	if (f)
		fput(f);
}
