// SPDX-License-Identifier: GPL-2.0-only
/* Operations on files of this node for processes of other nodes, and events on such files. */
#include <linux/bvec.h>
#include <linux/cred.h>
#include <linux/falloc.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fsnotify.h>
#include <linux/magic.h>
#include <linux/mount.h>
#include <linux/pipe_fs_i.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/slab.h>
#include <linux/splice.h>
#include <linux/tty.h>
#include <linux/uio.h>
#include <linux/vmalloc.h>
#include <linux/workqueue.h>
#include "sys/fs/file.h"

/* The meaning of the bits in ssi_setattr.valid. */
const u32 ssi_attr_bits[SSI_ATTR_BITS] = { ATTR_SIZE, ATTR_MODE, ATTR_UID, ATTR_GID, ATTR_ATIME, ATTR_MTIME,
				 ATTR_ATIME_SET, ATTR_MTIME_SET };

static ssize_t read_or_write(struct kiocb *k, struct iov_iter *iter)
{
	struct file *f = k->ki_filp;

	if (iov_iter_rw(iter) == READ)
		return vfs_iocb_iter_read(f, k, iter);
	/* The first keeps the file system from freezing, which a writer that waits for a named pipe must not do. */
	return S_ISREG(file_inode(f)->i_mode) ? vfs_iocb_iter_write(f, k, iter) : vfs_iter_write(f, iter, &k->ki_pos, 0);
}

/* O_DIRECT needs whole pages. */
static ssize_t through_pages(struct kiocb *k, void *buf, size_t n, bool write)
{
	const size_t count = DIV_ROUND_UP(n, PAGE_SIZE);
	struct bio_vec *pages = kvmalloc_array(count, sizeof(*pages), GFP_KERNEL);
	void *copy = vzalloc(n);
	struct iov_iter iter;
	ssize_t r = -ENOMEM;
	size_t i;

	if (pages && copy) {
		for (i = 0; i < count; i++)
			bvec_set_page(&pages[i], vmalloc_to_page(copy + i * PAGE_SIZE), PAGE_SIZE, 0);
		iov_iter_bvec(&iter, write ? ITER_SOURCE : ITER_DEST, pages, count, n);
		if (write)
			memcpy(copy, buf, n);
		r = read_or_write(k, &iter);
		if (!write && r > 0)
			memcpy(buf, copy, r);
	}
	vfree(copy);
	kvfree(pages);
	return r;
}

/* Reads or writes at `pos`; a negative one means the file's own position. */
static ssize_t transfer(struct file *f, void *buf, size_t n, s64 pos, int how, bool write)
{
	bool own = pos < 0 && !(f->f_mode & FMODE_STREAM);
	bool lock = own && (f->f_mode & FMODE_ATOMIC_POS);
	struct kvec v = { .iov_base = buf, .iov_len = n };
	struct iov_iter iter;
	struct kiocb k;
	ssize_t r;

	if (lock)
		mutex_lock(&f->f_pos_lock);
	init_sync_kiocb(&k, f);
	k.ki_pos = own ? f->f_pos : pos < 0 ? 0 : pos;
	if (how & SSI_HOW_APPEND)
		k.ki_flags |= IOCB_APPEND;
	if (how & SSI_HOW_DSYNC)
		k.ki_flags |= IOCB_DSYNC;
	if (how & SSI_HOW_SYNC)
		k.ki_flags |= IOCB_DSYNC | IOCB_SYNC;
	iov_iter_kvec(&iter, write ? ITER_SOURCE : ITER_DEST, &v, 1, n);
	if (n && k.ki_flags & IOCB_DIRECT && !(f->f_mode & FMODE_STREAM))
		r = through_pages(&k, buf, n, write);
	else
		r = read_or_write(&k, &iter);
	if (own && r >= 0)
		f->f_pos = k.ki_pos;
	if (lock)
		mutex_unlock(&f->f_pos_lock);
	return r;
}

ssize_t ssi_file_read(struct file *f, void *buf, size_t n, s64 pos)
{
	return transfer(f, buf, n, pos, 0, false);
}

/* Some files can be read only to the memory of the caller. */
ssize_t ssi_file_read_to(struct file *f, u64 to, size_t n)
{
	loff_t pos = 0;

	return f->f_op->read ? f->f_op->read(f, (char __user *)to, n, &pos) : -EINVAL;
}

