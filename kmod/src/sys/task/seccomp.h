/* SPDX-License-Identifier: GPL-2.0-only */
#include <linux/audit.h>
#include <linux/filter.h>

static inline const void *ssi_classic_program(const struct bpf_prog *p, size_t *bytes)
{
	*bytes = bpf_classic_proglen(p->orig_prog);
	return p->orig_prog->filter;
}

static inline void ssi_seccomp_unlock(struct sighand_struct *h, unsigned long flags)
{
	spin_unlock_irqrestore(&h->siglock, flags);
}
