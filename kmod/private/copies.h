/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * Copies of structs that the kernel defines in C files, with the kernel's names and types. `check` compares them with the kernel.
 * If only some fields of a struct are used, it needs no copy: see `fields` in `list`.
 */
#ifndef SSI_COPIES_H
#define SSI_COPIES_H

#include <linux/aio_abi.h>
#include <linux/alarmtimer.h>
#include <linux/fs.h>
#include <linux/ipc.h>
#include <linux/seccomp.h>
#include <linux/mqueue.h>
#include <linux/uaccess.h>
#include <asm/unistd.h>

/* It needs the headers above. */
#include <linux/eventpoll.h>

/* ---- drivers/tty/n_tty.c ---- */

struct n_tty_data {
	size_t read_head, commit_head, canon_head, echo_head, echo_commit, echo_mark;
	DECLARE_BITMAP(char_map, 256);
	unsigned long overrun_time;
	unsigned int num_overrun;
	bool no_room;
	unsigned char lnext:1, erasing:1, raw:1, real_raw:1, icanon:1, push:1;
	u8 read_buf[4096];
	DECLARE_BITMAP(read_flags, 4096);
	u8 echo_buf[4096];
	size_t read_tail, line_start, lookahead_count;
	unsigned int column, canon_column;
};

/* ---- fs/aio.c ---- */

struct aio_ring {
	unsigned int id, nr, head, tail, magic, compat_features, incompat_features, header_length;
	struct io_event io_events[];
};

struct kioctx {
	struct percpu_ref users;
	atomic_t dead;
	struct percpu_ref reqs;
	unsigned long user_id;
	struct kioctx_cpu __percpu *cpu;
	unsigned int req_batch, max_reqs, nr_events;
	unsigned long mmap_base, mmap_size;
	struct folio **ring_folios;
	long nr_pages;
	struct rcu_work free_rwork;
	struct ctx_rq_wait *rq_wait;
	struct {
		atomic_t reqs_available;
	} ____cacheline_aligned_in_smp;
	struct {
		spinlock_t ctx_lock;
		struct list_head active_reqs;
	} ____cacheline_aligned_in_smp;
	struct {
		struct mutex ring_lock;
		wait_queue_head_t wait;
	} ____cacheline_aligned_in_smp;
	struct {
		unsigned int tail, completed_events;
		spinlock_t completion_lock;
	} ____cacheline_aligned_in_smp;
	struct folio *internal_folios[8];
	struct file *aio_ring_file;
	unsigned int id;
};

struct kioctx_table {
	struct rcu_head rcu;
	unsigned int nr;
	struct kioctx __rcu *table[];
};

/* ---- fs/eventpoll.c ---- */

struct eventpoll {
	struct mutex mtx;
	wait_queue_head_t wq, poll_wait;
	struct list_head rdllist;
	spinlock_t lock;
};

/* ---- fs/proc/root.c ---- */

struct proc_fs_context {
	struct pid_namespace *pid_ns;
};

/* ---- fs/timerfd.c ---- */

struct timerfd_ctx {
	union {
		struct hrtimer tmr;
		struct alarm alarm;
	} t;
	ktime_t tintv, moffs;
	wait_queue_head_t wqh;
	u64 ticks;
	int clockid;
};

/* ---- io_uring/advise.c ---- */

struct io_madvise {
	struct file *file;
	u64 addr, len;
	u32 advice;
};

/* ---- ipc/mqueue.c ---- */

struct posix_msg_tree_node {
	struct rb_node rb_node;
	struct list_head msg_list;
};

struct mqueue_inode_info {
	spinlock_t lock;
	struct inode vfs_inode;
	wait_queue_head_t wait_q;
	struct rb_root msg_tree;
	struct rb_node *msg_tree_rightmost;
	struct posix_msg_tree_node *node_cache;
	struct mq_attr attr;
	struct sigevent notify;
	struct pid *notify_owner;
};

/* ---- ipc/sem.c, ipc/msg.c and ipc/msgutil.c ---- */

struct sem {
	int semval;
	struct pid *sempid;
	spinlock_t lock;
	struct list_head pending_alter, pending_const;
	time64_t sem_otime;
} ____cacheline_aligned_in_smp;

struct sem_array {
	struct kern_ipc_perm sem_perm;
	time64_t sem_ctime;
	struct list_head pending_alter, pending_const, list_id;
	int sem_nsems, complex_count;
	unsigned int use_global_lock;
	struct sem sems[];
};

struct sem_undo {
	struct list_head list_proc;
	struct rcu_head rcu;
	struct sem_undo_list *ulp;
	struct list_head list_id;
	int semid;
	short semadj[];
};

struct sem_undo_list {
	refcount_t refcnt;
};

struct msg_queue {
	struct kern_ipc_perm q_perm;
	time64_t q_stime, q_rtime, q_ctime;
	unsigned long q_cbytes, q_qnum, q_qbytes;
	struct pid *q_lspid, *q_lrpid;
	struct list_head q_messages, q_receivers, q_senders;
};

struct msg_msgseg {
	struct msg_msgseg *next;
};

/* ---- kernel/seccomp.c ---- */

struct action_cache {
	DECLARE_BITMAP(allow_native, SECCOMP_ARCH_NATIVE_NR);
#ifdef SECCOMP_ARCH_COMPAT
	DECLARE_BITMAP(allow_compat, SECCOMP_ARCH_COMPAT_NR);
#endif
};

struct seccomp_filter {
	refcount_t refs, users;
	bool log, wait_killable_recv;
	struct action_cache cache;
	struct seccomp_filter *prev;
	struct bpf_prog *prog;
	struct notification *notif;
};

/* ---- ipc/shm.c ---- */

struct shmid_kernel {
	struct kern_ipc_perm shm_perm;
	struct file *shm_file;
	unsigned long shm_nattch, shm_segsz;
	time64_t shm_atim, shm_dtim, shm_ctim;
	struct pid *shm_cprid;
};

/* The private data of each file that shmat(2) makes. */
struct shm_file_data {
	int id;
	struct ipc_namespace *ns;
	struct file *file;
	const struct vm_operations_struct *vm_ops;
};

#endif
