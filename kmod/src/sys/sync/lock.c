// SPDX-License-Identifier: GPL-2.0-only
/* Wrappers for what is a macro in kernels with lockdep. */
#include <linux/lockdep.h>
#include <linux/rtmutex.h>
#include <linux/sched.h>
#include "lock.h"

void ssi_rt_mutex_lock(struct rt_mutex *lock)
{
	rt_mutex_lock(lock);
}

void ssi_rt_mutex_assert_held(struct rt_mutex *lock)
{
	lockdep_assert_held(lock);
}

bool ssi_has_low_priority(void)
{
	return task_nice(current) > 0 || current->policy == SCHED_IDLE;
}