ssize_t ssi_file_write(struct file *f, const void *buf, size_t n, s64 pos, int how)
{
	return transfer(f, (void *)buf, n, pos, how, true);
}

/* Like sendfile(2) between regular files. */
ssize_t ssi_file_send(struct file *in, loff_t from, struct file *out, loff_t to, size_t n)
{
	const ssize_t r = rw_verify_area(READ, in, &from, n) ?: rw_verify_area(WRITE, out, &to, n) ?:
			  do_splice_direct(in, &from, out, &to, n, 0);

	if (r > 0)
		fsnotify_modify(out);
	return r;
}

/* What a local file system does before it looks at the data of a write. */
int ssi_file_touch(struct file *f, s64 pos, int how)
{
	struct iov_iter unreadable;
	struct kiocb k;
	int r;

	if (!(f->f_mode & FMODE_WRITE) || ssi_file_is_on_nfs(f))
		return 0;
	init_sync_kiocb(&k, f);
	/* ext4 also extends the file to the position. Other ways of writing may pin pages, and this thread may have no memory. */
	if (file_inode(f)->i_sb->s_magic == EXT4_SUPER_MAGIC && !(k.ki_flags & IOCB_DIRECT) && !(how & SSI_HOW_APPEND)) {
		k.ki_pos = pos < 0 ? READ_ONCE(f->f_pos) : pos;
		iov_iter_ubuf(&unreadable, ITER_SOURCE, (void __user *)TASK_SIZE_MAX, 1);
		r = IS_DAX(file_inode(f)) ? 0 : read_or_write(&k, &unreadable);
		if (r)
			return r == -EFAULT ? 0 : r;
	}
	file_start_write(f);
	inode_lock(file_inode(f));
	r = file_modified(f);
	inode_unlock(file_inode(f));
	file_end_write(f);
	return r;
}

s64 ssi_file_seek(struct file *f, s64 offset, int whence)
{
	bool lock = f->f_mode & FMODE_ATOMIC_POS;
	loff_t r;

	if (whence < 0 || whence > SEEK_MAX)
		return -EINVAL;
	if (lock)
		mutex_lock(&f->f_pos_lock);
	r = vfs_llseek(f, offset, whence);
	if (lock)
		mutex_unlock(&f->f_pos_lock);
	return r;
}

int ssi_file_fsync(struct file *f, s64 start, s64 end, int datasync)
{
	if (start < 0 || end < start)
		return -EINVAL;
	return vfs_fsync_range(f, start, end, datasync);
}

/* Without an owner, so that no file system ends locks. */
int ssi_file_flush(struct file *f)
{
	return f->f_op->flush ? f->f_op->flush(f, NULL) : 0;
}

int ssi_file_fallocate(struct file *f, int mode, s64 offset, s64 len)
{
	return vfs_fallocate(f, mode, offset, len);
}

int ssi_file_getattr(struct file *f, struct ssi_attr *a)
{
	struct kstat s;
	const struct timespec64 *t[4] = { &s.atime, &s.mtime, &s.ctime, &s.btime };
	int i, r = vfs_getattr_nosec(&f->f_path, &s, STATX_BASIC_STATS | STATX_BTIME,
				     AT_STATX_SYNC_AS_STAT);

	if (r)
		return r;
	memset(a, 0, sizeof(*a));
	a->ino = s.ino;
	a->size = s.size;
	a->blocks = s.blocks;
	a->attributes = s.attributes;
	a->attributes_mask = s.attributes_mask;
	for (i = 0; i < 4; i++) {
		if (i == 3 && !(s.result_mask & STATX_BTIME))
			break;
		a->sec[i] = t[i]->tv_sec;
		a->nsec[i] = t[i]->tv_nsec;
	}
	a->dev_major = MAJOR(s.dev);
	a->dev_minor = MINOR(s.dev);
	a->rdev_major = MAJOR(s.rdev);
	a->rdev_minor = MINOR(s.rdev);
	a->mode = s.mode;
	a->nlink = s.nlink;
	a->uid = from_kuid(&init_user_ns, s.uid);
	a->gid = from_kgid(&init_user_ns, s.gid);
	a->blksize = s.blksize;
	a->mask = s.result_mask & (STATX_BASIC_STATS | STATX_BTIME);
	return 0;
}

