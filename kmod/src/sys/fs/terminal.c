// SPDX-License-Identifier: GPL-2.0-only
/* The terminal of a session whose leader runs on another node, and the new one that the session has there. */
#include <linux/delay.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/hash.h>
#include <linux/major.h>
#include <linux/pid.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/tty.h>
#include <linux/tty_driver.h>
#include <linux/tty_flip.h>
#include <linux/wait.h>
#include "file.h"
#include "sys/task/task.h"
#include "terminal.h"

/* How many terminals to open at most, to get one with a certain index. */
#define MAX_OTHERS 64

/* The terminal of the caller with a reference, if the caller leads its session. */
struct tty_struct *ssi_terminal_mine(void)
{
	return current->signal->leader ? get_current_tty() : NULL;
}

void ssi_terminal_hold(struct tty_struct *tty)
{
	tty_kref_get(tty);
}

void ssi_terminal_put(struct tty_struct *tty)
{
	tty_kref_put(tty);
}

static struct tty_struct *tty_of(struct file *f)
{
	return ((struct tty_file_private *)f->private_data)->tty;
}

/* Identifies a terminal. */
u64 ssi_terminal_key(struct tty_struct *tty)
{
	return hash_ptr(tty, 64);
}

/* The same for a file; 0 if it is no terminal. */
u64 ssi_terminal_key_of(struct file *f)
{
	u32 major = MAJOR(file_inode(f)->i_rdev);
	bool is_tty = major == TTY_MAJOR || major == TTYAUX_MAJOR ||
		      (major >= UNIX98_PTY_MASTER_MAJOR &&
		       major < UNIX98_PTY_SLAVE_MAJOR + UNIX98_PTY_MAJOR_COUNT);

	if (!S_ISCHR(file_inode(f)->i_mode) || !is_tty || (f->f_mode & FMODE_PATH) || !f->private_data ||
	    ssi_rs_is_proxy(f))
		return 0;
	return hash_ptr(tty_of(f), 64);
}

static bool is_master(const struct tty_struct *tty)
{
	return tty->driver->type == TTY_DRIVER_TYPE_PTY && tty->driver->subtype == PTY_TYPE_MASTER;
}

/* The end that shows a terminal has no settings of its own. */
void ssi_terminal_look(struct tty_struct *tty, struct ssi_terminal *s)
{
	struct ktermios k;
	struct pid *group;
	dev_t dev;

	if (is_master(tty) && tty->link)
		tty = tty->link;
	dev = tty_devnum(tty);
	group = tty_get_pgrp(tty);
	down_read(&tty->termios_rwsem);
	k = tty->termios;
	up_read(&tty->termios_rwsem);
	*s = (struct ssi_terminal){
		.major = MAJOR(dev),
		.minor = MINOR(dev),
		.foreground = pid_nr(group),
		.iflag = k.c_iflag,
		.oflag = k.c_oflag,
		.cflag = k.c_cflag,
		.lflag = k.c_lflag,
		.ispeed = k.c_ispeed,
		.ospeed = k.c_ospeed,
	};
	put_pid(group);
	memcpy(s->cc, k.c_cc, sizeof(k.c_cc));
	mutex_lock(&tty->winsize_mutex);
	s->rows = tty->winsize.ws_row;
	s->columns = tty->winsize.ws_col;
	s->width = tty->winsize.ws_xpixel;
	s->height = tty->winsize.ws_ypixel;
	mutex_unlock(&tty->winsize_mutex);
}

/* Notes who may use the terminal that `master` shows. Its device exists as long as that file. */
void ssi_terminal_device(struct file *master, struct ssi_terminal *s)
{
	const struct tty_struct *tty = tty_of(master)->link;
	const struct dentry *device = tty ? tty->driver_data : NULL;
	const struct inode *inode;

	if (!device || !is_master(tty_of(master)))
		return;
	inode = d_inode(device);
	s->mode = inode->i_mode;
	s->uid = from_kuid(&init_user_ns, inode->i_uid);
	s->gid = from_kgid(&init_user_ns, inode->i_gid);
}

