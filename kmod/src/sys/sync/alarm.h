/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_ALARM_H
#define SSI_ALARM_H

#include <linux/types.h>

#define SSI_ALARMS 3
void ssi_alarms_start(void);
void ssi_alarms_stop(void);
void ssi_alarm_set(unsigned int i, u64 at_ns);
u64 ssi_boottime_ns(void);

/* Implemented in sys/entry/mod.rs. */
void ssi_rs_alarm(u32 alarm);

#endif
