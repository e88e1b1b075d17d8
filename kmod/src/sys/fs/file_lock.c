// SPDX-License-Identifier: GPL-2.0-only
/*
 * Locks of flock() and fcntl().
 *
 * A lock belongs to an open file or to a process. The deputy of a process owns the locks of that process, and keeps a
 * descriptor of each file on which there are some. So they end with it at the latest, however it ends.
 * On a former host of a process, its old table of open files owns them; see files/forward/lock.rs.
 */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/filelock.h>
#include <linux/fs.h>
#include "file.h"

/* The locks that prevent a move, or that stay at home: bits of SSI_LOCKED_*. */
u32 ssi_locks_of(struct file *f, fl_owner_t owner)
{
	struct file_lock_context *ctx = locks_inode_context(file_inode(f));
	struct file_lock_core *c;
	u32 r = f->f_flags & FASYNC ? SSI_LOCKED_ASYNC : 0;

	if (!ctx)
		return r;
	spin_lock(&ctx->flc_lock);
	list_for_each_entry(c, &ctx->flc_flock, flc_list)
		if (c->flc_file == f)
			r |= SSI_LOCKED_BY_FILE;
	list_for_each_entry(c, &ctx->flc_posix, flc_list) {
		if (c->flc_owner == f)
			r |= SSI_LOCKED_BY_FILE;
		else if (owner && c->flc_owner == owner)
			r |= SSI_LOCKED_BY_PROCESS;
	}
	list_for_each_entry(c, &ctx->flc_lease, flc_list)
		/* A lease sets that flag, too. */
		if (c->flc_file == f)
			r = (r & ~SSI_LOCKED_ASYNC) | SSI_LOCKED_LEASE;
	spin_unlock(&ctx->flc_lock);
	return r;
}

/* If `c` is a lock of the open file `f`, and *left more were to be skipped before it: describes it. */
static bool describe(const struct file_lock_core *c, const struct file *f, s64 *left, struct ssi_lock *l)
{
	const struct file_lock *fl = container_of(c, struct file_lock, c);

	if (c->flc_file != f || (*left)--)
		return false;
	l->kind = c->flc_type;
	l->start = fl->fl_start;
	l->end = fl->fl_end;
	l->pid = c->flc_pid;
	/* NFS may drop the flag FL_OFDLCK. */
	l->owner = c->flc_flags & FL_FLOCK ? SSI_LOCK_OF_WHOLE_FILE :
		   c->flc_owner == f	   ? SSI_LOCK_OF_OPEN_FILE :
					     SSI_LOCK_OF_PROCESS;
	return true;
}

/* Finds the lock of the open file with the index l->start. */
static void look_up(struct file *f, struct ssi_lock *l)
{
	struct file_lock_context *ctx = locks_inode_context(file_inode(f));
	struct file_lock_core *c;
	s64 left = l->start;

	l->kind = F_UNLCK;
	if (!ctx)
		return;
	spin_lock(&ctx->flc_lock);
	list_for_each_entry(c, &ctx->flc_flock, flc_list)
		if (describe(c, f, &left, l))
			goto found;
	list_for_each_entry(c, &ctx->flc_posix, flc_list)
		if (describe(c, f, &left, l))
			break;
found:
	spin_unlock(&ctx->flc_lock);
}