/* The ATTR_KILL_S*ID that the kernel adds to this change by the caller. Only chown(2) can ask for no change at all. */
int ssi_attr_kills(struct mnt_idmap *idmap, struct inode *inode, u32 valid)
{
	if (valid & ATTR_SIZE)
		return setattr_should_drop_suidgid(idmap, inode);
	if (valid & (ATTR_UID | ATTR_GID) || !(valid & (ATTR_MODE | ATTR_ATIME | ATTR_MTIME)))
		return ATTR_KILL_SUID | setattr_should_drop_sgid(idmap, inode);
	return 0;
}

int ssi_file_setattr(struct file *f, const struct ssi_setattr *a)
{
	struct dentry *dentry = f->f_path.dentry;
	struct inode *inode = d_inode(dentry);
	struct mnt_idmap *idmap = file_mnt_idmap(f);
	struct iattr attr = {
		.ia_size = a->size,
		.ia_mode = (inode->i_mode & S_IFMT) | (a->mode & 07777),
		.ia_uid = make_kuid(&init_user_ns, a->uid),
		.ia_gid = make_kgid(&init_user_ns, a->gid),
		.ia_atime = { .tv_sec = a->sec[0], .tv_nsec = a->nsec[0] },
		.ia_mtime = { .tv_sec = a->sec[1], .tv_nsec = a->nsec[1] },
		.ia_valid = ATTR_CTIME,
		.ia_file = f,
	};
	int i, r, kills;

	for (i = 0; i < ARRAY_SIZE(ssi_attr_bits); i++)
		if (a->valid & (1 << i))
			attr.ia_valid |= ssi_attr_bits[i];
	if (attr.ia_valid & ATTR_SIZE) {
		if (!S_ISREG(inode->i_mode) || !(f->f_mode & FMODE_WRITE) || (s64)a->size < 0)
			return -EINVAL;
		if (IS_APPEND(inode))
			return -EPERM;
		attr.ia_valid |= ATTR_FILE;
	}
	r = mnt_want_write_file(f);
	if (r)
		return r;
	r = inode_lock_killable(inode);
	if (!r) {
		/* Together with a mode, these are a BUG() in notify_change(). */
		kills = attr.ia_valid & ATTR_MODE ? 0 : ssi_attr_kills(idmap, inode, attr.ia_valid);
		if (kills || attr.ia_valid & ATTR_SIZE)
			attr.ia_valid |= kills | ATTR_KILL_PRIV;
		/* A writer who does not own the file drops these bits, too. He may change nothing else. */
		if (kills && attr.ia_valid & ATTR_SIZE && !(attr.ia_valid & (ATTR_UID | ATTR_GID | ATTR_ATIME_SET | ATTR_MTIME_SET)))
			attr.ia_valid |= ATTR_FORCE;
		r = notify_change(idmap, dentry, &attr, NULL);
		inode_unlock(inode);
	}
	mnt_drop_write_file(f);
	return r;
}

/* `arg` is a number, or an address in the caller's memory. */
long ssi_file_ioctl(struct file *f, u32 cmd, u64 arg)
{
	long r = f->f_op->unlocked_ioctl ? f->f_op->unlocked_ioctl(f, cmd, arg) : -ENOTTY;

	return r == -ENOIOCTLCMD ? -ENOTTY : r;
}

static struct tty_struct *tty_of(struct file *f)
{
	return S_ISCHR(file_inode(f)->i_mode) && f->private_data ?
		       ((struct tty_file_private *)f->private_data)->tty : NULL;
}

/* The settings of a terminal, in the layout of struct termios2. */
int ssi_tty_termios(struct file *f, struct termios2 *to)
{
	struct tty_struct *tty = tty_of(f);
	struct ktermios k;

	if (!tty)
		return -ENOTTY;
	down_read(&tty->termios_rwsem);
	k = tty->termios;
	up_read(&tty->termios_rwsem);
	memset(to, 0, sizeof(*to));
	to->c_iflag = k.c_iflag;
	to->c_oflag = k.c_oflag;
	to->c_cflag = k.c_cflag;
	to->c_lflag = k.c_lflag;
	to->c_line = k.c_line;
	memcpy(to->c_cc, k.c_cc, sizeof(to->c_cc));
	to->c_ispeed = k.c_ispeed;
	to->c_ospeed = k.c_ospeed;
	return 0;
}

int ssi_tty_winsize(struct file *f, struct winsize *to)
{
	struct tty_struct *tty = tty_of(f);

	if (!tty)
		return -ENOTTY;
	mutex_lock(&tty->winsize_mutex);
	*to = tty->winsize;
	mutex_unlock(&tty->winsize_mutex);
	return 0;
}

