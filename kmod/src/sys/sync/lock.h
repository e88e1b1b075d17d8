/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_LOCK_H
#define SSI_LOCK_H

#include <linux/types.h>

struct rt_mutex;

bool ssi_has_low_priority(void);
void ssi_rt_mutex_lock(struct rt_mutex *lock);
void ssi_rt_mutex_assert_held(struct rt_mutex *lock);

#endif
