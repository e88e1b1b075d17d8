/* SPDX-License-Identifier: GPL-2.0-only */
/* Tasks, and the state of processes. */
#ifndef SSI_TASK_H
#define SSI_TASK_H

#include <linux/fs_struct.h>
#include <linux/types.h>
#include "generated/shared.h"
#include "sys/compat.h"

/* The functions that sys/task/mod.rs and its parts call. */
int ssi_stopped_wake(struct task_struct *t, u64 *mask);
bool ssi_is_stopping(struct task_struct *t);
void ssi_stop_again(void);
void ssi_stop_once(void);
void ssi_stop_forget(void);
void ssi_later_get(struct ssi_later *l);
void ssi_later_set(const struct ssi_later *l);
void ssi_continue_again(void);
void ssi_cpu_timers_stop(void);
int ssi_timers_pause(struct ssi_timer *v, int max);
void ssi_timer_make_relative(u32 id);
void ssi_timers_resume(const struct ssi_timer *v, int n);
int ssi_own_affinity(u8 *to, int max);
struct mm_struct;
struct task_struct;
struct cred;
struct group_info;
struct sighand_struct;
void ssi_counts_get(struct task_struct *t, struct ssi_counts *c);
void ssi_counts_set(struct task_struct *t, const struct ssi_counts *c);
void ssi_zombie_get(struct task_struct *t, struct ssi_zombie *z);
void ssi_zombie_set(struct task_struct *t, const struct ssi_zombie *z);
void ssi_usage_get(struct ssi_usage *u);
void ssi_usage_raise(const struct ssi_usage *u);
void ssi_thread_time_raise(u32 tid, const u64 *used_ns);
void ssi_processor_time_count(void);
void ssi_say_core_dumped(void);
bool ssi_is_confined(const struct cred *cred, size_t skip);
#define SSI_LANDLOCK_LAYERS 16u
#define SSI_LANDLOCK_BYTES sizeof(struct landlock_cred_security)
int ssi_landlock_layers(const void *domain, u64 *masks, size_t *root);
u16 *ssi_landlock_rights(struct file *f, bool *is_scoped);
size_t ssi_keyring_list(struct task_struct *t, u32 which, s32 *serials, size_t max);
size_t ssi_key_name(s32 serial, char *name, size_t max);
void ssi_task_facts(struct task_struct *t, struct ssi_facts *f, size_t landlock_bytes);
bool ssi_task_may_map_proxy(struct task_struct *t);
bool ssi_task_has_proxy(struct task_struct *t);
bool ssi_has_other_paths(void);
u32 ssi_mount_flags(const void *listed, u32 *id, u64 *birth);
u32 ssi_mount_key(struct vfsmount *mnt);
void ssi_ns_keys(struct nsproxy *p, struct user_namespace *owner, u32 *keys);
bool ssi_is_root_of(const struct nsproxy *p, const struct path *directory);
void ssi_cpuid(u32 leaf, u32 subleaf, u32 *r);
u64 ssi_xcr0(void);
struct cred *ssi_creds_without_groups(void);
void ssi_process_get(struct ssi_process *p);
void ssi_clock_offsets(s64 *monotonic_ns, s64 *boottime_ns);
u64 ssi_clock_ns(int clock);
u64 ssi_started_get(void);
void ssi_started_set(u64 ns);
void ssi_rlimits_set(const u64 (*rlim)[2]);
void ssi_rlimit_set(u32 which, u64 soft, u64 hard);
void ssi_oom_score_adj_set(s32 adj);
int ssi_auxv_get(u64 *auxv, int max);
int ssi_xstate_get(void **buf);
void ssi_xstate_place(u32 feature, u32 *offset, u32 *size);
bool ssi_may_use_amx(void);
void ssi_kvfree(void *p);
int ssi_thread_get(struct ssi_thread *t);
void ssi_regs_set(const u64 *r);
void ssi_puppet_regs(u64 *ip, u64 *sp, u64 *ax, u64 *di, u64 *si);
void ssi_puppet_park(u64 ip, u64 sp);
void ssi_puppet_call(u64 ip, u64 sp, u64 nr, const u64 *a);
int ssi_in_vdso(void);
u64 ssi_vdso(void);
int ssi_frames_cut(u64 registers, u32 size);
void ssi_forget_user_memory(void);
int ssi_cwd(char *buf, int len);
int ssi_cwd_set(const char *name, bool follows_links);
void ssi_cwd_enter(const struct path *path);

/* The functions that sys/task/family.rs calls. */
struct ssi_waiter;
struct ssi_waiter *ssi_waiter_new(u32 ms);
void ssi_waiter_free(struct ssi_waiter *w);
void ssi_waiters_wake(struct task_struct *t);
void ssi_caller_interrupt(void);
void ssi_children_times_add(u64 user_ns, u64 system_ns);

/* The functions that sys/task/tables.rs calls. */
void ssi_tables_get(struct task_struct *t, struct ssi_tables *r);
void ssi_fs_override(void *room, const struct path *pwd, int umask);
void ssi_fs_revert(void);
int ssi_tables_share(struct task_struct *t, struct task_struct *from, u32 which);
void *ssi_file_table_new(void);
void *ssi_file_table_get(void *table);
int ssi_file_table_put(void *table);
bool ssi_file_table_is_unshared(void *table);
void ssi_file_table_give(struct task_struct *t, void *table);

/* Takes the lock of a task's signals. Returns NULL when the task has ended. */
struct sighand_struct *ssi_signals_lock(struct task_struct *t, unsigned long *flags);

/* The functions that sys/task/signal.rs calls. */
void ssi_mask_set(u64 blocked, u64 saved, int saved_set);
void ssi_mask_awaited(u64 signals);
void ssi_actions_get(struct ssi_action *a);
void ssi_actions_set(const struct ssi_action *a);
void ssi_actions_all(const struct ssi_action *a);
void ssi_action_default(int sig);
void ssi_child_signals_ignore(void);
int ssi_signal_disposition(struct task_struct *t, int sig);
int ssi_signal_send(struct task_struct *t, const struct ssi_siginfo *i);
int ssi_signal_process(struct task_struct *leader, const struct ssi_siginfo *i, struct task_struct **look);
void ssi_signal_look(void);
int ssi_pending(int sig);
int ssi_siginfo_read(u64 at, struct ssi_siginfo *i);
int ssi_waiting_get(struct task_struct *t, int common, struct ssi_siginfo *out, int max);
void ssi_waiting_drop(int common, int sig);
int ssi_signal_take(struct ssi_siginfo *i);
int ssi_waiting_put(int common, const struct ssi_siginfo *in, int n);
void ssi_itimer_take(u64 *t);
void ssi_itimer_put(const u64 *t);

#endif
