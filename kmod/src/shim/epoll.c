// SPDX-License-Identifier: GPL-2.0-only
/* What the entries of an epoll file have reported already. The kernel has no interface for that. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <linux/poll.h>
#include <linux/rbtree.h>
#include <linux/uaccess.h>
#include <linux/version.h>
#include "file.h"

/* It needs the headers above. */
#include <linux/eventpoll.h>

#if LINUX_VERSION_CODE >= KERNEL_VERSION(7, 4, 0)
#error "compare the two structures below with fs/eventpoll.c of this kernel, then admit it here"
#endif

/* The start of struct eventpoll, and struct epitem, of fs/eventpoll.c. */
struct epoll_head {
	struct mutex mtx;
	wait_queue_head_t wq, poll_wait;
	struct list_head rdllist;
	spinlock_t lock;
};

struct epoll_item {
	struct rb_node rbn;
	struct list_head rdllink;
	struct epoll_item *ovflist_next;
	struct file *file;
	int fd;
	void *pwqlist;
	struct epoll_head *ep;
	struct hlist_node fllink;
	void *ws;
	struct epoll_event event;
};

/* The bits of an entry that are no events. */
#define MODES (EPOLLWAKEUP | EPOLLONESHOT | EPOLLET | EPOLLEXCLUSIVE)

/* How many entries of one file are searched, the newest first. */
#define MAX_SEARCHED 1024

static struct epoll_head *head_of(struct file *f)
{
	const bool is_epoll = file_inode(f)->i_sb->s_magic == ANON_INODE_FS_MAGIC &&
			      !strcmp(f->f_path.dentry->d_name.name, "[eventpoll]");

	return is_epoll ? f->private_data : NULL;
}

/* The entry of a file, or NULL, also if this kernel lays entries out differently. It stays while the caller holds ep->mtx. */
static struct epoll_item *item_of(struct epoll_head *ep, struct file *f, int fd)
{
	struct epoll_item *item;
	int left = MAX_SEARCHED;

	guard(spinlock)(&f->f_lock);
	if (!f->f_ep)
		return NULL;
	hlist_for_each_entry(item, f->f_ep, fllink) {
		if (item->ep == ep && item->file == f && item->fd == fd)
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
	struct epoll_head *ep = head_of(epoll);
	struct epoll_item *item;

	if (!ep)
		return 0;
	guard(mutex)(&ep->mtx);
	item = item_of(ep, f, fd);
	if (!item)
		return 0;
	guard(spinlock_irq)(&ep->lock);
	return list_empty(&item->rdllink) ? (__force u32)(ready & item->event.events) : 0;
}

static void silence(struct epoll_head *ep, struct file *f, u32 fd, bool is_spent, u32 reported)
{
	const __poll_t ready = is_spent ? 0 : vfs_poll(f, NULL);
	struct epoll_item *item;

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
