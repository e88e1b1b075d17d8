// SPDX-License-Identifier: GPL-2.0-only
/* The watches of an inotify file, and the events that wait in it. The kernel shows no paths, and each event only once. */
#include <linux/dcache.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fsnotify_backend.h>
#include <linux/idr.h>
#include <linux/inotify.h>
#include <linux/magic.h>
#include "generated/private/inotify_event_info.h"
#include "generated/private/inotify_inode_mark.h"
#include "file.h"

bool ssi_is_inotify(struct file *f)
{
	return file_inode(f)->i_sb->s_magic == ANON_INODE_FS_MAGIC && !(f->f_mode & FMODE_PATH) &&
	       !strcmp(f->f_path.dentry->d_name.name, "inotify");
}

/*
 * Describes the first watch from the descriptor `id` on. Returns a reference to its inode if that is on the file system of `top`,
 * otherwise NULL: only `top` keeps a file system from being unmounted.
 */
static struct inode *next_watch(struct fsnotify_group *group, int id, struct file *top, struct ssi_inotify_entry *e)
{
	struct inode *inode = NULL;
	struct fsnotify_mark *mark;

	fsnotify_group_lock(group);
	spin_lock(&group->inotify_data.idr_lock);
	/* One that is not attached is just being removed. The others stay while the group is locked. */
	while ((mark = idr_get_next(&group->inotify_data.idr, &id)) && !(mark->flags & FSNOTIFY_MARK_FLAG_ATTACHED)) {
		mark = NULL;
		if (id == INT_MAX)
			break;
		id++;
	}
	spin_unlock(&group->inotify_data.idr_lock);
	if (mark) {
		e->wd = id;
		e->mask = (mark->mask & IN_ALL_EVENTS) |
			  (mark->flags & FSNOTIFY_MARK_FLAG_EXCL_UNLINK ? IN_EXCL_UNLINK : 0) |
			  (mark->flags & FSNOTIFY_MARK_FLAG_IN_ONESHOT ? IN_ONESHOT : 0);
		if (mark->connector->type == FSNOTIFY_OBJ_TYPE_INODE) {
			struct inode *watched = mark->connector->obj;

			e->ino = watched->i_ino;
			if (top && watched->i_sb == top->f_path.mnt->mnt_sb)
				inode = igrab(watched);
		}
	}
	fsnotify_group_unlock(group);
	return inode;
}

/* Writes the path of an inode that is at or below `top` to `to`. Returns its length, 0 if the kernel knows none. */
static int path_below(struct inode *inode, const struct path *top, char *to, int max)
{
	struct path path = { .mnt = top->mnt, .dentry = d_find_alias(inode) };
	char *text;
	int n = 0;

	if (!path.dentry)
		return 0;
	if (!d_unlinked(path.dentry) && !(path.dentry->d_flags & DCACHE_NFSFS_RENAMED) &&
	    is_subdir(path.dentry, top->dentry)) {
		text = d_path(&path, to, max);
		if (!IS_ERR(text)) {
			n = strlen(text);
			memmove(to, text, n);
		}
	}
	dput(path.dentry);
	return n;
}

/*
 * Describes the first watch from the descriptor `from` on; e->wd is 0 if there is none. If it is at or below `top`, which may be
 * NULL, `path` gets its path.
 */
void ssi_inotify_watch(struct file *f, u32 from, struct file *top, struct ssi_inotify_entry *e, char *path, int max)
{
	struct inode *inode;

	memset(e, 0, sizeof(*e));
	inode = from <= INT_MAX ? next_watch(f->private_data, from, top, e) : NULL;
	if (!inode)
		return;
	e->name_bytes = path_below(inode, &top->f_path, path, max);
	/* Not under the lock of the group: the last reference to a deleted file removes its watches. */
	iput(inode);
}

/* Copies the events that wait, each followed by its name, and leaves them there. Returns the number of bytes or E2BIG. */
int ssi_inotify_events(struct file *f, u8 *to, int max)
{
	struct fsnotify_group *group = f->private_data;
	struct inotify_event_info *q;
	int n = 0;

	guard(spinlock)(&group->notification_lock);
	list_for_each_entry(q, &group->notification_list, fse.list) {
		struct ssi_inotify_entry e = { .wd = q->wd, .mask = q->mask, .cookie = q->sync_cookie, .name_bytes = q->name_len };

		if (sizeof(e) + e.name_bytes > max - n)
			return -E2BIG;
		memcpy(to + n, &e, sizeof(e));
		memcpy(to + n + sizeof(e), q->name, e.name_bytes);
		n += sizeof(e) + e.name_bytes;
	}
	return n;
}

/* Appends an event. Its name ends with a zero, and has no other. Returns 0 or an errno. */
int ssi_inotify_queue(struct file *f, const struct ssi_inotify_entry *e, const char *name)
{
	struct fsnotify_group *group = f->private_data;
	/* The watch may be gone. The kernel needs only its descriptor and its group. */
	struct inotify_inode_mark watch = { .fsn_mark.group = group, .wd = e->wd };
	struct qstr text = QSTR_INIT(name, strlen(name));

	if (!(e->mask & IN_Q_OVERFLOW))
		return group->ops->handle_inode_event(&watch.fsn_mark, e->mask, NULL, NULL, text.len ? &text : NULL, e->cookie);
	spin_lock(&group->notification_lock);
	if (list_empty(&group->overflow_event->list)) {
		list_add_tail(&group->overflow_event->list, &group->notification_list);
		group->q_len++;
	}
	spin_unlock(&group->notification_lock);
	wake_up(&group->notification_waitq);
	return 0;
}

/* Where the search for the next free watch descriptor begins; 0 if there never was a watch. */
u32 ssi_inotify_next(struct file *f)
{
	struct fsnotify_group *group = f->private_data;

	return idr_get_cursor(&group->inotify_data.idr);
}

void ssi_inotify_set_next(struct file *f, u32 wd)
{
	struct fsnotify_group *group = f->private_data;

	guard(spinlock)(&group->inotify_data.idr_lock);
	idr_set_cursor(&group->inotify_data.idr, min_t(u32, wd, INT_MAX));
}

/*
 * Swaps the users against whose limits two files count. Neither may ever have had a watch, and only the caller may have `other`.
 * Returns 0 or EBUSY.
 */
int ssi_inotify_swap_users(struct file *f, struct file *other)
{
	struct fsnotify_group *group = f->private_data, *others = other->private_data;
	int r = -EBUSY;

	fsnotify_group_lock(group);
	if (file_count(other) == 1 && !ssi_inotify_next(other) && !ssi_inotify_next(f)) {
		swap(group->inotify_data.ucounts, others->inotify_data.ucounts);
		r = 0;
	}
	fsnotify_group_unlock(group);
	return r;
}
