// SPDX-License-Identifier: GPL-2.0-only
/* What a system call needs to continue after it was interrupted. */
#include <linux/fs.h>
#include <linux/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/socket.h>
#include <linux/tty.h>
#include <asm/unistd.h>
#include "../../../private/copies.h"
#include "sys/fs/file.h"
#include "transfer.h"

/* If the last system call of another thread is recvmsg(2): the address of its header, and msg_controllen. Waits for no page. */
u64 ssi_control_room(struct task_struct *t, u64 *header)
{
	u64 room;

	/* A task that has its memory also has its stack. */
	task_lock(t);
	*header = t->mm && READ_ONCE(task_pt_regs(t)->orig_ax) == __NR_recvmsg ? READ_ONCE(task_pt_regs(t)->si) : 0;
	task_unlock(t);
	return *header && access_process_vm(t, *header + offsetof(struct user_msghdr, msg_controllen), &room, sizeof(room),
					    FOLL_NOFAULT) == sizeof(room) ? room : 0;
}

/* Whether a signal interrupts the caller. Drops those that it ignores, which were queued only because they were blocked. */
bool ssi_has_signal(void)
{
	struct sighand_struct *h = current->sighand;
	kernel_siginfo_t info;
	enum pid_type type;
	sigset_t kept;
	int sig;

	if (!task_sigpending(current) || current->ptrace)
		return task_sigpending(current);
	spin_lock_irq(&h->siglock);
	kept = current->blocked;
	for (sig = 1; sig <= _NSIG; sig++) {
		const __sighandler_t handler = h->action[sig - 1].sa.sa_handler;

		if (handler != SIG_IGN && !(handler == SIG_DFL && sig_kernel_ignore(sig)))
			sigaddset(&kept, sig);
	}
	while (dequeue_signal(&kept, &info, &type))
		;
	spin_unlock_irq(&h->siglock);
	return task_sigpending(current);
}

/* The bytes that wait in a pseudoterminal, a console or a serial line of this node that is not in canonical mode. */
int ssi_terminal_unread(struct file *f)
{
	const dev_t device = file_inode(f)->i_rdev;
	struct tty_struct *tty;
	struct tty_ldisc *ld;
	int r = -ENOTTY;

	if (!S_ISCHR(file_inode(f)->i_mode) || ssi_rs_is_proxy(f) || !f->private_data ||
	    (MAJOR(device) != UNIX98_PTY_SLAVE_MAJOR && MAJOR(device) != TTY_MAJOR && device != MKDEV(TTYAUX_MAJOR, 0)))
		return r;
	tty = ((struct tty_file_private *)f->private_data)->tty;
	ld = tty_hung_up_p(f) ? NULL : tty_ldisc_ref_wait(tty);
	if (!ld)
		return -EIO;
	scoped_guard(rwsem_write, &tty->termios_rwsem) {
		const struct n_tty_data *d = tty->disc_data;

		if (ld->ops->num == N_TTY && !L_ICANON(tty))
			r = d->commit_head - d->read_tail;
	}
	tty_ldisc_deref(ld);
	return r;
}

/* The pipe of which this file is an end, if it is on this node. */
struct pipe_inode_info *ssi_pipe_behind(struct file *f)
{
	return S_ISFIFO(file_inode(f)->i_mode) && f->private_data == file_inode(f)->i_pipe ? f->private_data : NULL;
}
