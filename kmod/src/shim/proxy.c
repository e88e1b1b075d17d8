// SPDX-License-Identifier: GPL-2.0-only
/* Files that represent a file on another node, where their operations are carried out. */
#include <linux/file.h>
#include <linux/filelock.h>
#include <linux/fs.h>
#include <linux/module.h>
#include <linux/mount.h>
#include <linux/pagemap.h>
#include <linux/poll.h>
#include <linux/ptrace.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/seq_file.h>
#include <linux/uaccess.h>
#include <linux/uio.h>
#include <asm/syscall.h>
#include "far_socket.h"
#include "fasync.h"
#include "property.h"
#include "sys/fs/file.h"
#include "sys/mm/mm.h"

/* The position of every proxy file, because the real one is at home. */
#define HERE SSI_POSITION

/* /proc/PID/fdinfo shows no more locks of a file that is open elsewhere. Each is a request. */
#define MAX_LOCKS 64

static int how_of(const struct kiocb *k)
{
	return (k->ki_flags & IOCB_APPEND ? SSI_HOW_APPEND : 0) |
	       (k->ki_flags & IOCB_DSYNC ? SSI_HOW_DSYNC : 0) |
	       (k->ki_flags & IOCB_SYNC ? SSI_HOW_SYNC : 0);
}

/* Where a read or write begins at home; -1 for the position of the file. */
static s64 start_of(struct kiocb *k)
{
	if (!ssi_is_own_position(k->ki_pos))
		return k->ki_pos;
	k->ki_pos = HERE;
	return -1;
}

static ssize_t proxy_read_iter(struct kiocb *k, struct iov_iter *to)
{
	ssize_t r = ssi_rs_file_read(k->ki_filp->private_data, k->ki_filp, start_of(k), to);

	if (r > 0 && k->ki_pos != HERE)
		k->ki_pos += r;
	return r;
}

static ssize_t proxy_write_iter(struct kiocb *k, struct iov_iter *from)
{
	ssize_t r = ssi_rs_file_write(k->ki_filp->private_data, k->ki_filp, start_of(k), how_of(k), from);

	if (r > 0 && k->ki_pos != HERE)
		k->ki_pos += r;
	if (r > 0)
		ssi_proxy_changed(file_inode(k->ki_filp), k->ki_filp->private_data);
	if (r == -EPIPE && S_ISFIFO(file_inode(k->ki_filp)->i_mode) &&
	    !(k->ki_flags & IOCB_NOSIGNAL))
		send_sig(SIGPIPE, current, 0);
	return r;
}

static ssize_t stream_read_iter(struct kiocb *k, struct iov_iter *to)
{
	return ssi_rs_file_read(k->ki_filp->private_data, k->ki_filp, -1, to);
}

static ssize_t stream_write_iter(struct kiocb *k, struct iov_iter *from)
{
	ssize_t r;

	k->ki_pos = HERE;
	r = proxy_write_iter(k, from);
	if (r == -EAGAIN || (r > 0 && iov_iter_count(from)))
		ssi_rs_file_signal_room(k->ki_filp->private_data);
	return r;
}

static __poll_t proxy_poll(struct file *f, poll_table *pt)
{
	wait_queue_head_t *head = ssi_rs_file_poll_head(f->private_data);

	poll_wait(f, head, pt);
	return (__force __poll_t)ssi_rs_file_poll(f->private_data, f,
						   (__force u32)poll_requested_events(pt),
						   waitqueue_active(head));
}

static long proxy_ioctl(struct file *f, unsigned int cmd, unsigned long arg)
{
	return ssi_rs_file_ioctl(f->private_data, f, cmd, arg);
}

static loff_t proxy_llseek(struct file *f, loff_t offset, int whence)
{
	return ssi_rs_file_seek(f->private_data, f, offset, whence);
}

static int proxy_fsync(struct file *f, loff_t start, loff_t end, int datasync)
{
	return ssi_rs_file_fsync(f->private_data, f, start, end, datasync);
}

static long proxy_fallocate(struct file *f, int mode, loff_t offset, loff_t len)
{
	int r = ssi_rs_file_fallocate(f->private_data, f, mode, offset, len);

	ssi_proxy_changed(file_inode(f), f->private_data);
	return r;
}

