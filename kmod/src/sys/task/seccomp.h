/* SPDX-License-Identifier: GPL-2.0-only */
/* Seccomp filters. */
#include <linux/sched.h>
#include <linux/version.h>

/* What __seccomp_filter() returns for a call that may be made. */
#define SSI_SECCOMP_PERMIT (LINUX_VERSION_CODE >= KERNEL_VERSION(7, 3, 0) ? 1 : 0)

bool ssi_seccomp_has_listener(struct task_struct *t);
bool ssi_seccomp_allows(struct task_struct *t, u32 nr, u64 argument);
const void *ssi_seccomp_earlier(const void *filter, const u8 **program, size_t *bytes, u64 *flags);
