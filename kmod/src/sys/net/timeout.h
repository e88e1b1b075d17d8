/* SPDX-License-Identifier: GPL-2.0-only */
/* Timeouts of sockets: the kernel has them in jiffies, and records have milliseconds, or a negative number for none. */
#ifndef SSI_TIMEOUT_H
#define SSI_TIMEOUT_H

#include <linux/jiffies.h>
#include <linux/sched.h>

static inline s64 ssi_ms_of(long timeout)
{
	return timeout == MAX_SCHEDULE_TIMEOUT ? -1 : jiffies_to_msecs(timeout);
}

static inline long ssi_timeout_of(s64 ms)
{
	return ms < 0 || ms > INT_MAX ? MAX_SCHEDULE_TIMEOUT : msecs_to_jiffies(ms);
}

#endif
