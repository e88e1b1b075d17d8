// SPDX-License-Identifier: GPL-2.0-only
/* Wrappers for tracepoints, which must be searched for in the kernel's tables, and what probes do to system calls. */
#include <linux/module.h>
#include <linux/ptrace.h>
#include <linux/sched/task_stack.h>
#include <linux/string.h>
#include <linux/tracepoint.h>
#include <linux/uaccess.h>
#include <asm/compat.h>
#include "trace.h"

struct search {
	const char *name;
	struct tracepoint *found;
};

static void look(struct tracepoint *tp, void *data)
{
	struct search *s = data;

	if (!strcmp(tp->name, s->name))
		s->found = tp;
}

struct tracepoint *ssi_tracepoint_find(const char *name)
{
	struct search s = { .name = name };

	for_each_kernel_tracepoint(look, &s);
	return s.found;
}

void ssi_tracepoint_synchronize(void)
{
	tracepoint_synchronize_unregister();
}

/* ---- System calls that are delayed. ---- */

/* Whether the call was made with the two-byte `syscall` instruction, and with the numbers of 64-bit programs. */
int ssi_call_is_native(void)
{
	return !in_ia32_syscall();
}

/* Called at the entry of a system call: the call is not made, and returns `ax`. */
void ssi_call_skip(struct pt_regs *regs, long ax)
{
	regs->orig_ax = -1;
	regs->ax = ax;
}

/* Called on the way out of a skipped call: the caller makes it again. */
void ssi_call_again(long number)
{
	struct pt_regs *regs = current_pt_regs();

	regs->ax = number;
	regs->ip -= 2;
}

void ssi_call_arguments(u64 *two)
{
	two[0] = current_pt_regs()->di;
	two[1] = current_pt_regs()->si;
}

/* Reads the first argument of a system call, or the number to which it points. */
int ssi_call_flags(struct pt_regs *regs, int indirect, u64 *flags)
{
	*flags = regs->di;
	return indirect ? copy_from_user_nofault(flags, (void __user *)regs->di, sizeof(*flags)) : 0;
}