/* The lock is at home. Here, only /proc/PID/fdinfo lists it. */
static int proxy_lock(struct file *f, int cmd, struct file_lock *fl)
{
	u32 flags = fl->c.flc_flags;
	struct ssi_lock l = {
		.start = fl->fl_start,
		.end = fl->fl_end,
		.cmd = cmd,
		.kind = fl->c.flc_type,
		.owner = flags & FL_FLOCK  ? SSI_LOCK_OF_WHOLE_FILE :
			 flags & FL_OFDLCK ? SSI_LOCK_OF_OPEN_FILE :
					     SSI_LOCK_OF_PROCESS,
	};
	int r;

	if (cmd != F_GETLK && cmd != F_SETLK && cmd != F_SETLKW)
		return -EINVAL;
	if (cmd != F_GETLK && l.start == HERE && ssi_is_regular_proxy(f))
		return ssi_lock_as_given(f, &l);
	r = ssi_rs_file_lock(f->private_data, f, &l);
	if (r || cmd != F_GETLK)
		return r;
	fl->c.flc_type = l.kind;
	if (l.kind != F_UNLCK) {
		fl->fl_start = l.start;
		fl->fl_end = l.end;
		fl->c.flc_pid = l.pid;
		fl->c.flc_flags = l.pid == (u32)-1 ? FL_POSIX | FL_OFDLCK : FL_POSIX;
	}
	return 0;
}

/* A descriptor is being closed. */
static int proxy_flush(struct file *f, fl_owner_t id)
{
	return ssi_rs_file_flush(f->private_data, f, file_count(f) == 1);
}

void ssi_show_node(struct seq_file *m, void *proxy)
{
	seq_printf(m, "ssi-node:\t%u\n", ssi_rs_file_node(proxy));
}

/* Shows the locks in the form in which the kernel shows those of a file that is open here. */
static void show_locks(struct seq_file *m, struct file *f)
{
	static const char *const kinds[] = { "POSIX  ADVISORY ", "OFDLCK ADVISORY ", "FLOCK  ADVISORY " };
	struct ssi_attr a;
	int i;

	for (i = 0; i < MAX_LOCKS && !seq_has_overflowed(m); i++) {
		struct ssi_lock l = { .start = i, .end = OFFSET_MAX, .cmd = F_GETLK, .owner = SSI_LOCK_LISTED };

		if (ssi_rs_file_lock(f->private_data, f, &l) || l.kind == F_UNLCK || l.owner >= ARRAY_SIZE(kinds) ||
		    (!i && ssi_rs_file_getattr(f->private_data, &a)))
			return;
		seq_printf(m, "lock:\t%d: %s %s %d %02x:%02x:%llu %lld ", i + 1, kinds[l.owner],
			   l.kind == F_WRLCK ? "WRITE" : "READ", l.pid, a.dev_major, a.dev_minor, a.ino, l.start);
		if (l.end == OFFSET_MAX)
			seq_puts(m, "EOF\n");
		else
			seq_printf(m, "%lld\n", l.end);
	}
}

/* Replaces the first line, in which the kernel has shown the position of the proxy. No position has more digits than that. */
static void show_position(struct seq_file *m, struct file *f)
{
	char line[32], *end = memchr(m->buf, '\n', m->count);
	s64 pos;
	int n;

	if (!end || strncmp(m->buf, "pos:", 4))
		return;
	pos = ssi_rs_file_position(f->private_data);
	n = scnprintf(line, sizeof(line), "pos:\t%lld", max(pos, 0));
	if (n > end - m->buf)
		return;
	memcpy(m->buf, line, n);
	memmove(m->buf + n, end, m->buf + m->count - end);
	m->count -= end - m->buf - n;
}

static void proxy_fdinfo(struct seq_file *m, struct file *f)
{
	if (ssi_is_regular_proxy(f))
		show_position(m, f);
	show_locks(m, f);
	ssi_show_node(m, f->private_data);
}

/*
 * A file can be opened once more by the name of its descriptor. Then its inode has several files, whose number is in
 * i_generation. The proxy of the first one answers for the inode, and stays open at home until all are closed.
 */
static int proxy_release(struct inode *inode, struct file *f)
{
	void *proxy = f->private_data, *first;
	bool is_last;

	spin_lock(&inode->i_lock);
	first = inode->i_private;
	is_last = --inode->i_generation == 0;
	if (is_last)
		inode->i_private = NULL;
	spin_unlock(&inode->i_lock);
	if (proxy != first)
		ssi_rs_file_closed(proxy);
	if (is_last)
		ssi_rs_file_closed(first);
	return 0;
}

static const struct file_operations regular_fops = {
	.owner = THIS_MODULE,
	.llseek = proxy_llseek,
	.read_iter = proxy_read_iter,
	.write_iter = proxy_write_iter,
	.unlocked_ioctl = proxy_ioctl,
	.fsync = proxy_fsync,
	.fallocate = proxy_fallocate,
	.lock = proxy_lock,
	.flock = proxy_lock,
	.flush = proxy_flush,
	.setlease = ssi_proxy_setlease,
	.mmap = ssi_proxy_mmap,
	.splice_read = copy_splice_read,
	.splice_write = iter_file_splice_write,
	.release = proxy_release,
	.show_fdinfo = proxy_fdinfo,
};