/* The terminal must not lead to a group of another session. */
static void set_foreground(struct tty_struct *tty, u32 number)
{
	struct pid *group = find_get_pid(number);
	struct task_struct *t;

	rcu_read_lock();
	t = pid_task(group, PIDTYPE_PGID);
	if (t) {
		spin_lock_irq(&tty->ctrl.lock);
		if (tty->ctrl.session == task_session(t))
			swap(tty->ctrl.pgrp, group);
		spin_unlock_irq(&tty->ctrl.lock);
	}
	rcu_read_unlock();
	put_pid(group);
}

/* Sets all but the size. The other end of a terminal has no settings. */
void ssi_terminal_set(struct tty_struct *tty, const struct ssi_terminal *s)
{
	struct ktermios k;

	if (is_master(tty))
		return;
	down_read(&tty->termios_rwsem);
	k = tty->termios;
	up_read(&tty->termios_rwsem);
	k.c_iflag = s->iflag;
	k.c_oflag = s->oflag;
	k.c_cflag = s->cflag;
	k.c_lflag = s->lflag;
	k.c_ispeed = s->ispeed;
	k.c_ospeed = s->ospeed;
	memcpy(k.c_cc, s->cc, sizeof(k.c_cc));
	tty_set_termios(tty, &k);
	set_foreground(tty, s->foreground);
}

/* The file leads to one end of a pair. */
static struct tty_struct *master_of(struct file *f)
{
	return is_master(tty_of(f)) ? tty_of(f) : tty_of(f)->link;
}

void ssi_terminal_modes(struct file *f, struct ssi_terminal_modes *m)
{
	struct tty_struct *master = master_of(f), *slave = master->link;

	*m = (struct ssi_terminal_modes){
		.packet = master->ctrl.packet,
		.status = master->ctrl.packet ? slave->ctrl.pktstatus : 0,
		.stopped = slave->flow.stopped,
		.suspended = slave->flow.tco_stopped,
		.exclusive = test_bit(TTY_EXCLUSIVE, &slave->flags),
		.master_exclusive = test_bit(TTY_EXCLUSIVE, &master->flags),
		.locked = test_bit(TTY_PTY_LOCK, &master->flags),
	};
}

/* All users of the pair stand still, so nobody is woken. */
void ssi_terminal_set_modes(struct file *f, const struct ssi_terminal_modes *m)
{
	struct tty_struct *master = master_of(f), *slave = master->link;

	scoped_guard(spinlock_irq, &slave->flow.lock) {
		slave->flow.stopped = m->stopped;
		slave->flow.tco_stopped = m->suspended;
	}
	scoped_guard(spinlock_irq, &slave->ctrl.lock)
		slave->ctrl.pktstatus = m->status;
	scoped_guard(spinlock_irq, &master->ctrl.lock)
		master->ctrl.packet = m->packet;
	assign_bit(TTY_EXCLUSIVE, &slave->flags, m->exclusive);
	assign_bit(TTY_EXCLUSIVE, &master->flags, m->master_exclusive);
	assign_bit(TTY_PTY_LOCK, &master->flags, m->locked);
}

/* The size decides where programs put their text, so they are told of it. */
void ssi_terminal_resize(struct tty_struct *tty, const struct ssi_terminal *s)
{
	struct winsize w = {
		.ws_row = s->rows,
		.ws_col = s->columns,
		.ws_xpixel = s->width,
		.ws_ypixel = s->height,
	};

	if (tty->ops->resize)
		tty->ops->resize(tty, &w);
	else
		tty_do_resize(tty, &w);
}

/* How often to look for more text or more room, with a pause of 1 ms. */
#define TEXT_TRIES 20

