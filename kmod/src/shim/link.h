/* SPDX-License-Identifier: GPL-2.0-only */
/* Links, commands, PIDs and locks. */
#ifndef SSI_LINK_H
#define SSI_LINK_H

#include <linux/types.h>
#include <linux/workqueue.h>

struct pt_regs;
struct rt_mutex;
struct socket;
struct task_struct;
struct tracepoint;
struct wait_queue_entry;
struct wait_queue_head;

/* alarm.c */
#define SSI_ALARMS 3
void ssi_alarms_start(void);
void ssi_alarms_stop(void);
void ssi_alarm_set(unsigned int i, u64 at_ns);
u64 ssi_boottime_ns(void);

/* lock.c */
bool ssi_has_low_priority(void);
void ssi_rt_mutex_lock(struct rt_mutex *lock);
void ssi_rt_mutex_assert_held(struct rt_mutex *lock);

/* net.c */
int ssi_sock_is_tcp(struct socket *sock);
int ssi_sock_is_established(struct socket *sock);
void ssi_sock_adopt(struct socket *sock, unsigned int send_ms, unsigned int notsent);
void ssi_sock_open_window(struct socket *sock, u32 bytes);
int ssi_sock_leave_cgroup(struct socket *sock);

/* pids.c */
int ssi_pids_probe(unsigned int most);
void ssi_pids_unprobe(void);
int ssi_pids_choice(struct task_struct *t);
void ssi_pids_choice_set(u32 nr);
void ssi_pids_choice_for(struct task_struct *t);
void ssi_pids_choice_end(void);
unsigned int ssi_pids_cursor(void);
void ssi_pids_cursor_set(unsigned int at);
int ssi_pids_max(void);
unsigned int ssi_task_number(struct task_struct *t);
void ssi_pids_renumber(u32 nr, u32 first, u32 end);
unsigned int ssi_pids_next(unsigned int nr, char *comm);

/* trace.c */
struct tracepoint *ssi_tracepoint_find(const char *name);
void ssi_tracepoint_synchronize(void);

int ssi_call_is_native(void);
void ssi_call_skip(struct pt_regs *regs, long ax);
void ssi_call_again(long number);
void ssi_call_arguments(u64 *two);
int ssi_call_flags(struct pt_regs *regs, int indirect, u64 *flags);

/* work.c */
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

/* Implemented in sys/entry/mod.rs. */
void ssi_rs_alarm(u32 alarm);

/* Implemented in sys/entry/mod.rs. */
void ssi_rs_alloc_pid(unsigned long task, int chosen);

#endif