static const struct file_operations stream_fops = {
	.owner = THIS_MODULE,
	.read_iter = stream_read_iter,
	.write_iter = stream_write_iter,
	.poll = proxy_poll,
	.fasync = ssi_proxy_fasync,
	.unlocked_ioctl = proxy_ioctl,
	.fsync = proxy_fsync,
	.lock = proxy_lock,
	.flock = proxy_lock,
	.flush = proxy_flush,
	.splice_read = copy_splice_read,
	.splice_write = iter_file_splice_write,
	.release = proxy_release,
	.show_fdinfo = proxy_fdinfo,
};

bool ssi_is_regular_proxy(const struct file *f)
{
	return READ_ONCE(f->f_op) == &regular_fops;
}

static bool is_proxy(const struct file *f)
{
	return f->f_op == &regular_fops || f->f_op == &stream_fops;
}

/* The Rust object of a proxy file; NULL for another file. */
void *ssi_file_proxy(struct file *f)
{
	return is_proxy(f) ? f->private_data : ssi_far_socket_proxy(f);
}

/* The inode may outlive its file. So the Rust object is read under i_lock, and with a reference. */
void *ssi_inode_proxy(struct inode *inode)
{
	void *proxy;

	spin_lock(&inode->i_lock);
	proxy = inode->i_data.a_ops == &ssi_proxy_aops ? inode->i_private : NULL;
	if (proxy)
		ssi_rs_file_get(proxy);
	spin_unlock(&inode->i_lock);
	return proxy;
}

static struct timespec64 time_of(const struct ssi_attr *a, int i)
{
	return (struct timespec64){ .tv_sec = a->sec[i], .tv_nsec = a->nsec[i] };
}

static int proxy_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *s, u32 mask,
			 unsigned int flags)
{
	struct inode *inode = d_inode(path->dentry);
	void *proxy = ssi_inode_proxy(inode);
	struct ssi_attr a;
	int r;

	if (!proxy) {
		generic_fillattr(idmap, mask, inode, s);
		return 0;
	}
	r = ssi_rs_file_getattr(proxy, &a);
	ssi_rs_file_put(proxy);
	if (r)
		return r;
	s->result_mask = a.mask;
	s->mode = a.mode;
	s->nlink = a.nlink;
	s->blksize = a.blksize;
	s->attributes = a.attributes;
	s->attributes_mask = a.attributes_mask;
	s->ino = a.ino;
	s->dev = MKDEV(a.dev_major, a.dev_minor);
	s->rdev = MKDEV(a.rdev_major, a.rdev_minor);
	s->uid = make_kuid(&init_user_ns, a.uid);
	s->gid = make_kgid(&init_user_ns, a.gid);
	s->size = a.size;
	s->blocks = a.blocks;
	s->atime = time_of(&a, 0);
	s->mtime = time_of(&a, 1);
	s->ctime = time_of(&a, 2);
	s->btime = time_of(&a, 3);
	return 0;
}

/* Gets the attributes of the file at home, and notes those by which the kernel checks the permission of a caller. */
int ssi_inode_refresh(struct inode *inode, void *proxy, struct ssi_attr *now)
{
	int r = ssi_rs_file_getattr(proxy, now);

	if (r)
		return r;
	inode->i_mode = now->mode;
	inode->i_uid = make_kuid(&init_user_ns, now->uid);
	inode->i_gid = make_kgid(&init_user_ns, now->gid);
	return 0;
}

/* Clears those of the bits that the home has left: the deputy may have rights that the caller has given up. */
static int drop_set_ids(struct inode *inode, void *proxy, int kills)
{
	const u32 bits = (kills & ATTR_KILL_SUID ? S_ISUID : 0) | (kills & ATTR_KILL_SGID ? S_ISGID : 0);
	struct ssi_setattr a = { .valid = SSI_ATTR_MODE, .mode = inode->i_mode & 07777 & ~bits };

	return inode->i_mode & bits ? ssi_rs_file_setattr(proxy, &a) : 0;
}

