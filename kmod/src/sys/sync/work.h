/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_WORK_H
#define SSI_WORK_H

#include <linux/types.h>
#include <linux/workqueue.h>

struct task_struct;
struct wait_queue_entry;
struct wait_queue_head;
struct work_struct;
struct workqueue_struct;

struct workqueue_struct *ssi_workqueue(int max_active, int urgent);
void ssi_work_init(struct work_struct *work, work_func_t f);
void ssi_work_queue(struct workqueue_struct *wq, struct work_struct *work);
unsigned int ssi_noio_save(void);
void ssi_noio_restore(unsigned int flags);
void ssi_sleep_us(u32 us);
int ssi_thread_stopping(void);
void ssi_thread_interruptible(void);
void ssi_thread_interrupt(struct task_struct *t);
void ssi_thread_settle(void);
struct task_struct *ssi_current_get(void);
void ssi_wait_last_first(struct wait_queue_head *head, struct wait_queue_entry *entry, int state);
int ssi_module_get(void);
void ssi_module_put(void);
void ssi_text_left(void);
u32 ssi_linux_series(void);
unsigned int ssi_processors(void);

#endif
