// SPDX-License-Identifier: GPL-2.0-only
/* F_GETPIPE_SZ and F_SETPIPE_SZ of fcntl(2) on a pipe that is open on another node. */
#include <linux/file.h>
#include <linux/fprobe.h>
#include <linux/fs.h>
#include <linux/pipe_fs_i.h>
#include <linux/ptrace.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <asm/syscall.h>
#include "file.h"

/* Implemented in sys/entry/files.rs. */
long ssi_rs_pipe_size(void *proxy, u32 cmd, u32 bytes);

/* The capacity of a pipe of this node, or an errno. */
long ssi_pipe_size(struct file *f)
{
	struct inode *inode = file_inode(f);

	if (!S_ISFIFO(inode->i_mode) || !f->private_data || f->private_data != inode->i_pipe)
		return -EBADF;
	return READ_ONCE(inode->i_pipe->max_usage) * PAGE_SIZE;
}

struct size_call {
	struct callback_head work;
	struct file *file;
	u32 cmd, bytes;
};

static void ask_for_size(struct callback_head *work)
{
	struct size_call *c = container_of(work, struct size_call, work);
	struct pt_regs *regs = current_pt_regs();

	/* If the caller has moved meanwhile, this is its deputy, which makes no system call. */
	if (!(current->flags & PF_EXITING) && syscall_get_nr(current, regs) != -1)
		regs->ax = ssi_rs_pipe_size(c->file->private_data, c->cmd, c->bytes);
	/* The file keeps the module loaded, and is released only after this function. */
	fput(c->file);
	kfree(c);
}

/* Probes pipe_fcntl(file, cmd, arg), which knows only the kernel's pipes. Its result is replaced when the system call returns. */
static int size_asked(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	struct file *f = (struct file *)ftrace_regs_get_argument(regs, 0);
	struct size_call *c;

	if (!S_ISFIFO(file_inode(f)->i_mode) || !ssi_file_proxy(f) || current->flags & (PF_KTHREAD | PF_USER_WORKER))
		return 0;
	c = kmalloc(sizeof(*c), GFP_ATOMIC);
	if (!c)
		return 0;
	init_task_work(&c->work, ask_for_size);
	c->file = get_file(f);
	c->cmd = ftrace_regs_get_argument(regs, 1);
	c->bytes = ftrace_regs_get_argument(regs, 2);
	if (task_work_add(current, &c->work, TWA_RESUME)) {
		fput(f);
		kfree(c);
	}
	return 0;
}

static struct fprobe probe = { .entry_handler = size_asked };

int ssi_pipes_probe(void)
{
	const char *name = "pipe_fcntl";

	return register_fprobe_syms(&probe, &name, 1);
}

void ssi_pipes_unprobe(void)
{
	unregister_fprobe(&probe);
}
