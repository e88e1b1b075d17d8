/* SPDX-License-Identifier: GPL-2.0-only */
/* Macros and structs that probes use. */
#include <linux/anon_inodes.h>
#include <linux/compat.h>
#include <linux/fdtable.h>
#include <linux/fprobe.h>
#include <linux/ftrace.h>
#include <linux/futex.h>
#include <linux/ioprio.h>
#include <linux/kprobes.h>
#include <linux/posix-timers.h>
#include <linux/prctl.h>
#include <linux/ptrace.h>
#include <linux/sched/task_stack.h>
#include <linux/task_work.h>
#include <linux/tracepoint.h>
#include <linux/uaccess.h>
#include <asm/futex.h>
#include <asm/unistd_32_ia32.h>

static inline struct pt_regs *ssi_user_registers(struct task_struct *t)
{
	return task_pt_regs(t);
}

/* Finds the places at which ftrace probes these functions. Returns 0, ENOENT or ENOMEM. Only a kprobe tells them in every kernel. */
static inline int ssi_probe_places(const char *const *names, unsigned long *places, int count)
{
	struct kprobe *all __free(kvfree) = kvcalloc(count, sizeof(*all), GFP_KERNEL);
	struct kprobe **list __free(kvfree) = kvcalloc(count, sizeof(*list), GFP_KERNEL);
	int r;

	if (!all || !list)
		return -ENOMEM;
	for (int i = 0; i < count; i++) {
		all[i] = (struct kprobe){ .symbol_name = names[i], .flags = KPROBE_FLAG_DISABLED };
		list[i] = all + i;
	}
	r = register_kprobes(list, count);
	if (r)
		return r == -ENOMEM ? r : -ENOENT;
	for (int i = 0; i < count; i++) {
		places[i] = (unsigned long)all[i].addr;
		if (!kprobe_ftrace(all + i))
			r = -ENOENT;
	}
	unregister_kprobes(list, count);
	return r;
}

static inline bool ssi_is_compat_call(void)
{
	return in_ia32_syscall();
}

static inline bool ssi_futex_has_value(u64 address, u32 value)
{
	u32 found;

	return !get_user(found, (u32 __user *)address) && found == value;
}