/* Puts text into the input of a terminal, as if it had been typed. What finds no room is lost. */
void ssi_terminal_type(struct tty_struct *tty, const u8 *text, int n)
{
	int done = 0, tries = 0;

	while (done < n && tries < TEXT_TRIES) {
		int some = tty_insert_flip_string(tty->port, text + done, n - done);

		tty_flip_buffer_push(tty->port);
		/* The present settings must apply to it. */
		flush_work(&tty->port->buf.work);
		done += some;
		tries = some ? 0 : tries + 1;
		if (done < n)
			msleep(1);
	}
}

/* Reads all text. A poll that finds none waits for the work that brings more. That may queue itself again, so poll twice. */
static int read_all(struct file *f, u8 *to, int max)
{
	int done = 0, tries = 0;

	while (done < max && tries < 2) {
		struct kvec rest = { to + done, max - done };
		struct iov_iter i;
		ssize_t r;

		iov_iter_kvec(&i, ITER_DEST, &rest, 1, rest.iov_len);
		r = vfs_poll(f, NULL) & EPOLLIN ? vfs_iter_read(f, &i, NULL, 0) : 0;
		if (r < 0)
			return done ? done : r;
		done += r;
		tries = r ? 0 : tries + 1;
	}
	return done;
}

/* Takes the input that nobody has read yet. The file leads to a terminal. Returns its length or an errno. */
int ssi_terminal_take(struct file *f, u8 *to, int max)
{
	struct tty_struct *tty = tty_of(f);
	struct ktermios before, now;
	ssize_t r;

	if (is_master(tty))
		return read_all(f, to, max);
	down_read(&tty->termios_rwsem);
	before = tty->termios;
	up_read(&tty->termios_rwsem);
	now = before;
	/* Also an incomplete line, and without waiting. */
	now.c_lflag &= ~ICANON;
	now.c_cc[VMIN] = 0;
	now.c_cc[VTIME] = 0;
	tty_set_termios(tty, &now);
	r = read_all(f, to, max);
	tty_set_termios(tty, &before);
	return r;
}

/*
 * Opens a new pair: first the end that shows what programs print, then the terminal itself. It gets this index if that is
 * free, so that its name stays the same. With `take`, it becomes the terminal of the caller's session.
 */
int ssi_terminal_open(struct file **ends, int index, int take)
{
	struct file *others[MAX_OTHERS], *master, *slave;
	int n = 0;
	long r;

	/* The kernel takes the lowest free one. */
	for (;;) {
		master = filp_open("/dev/ptmx", O_RDWR | O_NOCTTY, 0);
		if (IS_ERR(master) || tty_of(master)->index >= index || n == MAX_OTHERS)
			break;
		others[n++] = master;
	}
	if (IS_ERR(master) && n)
		master = others[--n];
	while (n)
		fput(others[--n]);
	if (IS_ERR(master))
		return PTR_ERR(master);
	clear_bit(TTY_PTY_LOCK, &tty_of(master)->flags);
	r = master->f_op->unlocked_ioctl(master, TIOCGPTPEER, O_RDWR | O_NOCTTY);
	if (r < 0)
		goto close;
	slave = file_close_fd(r);
	r = take ? slave->f_op->unlocked_ioctl(slave, TIOCSCTTY, 0) : 0;
	if (!r) {
		ends[0] = master;
		ends[1] = slave;
		return 0;
	}
	fput(slave);
close:
	fput(master);
	return r;
}

/* Both ends of a pair have the same. */
static u64 pair_of(const struct tty_struct *tty)
{
	return hash_ptr(tty->link ? min(tty, tty->link) : tty, 64);
}

static bool has_other_discipline(struct tty_struct *tty)
{
	struct tty_ldisc *ld = tty_ldisc_ref(tty);
	const bool is_other = ld && ld->ops->num != N_TTY;

	if (ld)
		tty_ldisc_deref(ld);
	return is_other;
}