/* Sets, removes or looks for a lock of `owner`: an open file, or the table of the process `pid`. Returns 0 or an errno. */
int ssi_file_lock_for(struct file *f, struct ssi_lock *l, fl_owner_t owner, u32 pid)
{
	struct file_lock fl;
	int r;

	if (l->owner == SSI_LOCK_LISTED) {
		look_up(f, l);
		return 0;
	}
	locks_init_lock(&fl);
	fl.c.flc_type = l->kind;
	fl.c.flc_pid = pid;
	fl.c.flc_file = f;
	fl.c.flc_owner = owner;
	fl.c.flc_flags = l->owner == SSI_LOCK_OF_WHOLE_FILE ? FL_FLOCK : FL_POSIX;
	if (l->owner == SSI_LOCK_OF_OPEN_FILE)
		fl.c.flc_flags |= FL_OFDLCK;
	if (l->cmd == F_SETLKW)
		fl.c.flc_flags |= FL_SLEEP;
	fl.fl_start = l->start;
	fl.fl_end = l->end;
	if (l->cmd == F_GETLK) {
		r = vfs_test_lock(f, &fl);
		l->kind = fl.c.flc_type;
		l->start = fl.fl_start;
		l->end = fl.fl_end;
		l->pid = fl.c.flc_flags & FL_OFDLCK ? (u32)-1 : fl.c.flc_pid;
	} else if (fl.c.flc_flags & FL_FLOCK) {
		r = f->f_op->flock ? f->f_op->flock(f, l->cmd, &fl) : locks_lock_file_wait(f, &fl);
	} else {
		for (;;) {
			r = vfs_lock_file(f, l->cmd, &fl, NULL);
			if (r != FILE_LOCK_DEFERRED)
				break;
			r = wait_event_interruptible(fl.c.flc_wait, list_empty(&fl.c.flc_blocked_member));
			if (r)
				break;
		}
		locks_delete_block(&fl);
	}
	locks_release_private(&fl);
	return r;
}

/* The same for a lock of the caller or of the file. */
int ssi_file_lock(struct file *f, struct ssi_lock *l)
{
	return ssi_file_lock_for(f, l, l->owner == SSI_LOCK_OF_PROCESS ? (fl_owner_t)current->files : f, current->tgid);
}

/* Whether a lock of `owner` refers to this open file, which must not be released then. */
int ssi_locks_refer_to(struct file *f, fl_owner_t owner)
{
	struct file_lock_context *ctx = locks_inode_context(file_inode(f));
	struct file_lock_core *c;
	int r = 0;

	if (!ctx)
		return 0;
	spin_lock(&ctx->flc_lock);
	list_for_each_entry(c, &ctx->flc_posix, flc_list)
		r |= c->flc_owner == owner && c->flc_file == f;
	spin_unlock(&ctx->flc_lock);
	return r;
}

static int fd_of_file(const void *file, struct file *f, unsigned int fd)
{
	return f == file ? fd + 1 : 0;
}

bool ssi_table_has(void *table, struct file *f)
{
	return iterate_fd(table, 0, fd_of_file, f);
}

/* Whether the caller has a descriptor of the file. */
int ssi_fd_exists(struct file *f)
{
	return iterate_fd(current->files, 0, fd_of_file, f) != 0;
}

/*
 * The process of the caller, a deputy, has closed a descriptor of the file, which ends all its locks there. If that was its
 * last one, and nobody else has the file open, the locks of the file end, too.
 */
void ssi_fd_closed(struct file *f, int last)
{
	int fd;

	while ((fd = iterate_fd(current->files, 0, fd_of_file, f)) > 0) {
		struct file *file = file_close_fd(fd - 1);

		if (file)
			fput(file);
	}
	locks_remove_posix(f, current->files);
	if (last && file_count(f) == 1) {
		struct ssi_lock all = { .end = OFFSET_MAX, .cmd = F_SETLK, .kind = F_UNLCK };

		all.owner = SSI_LOCK_OF_WHOLE_FILE;
		ssi_file_lock(f, &all);
		all.owner = SSI_LOCK_OF_OPEN_FILE;
		ssi_file_lock(f, &all);
	}
}

static int fd_with_locks(const void *owner, struct file *f, unsigned int fd)
{
	return ssi_locks_of(f, (fl_owner_t)owner) & SSI_LOCKED_BY_PROCESS;
}

/* Whether the process of a task has locks on files that it has open. */
int ssi_task_has_locks(struct task_struct *t)
{
	int r = 0;

	task_lock(t);
	if (t->files)
		r = iterate_fd(t->files, 0, fd_with_locks, t->files) != 0;
	task_unlock(t);
	return r;
}

static int fd_without_locks(const void *p, struct file *f, unsigned int fd)
{
	return ssi_locks_of(f, current->files) & SSI_LOCKED_BY_PROCESS ? 0 : fd + 1;
}

/* Closes the descriptors of the caller on whose files it has no locks. */
void ssi_fds_close_unlocked(void)
{
	int n = 0;

	while ((n = iterate_fd(current->files, n, fd_without_locks, NULL)) > 0) {
		struct file *file = file_close_fd(n - 1);

		if (file)
			filp_close(file, current->files);
	}
}