static int proxy_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attr)
{
	struct inode *inode = d_inode(dentry);
	/* The file that is open for writing, if the caller names one. */
	void *proxy = attr->ia_valid & ATTR_FILE ? ssi_file_proxy(attr->ia_file) : NULL;
	struct ssi_attr now;
	loff_t mapped;
	struct ssi_setattr a = {
		.size = attr->ia_size,
		.sec = { attr->ia_atime.tv_sec, attr->ia_mtime.tv_sec },
		.nsec = { attr->ia_atime.tv_nsec, attr->ia_mtime.tv_nsec },
		.uid = from_kuid(&init_user_ns, attr->ia_uid),
		.gid = from_kgid(&init_user_ns, attr->ia_gid),
	};
	int i, r, kills;

	/* The kernel has derived this mode from one that may be outdated. The home drops the bits itself. */
	if (attr->ia_valid & (ATTR_KILL_SUID | ATTR_KILL_SGID))
		attr->ia_valid &= ~ATTR_MODE;
	if (proxy)
		ssi_rs_file_get(proxy);
	else
		proxy = ssi_inode_proxy(inode);
	if (!proxy)
		return -EIO;
	/*
	 * The caller's permission is checked here, where its credentials are. At home, the change is made by a deputy,
	 * which may still have rights that the process has given up, or by a thread with the credentials with which the
	 * file was opened.
	 */
	r = ssi_inode_refresh(inode, proxy, &now);
	if (!r) {
		/* The limit of file sizes counts only when the file grows. Otherwise the size here is that of mappings. */
		mapped = i_size_read(inode);
		i_size_write(inode, now.size);
		r = setattr_prepare(idmap, dentry, attr);
		/* The caller may not have the right to set all of it. */
		a.mode = attr->ia_mode & 07777;
		i_size_write(inode, mapped);
	}
	for (i = 0; i < ARRAY_SIZE(ssi_attr_bits); i++)
		if (attr->ia_valid & ssi_attr_bits[i])
			a.valid |= 1 << i;
	kills = inode->i_mode & (S_ISUID | S_ISGID) ? ssi_attr_kills(idmap, inode, attr->ia_valid) : 0;
	/* For chown(2), dropping a bit is a change of the mode. */
	if (!r && kills && (inode->i_mode & S_ISUID || kills & ATTR_KILL_SGID) && !(attr->ia_valid & ATTR_SIZE) &&
	    !inode_owner_or_capable(idmap, inode))
		r = -EPERM;
	if (!r)
		r = ssi_rs_file_setattr(proxy, &a);
	if (!r && (kills || attr->ia_valid & (ATTR_MODE | ATTR_UID | ATTR_GID)))
		r = ssi_inode_refresh(inode, proxy, &now) ?: drop_set_ids(inode, proxy, kills);
	if (!r && attr->ia_valid & ATTR_SIZE)
		truncate_setsize(inode, attr->ia_size);
	ssi_rs_file_put(proxy);
	return r;
}

static const struct inode_operations proxy_iops = {
	.getattr = proxy_getattr,
	.setattr = proxy_setattr,
	.listxattr = ssi_proxy_listxattr,
	.fileattr_get = ssi_proxy_flags,
};

/* Opens the file once more, like /dev/stdout. The new one has its own position and flags, also at home. */
static int proxy_open(struct inode *inode, struct file *f)
{
	bool is_regular = S_ISREG(inode->i_mode);
	void *first = ssi_inode_proxy(inode), *proxy;
	struct ssi_attr now;
	int r;

	if (!first)
		return -ENXIO;
	/* Its file system may forbid that. */
	if (f->f_flags & __FMODE_EXEC) {
		ssi_rs_file_put(first);
		return -EACCES;
	}
	r = ssi_inode_refresh(inode, first, &now);
	/* It was checked with what was known before. */
	if (!r)
		r = file_permission(f, (f->f_mode & FMODE_READ ? MAY_READ : 0) |
					       (f->f_mode & FMODE_WRITE ? MAY_WRITE : 0));
	if (!r)
		r = ssi_rs_file_again(first, f->f_flags, &proxy);
	ssi_rs_file_put(first);
	if (r)
		return r;
	/* The owner of both is this module. */
	f->f_op = is_regular ? &regular_fops : &stream_fops;
	f->private_data = proxy;
	if (is_regular) {
		f->f_mode |= FMODE_CAN_ODIRECT;
		f->f_pos = HERE;
	} else {
		stream_open(inode, f);
	}
	spin_lock(&inode->i_lock);
	inode->i_generation++;
	if (!inode->i_private)
		inode->i_private = proxy;
	spin_unlock(&inode->i_lock);
	return 0;
}

static const struct file_operations reopen_fops = {
	.owner = THIS_MODULE,
	.open = proxy_open,
};