/* Whether a family can own the pair to which a file leads: it has all its open files. */
void ssi_terminal_own(struct file *f, struct ssi_own *o)
{
	struct tty_struct *tty = tty_of(f), *link = tty->link;

	if (tty->driver->type != TTY_DRIVER_TYPE_PTY || !link || has_other_discipline(tty) || has_other_discipline(link))
		return;
	/* It was hung up. */
	if (!is_master(tty) && test_bit(TTY_OTHER_CLOSED, &tty->flags))
		return;
	o->kind = SSI_OWN_TERMINAL;
	o->pair = pair_of(tty);
	o->end = !is_master(tty);
	/* The master counts as a user of the terminal, too. */
	o->files = tty->count + link->count - 1;
}

/* Identifies the pair of a task's terminal, as struct ssi_own does; 0 if it has none. */
u64 ssi_terminal_pair_of_task(struct task_struct *t, int *leads)
{
	struct tty_struct *tty;
	unsigned long flags;
	/* A terminal that is hung up goes, also if the task stands still. */
	struct sighand_struct *h = ssi_signals_lock(t, &flags);
	u64 pair;

	if (!h)
		return 0;
	tty = t->signal->tty;
	pair = tty ? pair_of(tty) : 0;
	*leads = t->signal->leader;
	spin_unlock_irqrestore(&h->siglock, flags);
	return pair;
}

/* Sets the foreground process group and the session of a terminal. Takes over both references. */
static void set_session(struct tty_struct *tty, struct pid *group, struct pid *session)
{
	tty_lock(tty);
	spin_lock_irq(&tty->ctrl.lock);
	swap(tty->ctrl.pgrp, group);
	swap(tty->ctrl.session, session);
	spin_unlock_irq(&tty->ctrl.lock);
	tty_unlock(tty);
	put_pid(group);
	put_pid(session);
}

/* Makes the terminal to which a file leads that of the caller, and of its session if the caller leads that. */
void ssi_terminal_join(struct file *f, int leads)
{
	struct tty_struct *tty = tty_of(f), *old;

	if (leads)
		set_session(tty, get_pid(task_pgrp(current)), get_pid(task_session(current)));
	tty_kref_get(tty);
	spin_lock_irq(&current->sighand->siglock);
	old = current->signal->tty;
	current->signal->tty = tty;
	spin_unlock_irq(&current->sighand->siglock);
	tty_kref_put(old);
}

/*
 * The session of a terminal has left this node. Nobody hears of the end of this terminal. The file leads to it, or to its other
 * end.
 */
void ssi_terminal_forget(struct file *f)
{
	struct tty_struct *tty = tty_of(f);

	set_session(is_master(tty) && tty->link ? tty->link : tty, NULL, NULL);
}

/* The terminal to which a file leads, with a reference. */
struct tty_struct *ssi_terminal_of_file(struct file *f)
{
	return tty_kref_get(tty_of(f));
}

/* The other end of a pair is gone. Takes the first end. */
void ssi_terminal_hang_up(struct file *master)
{
	tty_vhangup(tty_of(master)->link);
}

/* Waits until a terminal can be read, or has no other end any more. Returns EINTR when the caller is interrupted. */
int ssi_terminal_wait(struct file *f)
{
	DEFINE_WAIT_FUNC(wait, woken_wake_function);
	const u32 ready = (__force u32)(EPOLLIN | EPOLLHUP | EPOLLERR);
	struct tty_struct *tty = tty_of(f);
	int r = 0;

	add_wait_queue(&tty->read_wait, &wait);
	while (!r && !((__force u32)vfs_poll(f, NULL) & ready)) {
		if (signal_pending(current))
			r = -EINTR;
		else
			wait_woken(&wait, TASK_INTERRUPTIBLE, MAX_SCHEDULE_TIMEOUT);
	}
	remove_wait_queue(&tty->read_wait, &wait);
	return r;
}
