// SPDX-License-Identifier: GPL-2.0-only
/* Reads seccomp filters. Those of another task stay while its signals are locked. */
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/sched/signal.h>
#include "../../../private/copies.h"
#include "seccomp.h"
#include "task.h"

bool ssi_seccomp_has_listener(struct task_struct *t)
{
	unsigned long flags;
	struct sighand_struct *h = ssi_signals_lock(t, &flags);
	bool has = false;

	if (!h)
		return false;
	for (struct seccomp_filter *f = t->seccomp.filter; f; f = f->prev)
		has |= !!READ_ONCE(f->notif);
	spin_unlock_irqrestore(&h->siglock, flags);
	return has;
}

/* Whether all filters let a system call with this first argument pass. */
bool ssi_seccomp_allows(struct task_struct *t, u32 nr, u64 argument)
{
	const struct seccomp_data call = { .nr = nr, .arch = AUDIT_ARCH_X86_64, .args = { argument } };
	unsigned long flags;
	struct sighand_struct *h = ssi_signals_lock(t, &flags);
	bool allows = true;

	if (!h)
		return true;
	for (struct seccomp_filter *f = t->seccomp.filter; f && allows; f = f->prev) {
		const u32 action = f->prog->bpf_func(&call, f->prog->insnsi) & SECCOMP_RET_ACTION_FULL;

		allows = action == SECCOMP_RET_ALLOW || action == SECCOMP_RET_LOG;
	}
	spin_unlock_irqrestore(&h->siglock, flags);
	return allows;
}

/* Describes the filter of the caller that was installed before `filter`, or the newest one for NULL. Returns it, or NULL. */
const void *ssi_seccomp_earlier(const void *filter, const u8 **program, size_t *bytes, u64 *flags)
{
	const struct seccomp_filter *later = filter, *f = later ? later->prev : READ_ONCE(current->seccomp.filter);

	if (f) {
		*program = (const u8 *)f->prog->orig_prog->filter;
		*bytes = bpf_classic_proglen(f->prog->orig_prog);
		*flags = f->log ? SECCOMP_FILTER_FLAG_LOG : 0;
	}
	return f;
}