/*
 * Creates a file that represents one at home. Takes over the caller's reference to `proxy`, unless it fails. The caller
 * has checked `mode`, `flags` and `can`. /proc shows the file by its `name`.
 */
struct file *ssi_proxy_new(const char *name, u32 mode, u32 uid, u32 gid, u32 major, u32 minor,
			   u32 flags, u32 can, void *proxy)
{
	const fmode_t position = FMODE_LSEEK | FMODE_PREAD | FMODE_PWRITE;
	const struct file_operations *fops = S_ISREG(mode) ? &regular_fops : &stream_fops;
	struct inode *inode;
	struct file *f;

	/* The family, type and protocol of a socket are in its device number. */
	if (S_ISSOCK(mode))
		return ssi_far_socket_new(major, minor & 15, minor >> 4, flags, proxy);
	inode = ssi_pseudo_inode(mode);
	if (!inode)
		return ERR_PTR(-ENOMEM);
	inode->i_uid = make_kuid(&init_user_ns, uid);
	inode->i_gid = make_kgid(&init_user_ns, gid);
	inode->i_rdev = MKDEV(major, minor);
	inode->i_op = &proxy_iops;
	inode->i_fop = &reopen_fops;
	inode->i_generation = 1;
	inode->i_mapping->a_ops = &ssi_proxy_aops;
	f = ssi_pseudo_file(inode, name, flags & (O_ACCMODE | O_APPEND | O_NONBLOCK), fops);
	if (IS_ERR(f))
		return f;
	f->f_flags = flags;
	f->f_mode &= ~position;
	if (S_ISREG(mode)) {
		f->f_mode |= FMODE_CAN_ODIRECT | (can & SSI_CAN_SEEK ? FMODE_LSEEK : 0) |
			     (can & SSI_CAN_PREAD ? FMODE_PREAD : 0) |
			     (can & SSI_CAN_PWRITE ? FMODE_PWRITE : 0);
		f->f_pos = HERE;
	} else {
		stream_open(inode, f);
	}
	f->private_data = proxy;
	inode->i_private = proxy;
	return f;
}

void ssi_poll_wake(wait_queue_head_t *head, u32 events)
{
	wake_up_poll(head, (__force __poll_t)events);
}

size_t ssi_iter_count(struct iov_iter *i)
{
	return iov_iter_count(i);
}

size_t ssi_iter_from(void *to, size_t n, struct iov_iter *i)
{
	return copy_from_iter(to, n, i);
}

size_t ssi_iter_to(const void *from, size_t n, struct iov_iter *i)
{
	return copy_to_iter(from, n, i);
}

void ssi_iter_revert(struct iov_iter *i, size_t n)
{
	iov_iter_revert(i, n);
}

/* Whether the first `n` bytes can probably be written. */
int ssi_iter_writable(const struct iov_iter *i, size_t n)
{
	return fault_in_iov_iter_writeable(i, n) != n;
}

u32 ssi_caller_tgid(void)
{
	return current->tgid;
}

/* Whether the caller is in poll(2) or select(2). */
bool ssi_caller_polls(void)
{
	const int nr = current->flags & (PF_KTHREAD | PF_USER_WORKER) ? -1 : syscall_get_nr(current, current_pt_regs());

	return !in_ia32_syscall() && (nr == __NR_poll || nr == __NR_ppoll || nr == __NR_select || nr == __NR_pselect6);
}

int ssi_caller_read(void *to, u64 from, size_t n)
{
	return copy_from_user(to, (const void __user *)from, n) ? -EFAULT : 0;
}

/* Reads text that ends with a zero. Returns its length, `n` if it is not shorter, or an errno. */
int ssi_caller_text(char *to, u64 from, int n)
{
	return strncpy_from_user(to, (const char __user *)from, n);
}

/* The file of a descriptor of the caller, with a reference. */
struct file *ssi_caller_file(u32 fd)
{
	return fget(fd);
}

void ssi_raise(int sig)
{
	send_sig(sig, current, 0);
}

/* The bits SSI_HOW_NO_TTIN and SSI_HOW_NO_TTOU for the caller. */
int ssi_tty_signals(void)
{
	struct sighand_struct *h = current->sighand;
	int r = 0;

	spin_lock_irq(&h->siglock);
	if (sigismember(&current->blocked, SIGTTIN) || h->action[SIGTTIN - 1].sa.sa_handler == SIG_IGN)
		r |= SSI_HOW_NO_TTIN;
	if (sigismember(&current->blocked, SIGTTOU) || h->action[SIGTTOU - 1].sa.sa_handler == SIG_IGN)
		r |= SSI_HOW_NO_TTOU;
	spin_unlock_irq(&h->siglock);
	return r;
}
