// SPDX-License-Identifier: GPL-2.0-only
/* F_GETPIPE_SZ and F_SETPIPE_SZ of fcntl(2) on a pipe that is open on another node. */
#include <linux/fprobe.h>
#include <linux/fs.h>
#include <linux/pipe_fs_i.h>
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

static long ask_for_size(struct file *f, u32 cmd, u32 bytes, long here)
{
	return ssi_rs_pipe_size(f->private_data, cmd, bytes);
}

/* Probes pipe_fcntl(file, cmd, arg), which knows only the kernel's pipes. Its result is replaced when the system call returns. */
static int size_asked(struct fprobe *fp, unsigned long ip, unsigned long ret_ip, struct ftrace_regs *regs, void *data)
{
	struct file *f = (struct file *)ftrace_regs_get_argument(regs, 0);

	if (S_ISFIFO(file_inode(f)->i_mode) && ssi_file_proxy(f))
		ssi_fcntl_answer_later(f, ftrace_regs_get_argument(regs, 1), ftrace_regs_get_argument(regs, 2), ask_for_size);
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
