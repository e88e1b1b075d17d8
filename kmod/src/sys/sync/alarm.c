// SPDX-License-Identifier: GPL-2.0-only
/* Alarms: calls at a set time, by a clock that also counts while the machine sleeps. */
#include <linux/hrtimer.h>
#include <linux/timekeeping.h>
#include <linux/workqueue.h>
#include "alarm.h"

static struct ssi_alarm {
	struct hrtimer timer;
	struct work_struct work;
} alarms[SSI_ALARMS];
static bool alarms_off;

static void ring(struct work_struct *work)
{
	ssi_rs_alarm(container_of(work, struct ssi_alarm, work) - alarms);
}

/* After a sleep this runs before any program does, and so does the work: neither can be frozen. */
static enum hrtimer_restart due(struct hrtimer *timer)
{
	schedule_work(&container_of(timer, struct ssi_alarm, timer)->work);
	return HRTIMER_NORESTART;
}

void ssi_alarms_start(void)
{
	unsigned int i;

	for (i = 0; i < SSI_ALARMS; i++) {
		hrtimer_setup(&alarms[i].timer, due, CLOCK_BOOTTIME, HRTIMER_MODE_ABS);
		INIT_WORK(&alarms[i].work, ring);
	}
	WRITE_ONCE(alarms_off, false);
}

/* No alarm rings any more when this returns. */
void ssi_alarms_stop(void)
{
	unsigned int i, again;

	WRITE_ONCE(alarms_off, true);
	for (i = 0; i < SSI_ALARMS; i++) {
		/* Work that was running may have set the timer again. */
		for (again = 0; again < 2; again++) {
			hrtimer_cancel(&alarms[i].timer);
			cancel_work_sync(&alarms[i].work);
		}
	}
}

void ssi_alarm_set(unsigned int i, u64 at_ns)
{
	if (i < SSI_ALARMS && !READ_ONCE(alarms_off))
		hrtimer_start(&alarms[i].timer, ns_to_ktime(at_ns), HRTIMER_MODE_ABS);
}

u64 ssi_boottime_ns(void)
{
	return ktime_get_boottime_ns();
}
