// SPDX-License-Identifier: GPL-2.0-only
/* What operations on files read of a terminal, and read or change of their caller. */
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/tty.h>
#include "sys/fs/file.h"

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