/* Number of bytes in a pipe. */
int ssi_pipe_bytes(struct file *f)
{
	struct pipe_inode_info *pipe = f->private_data;
	unsigned int at;
	int n = 0;

	if (!S_ISFIFO(file_inode(f)->i_mode) || !pipe)
		return -ENOTTY;
	mutex_lock(&pipe->mutex);
	for (at = pipe->tail; !pipe_empty(pipe->head, at); at++)
		n += pipe_buf(pipe, at)->len;
	mutex_unlock(&pipe->mutex);
	return n;
}

/* Gives the caller the credentials with which the file was opened, until ssi_creds_revert(). */
const struct cred *ssi_creds_of_file(struct file *f)
{
	return override_creds(f->f_cred);
}

/* The same with those of a task, until ssi_creds_act_as_self(). */
const struct cred *ssi_creds_of_task(struct task_struct *t)
{
	return override_creds(get_task_cred(t));
}

void ssi_creds_revert(const struct cred *old)
{
	revert_creds(old);
}

/* Removes the pending signal `sig` that the caller has sent to itself. Returns whether there was one. */
int ssi_take_signal(int sig)
{
	sigset_t others;
	kernel_siginfo_t info;
	enum pid_type type;
	int r = 0;

	siginitsetinv(&others, sigmask(sig));
	spin_lock_irq(&current->sighand->siglock);
	if (sigismember(&current->pending.signal, sig))
		r = dequeue_signal(&others, &info, &type) == sig;
	spin_unlock_irq(&current->sighand->siglock);
	return r;
}

/* ---- Waiting for a file to become ready. ---- */

struct watch {
	poll_table pt;
	struct work_struct work;
	u64 id;
	int n;
	struct {
		wait_queue_entry_t wait;
		wait_queue_head_t *head;
	} at[3];
};

static void watch_work(struct work_struct *work)
{
	ssi_rs_file_ready(container_of(work, struct watch, work)->id);
}

static int watch_wake(wait_queue_entry_t *wait, unsigned int mode, int sync, void *key)
{
	struct watch *w = wait->private;

	queue_work(system_dfl_wq, &w->work);
	return 0;
}

static void watch_queue(struct file *f, wait_queue_head_t *head, poll_table *pt)
{
	struct watch *w = container_of(pt, struct watch, pt);

	if (w->n == ARRAY_SIZE(w->at))
		return;
	w->at[w->n].head = head;
	init_waitqueue_func_entry(&w->at[w->n].wait, watch_wake);
	w->at[w->n].wait.private = w;
	add_wait_queue(head, &w->at[w->n].wait);
	w->n++;
}

/* From now on, every event on `f` calls ssi_rs_file_ready(id). The file must stay open. */
void *ssi_watch_new(struct file *f, u64 id)
{
	struct watch *w = kzalloc(sizeof(*w), GFP_KERNEL);

	if (!w)
		return NULL;
	w->id = id;
	INIT_WORK(&w->work, watch_work);
	init_poll_funcptr(&w->pt, watch_queue);
	w->pt._key = ~(__poll_t)0;
	vfs_poll(f, &w->pt);
	return w;
}

/* Waits until ssi_rs_file_ready() will not be called any more. */
void ssi_watch_free(void *watch)
{
	struct watch *w = watch;
	int i;

	for (i = 0; i < w->n; i++)
		remove_wait_queue(w->at[i].head, &w->at[i].wait);
	cancel_work_sync(&w->work);
	kfree(w);
}

u32 ssi_file_poll(struct file *f)
{
	return (__force u32)vfs_poll(f, NULL);
}

/* Sleeps until one of the events may be there, or a signal, and at most `ms` unless that is U32_MAX. */
int ssi_file_await(struct file *f, u32 events, u32 ms)
{
	struct poll_wqueues table;

	poll_initwait(&table);
	table.pt._key = (__force __poll_t)events | EPOLLERR | EPOLLHUP;
	if (!(vfs_poll(f, &table.pt) & table.pt._key) && !table.error) {
		set_current_state(TASK_INTERRUPTIBLE);
		if (!READ_ONCE(table.triggered))
			schedule_timeout(ms == U32_MAX ? MAX_SCHEDULE_TIMEOUT : msecs_to_jiffies(ms));
		__set_current_state(TASK_RUNNING);
	}
	poll_freewait(&table);
	return signal_pending(current) ? -ERESTARTSYS : table.error;
}
