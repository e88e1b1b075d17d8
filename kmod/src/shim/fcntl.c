// SPDX-License-Identifier: GPL-2.0-only
/* Commands of fcntl(2) that use only the fields of an open file. The home of a proxy is asked when the system call returns. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/ptrace.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <asm/syscall.h>
#include "sys/fs/file.h"

struct fcntl_call {
	struct callback_head work;
	struct file *file;
	u32 cmd;
	u64 arg;
};

static void replace_result(struct callback_head *work)
{
	struct fcntl_call *c = container_of(work, struct fcntl_call, work);
	struct pt_regs *regs = current_pt_regs();

	/* If the caller has moved meanwhile, this is its deputy, which makes no system call. */
	if (!(current->flags & PF_EXITING) && syscall_get_nr(current, regs) != -1)
		regs->ax = ssi_rs_file_fcntl(ssi_file_proxy(c->file), c->file, c->cmd, c->arg, regs->ax);
	/* The file keeps the module loaded, and is released only after this function. */
	fput(c->file);
	kfree(c);
}

/* Does not sleep, so a probe may call it. */
void ssi_fcntl_share_later(struct file *f, u32 cmd, u64 arg)
{
	struct fcntl_call *c;

	if (!ssi_file_proxy(f) || current->flags & (PF_KTHREAD | PF_USER_WORKER))
		return;
	c = kmalloc(sizeof(*c), GFP_ATOMIC);
	if (!c)
		return;
	init_task_work(&c->work, replace_result);
	c->file = get_file(f);
	c->cmd = cmd;
	c->arg = arg;
	if (task_work_add(current, &c->work, TWA_RESUME)) {
		fput(f);
		kfree(c);
	}
}
