/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * All that differs between the supported kernels, for C; compat.rs has the rest. Where an older kernel lacks a name, it gets that of
 * the newest. Where that cannot be, a function ssi_* hides the difference. kmod/bindings/features.c defines the HAS_*.
 */
#ifndef SSI_COMPAT_H
#define SSI_COMPAT_H

#include <linux/delay.h>
#include <linux/fs_struct.h>
#include <linux/fsnotify.h>
#include <linux/ftrace.h>
#include <linux/io_uring_types.h>
#include <linux/magic.h>
#include <linux/migrate.h>
#include <linux/namei.h>
#include <linux/pid_namespace.h>
#include <linux/pipe_fs_i.h>
#include <linux/posix-timers.h>
#include <linux/posix_acl_xattr.h>
#include <linux/rmap.h>
#include <linux/rseq.h>
#include <linux/sched/coredump.h>
#include <linux/swap.h>
#include <net/af_unix.h>
#include <net/inet6_hashtables.h>
#include <net/inet_hashtables.h>
#include <asm/pgalloc.h>
#include "generated/features.h"
#include "generated/shared.h"

/* ---- Files. ---- */

#ifndef HAS_file___f_path
#define __f_path f_path
#endif
#ifndef HAS_dentry_d_alias
#define d_alias d_u.d_alias
#endif
#ifndef HAS_super_block___s_d_op
#define __s_d_op s_d_op
#endif
#ifndef HAS_file_kattr
#define file_kattr fileattr
#endif
#ifndef HAS_IS_ANON_FILE
/* Such a kernel gives the inodes of anon_inode_getfile() no type. */
#define IS_ANON_FILE(inode) false
#endif
#ifndef HAS_RWF_NOSIGNAL
#define IOCB_NOSIGNAL 0
#define RWF_NOSIGNAL 0
#endif
#ifndef HAS_icount_read
#define icount_read(inode) atomic_read(&(inode)->i_count)
#endif
#ifndef HAS_pipe_buf_usage
#define pipe_buf_usage(pipe) pipe_occupancy((pipe)->head, (pipe)->tail)
#endif
#ifndef HAS_pipe_is_full
#define pipe_is_full(pipe) pipe_full((pipe)->head, (pipe)->tail, (pipe)->max_usage)
#endif
#ifndef HAS_start_creating_path
#define start_creating_path kern_path_create
#define end_creating_path done_path_create
#endif
#ifndef HAS_try_lookup_noperm
#define try_lookup_noperm(name, directory) d_hash_and_lookup(directory, name)
#endif

#ifndef HAS_pipe_is_empty
static inline bool pipe_is_empty(const struct pipe_inode_info *pipe)
{
	return pipe_empty(pipe->head, pipe->tail);
}
#endif

#ifndef HAS_inode_just_drop
static inline int inode_just_drop(struct inode *inode)
{
	return 1;
}
#endif

#ifndef HAS_inode_state_read_once
static inline u32 inode_state_read_once(struct inode *inode)
{
	return READ_ONCE(inode->i_state);
}
#endif

/* Watchers hear nothing more of this open file. */
static inline void ssi_file_mute(struct file *f)
{
#ifdef HAS_fsnotify_modes
	file_set_fsnotify_mode(f, FMODE_NONOTIFY);
#else
	f->f_mode |= FMODE_NONOTIFY;
#endif
}

#ifndef HAS_lookup_noperm_positive_unlocked
/* Only for a tmpfs, which has all its names in the cache. */
static inline struct dentry *lookup_noperm_positive_unlocked(struct qstr *name, struct dentry *directory)
{
	struct dentry *found = try_lookup_noperm(name, directory);

	if (!IS_ERR_OR_NULL(found) && d_is_negative(found)) {
		dput(found);
		found = NULL;
	}
	return found ?: ERR_PTR(-ENOENT);
}
#endif

#ifndef HAS_start_removing_dentry
static inline struct dentry *start_removing_dentry(struct dentry *directory, struct dentry *name)
{
	inode_lock_nested(d_inode(directory), I_MUTEX_PARENT);
	if (!IS_DEADDIR(d_inode(directory)) && name->d_parent == directory && !d_unhashed(name) && d_is_positive(name))
		return dget(name);
	inode_unlock(d_inode(directory));
	return ERR_PTR(-EINVAL);
}

static inline void end_dirop(struct dentry *name)
{
	inode_unlock(d_inode(name->d_parent));
	dput(name);
}
#define end_removing end_dirop
#endif

#ifndef HAS_may_delete_dentry
/* The checks of unlink(2), in their order. */
static inline int may_delete_dentry(struct mnt_idmap *ids, struct inode *directory, struct dentry *name, bool is_directory)
{
	struct inode *inode = d_inode(name);
	const int r = inode_permission(ids, directory, MAY_WRITE | MAY_EXEC);

	if (r)
		return r;
	if (IS_APPEND(directory) || check_sticky(ids, directory, inode) || IS_APPEND(inode) || IS_IMMUTABLE(inode) ||
	    IS_SWAPFILE(inode) || HAS_UNMAPPED_ID(ids, inode))
		return -EPERM;
	if (d_is_dir(name) != is_directory)
		return is_directory ? -ENOTDIR : -EISDIR;
	return name->d_flags & DCACHE_NFSFS_RENAMED ? -EBUSY : 0;
}
#endif

/* Returns 0 or an errno. `*new` is then what end_creating_path() must get. */
static inline int ssi_mkdir(const struct path *above, struct dentry **new, umode_t mode)
{
#ifdef HAS_mkdir_with_delegation
	*new = vfs_mkdir(mnt_idmap(above->mnt), d_inode(above->dentry), *new, mode, NULL);
	return PTR_ERR_OR_ZERO(*new);
#else
	return vfs_mkdir(mnt_idmap(above->mnt), d_inode(above->dentry), *new, mode);
#endif
}

/* The parameters of d_revalidate, and the same as arguments. */
#ifdef HAS_revalidate_with_name
#define SSI_REVALIDATE(dentry_, flags_) struct inode *dir, const struct qstr *name, struct dentry *dentry_, unsigned int flags_
#define SSI_REVALIDATE_ARGUMENTS(dentry, flags) dir, name, dentry, flags
#else
#define SSI_REVALIDATE(dentry_, flags_) struct dentry *dentry_, unsigned int flags_
#define SSI_REVALIDATE_ARGUMENTS(dentry, flags) dentry, flags
#endif

/* Whether a directory in memory has this name, even if it is hidden. Only names in a tmpfs are hidden. */
static inline bool ssi_is_name(const struct dentry *name)
{
#ifdef HAS_DCACHE_PERSISTENT
	return READ_ONCE(name->d_flags) & DCACHE_PERSISTENT;
#else
	/* A tmpfs keeps the place in the directory there. */
	return name->d_sb->s_magic == TMPFS_MAGIC ? !!READ_ONCE(name->d_fsdata) : !d_unhashed(name);
#endif
}

/* Sets the operations of all dentries of a new file system. None is kept after its last use, if `ops` delete them all. */
static inline void ssi_set_uncached_d_op(struct super_block *sb, const struct dentry_operations *ops)
{
#ifdef HAS_super_block_s_d_flags
	sb->s_d_flags |= DCACHE_DONTCACHE;
	set_default_d_op(sb, ops);
#else
	sb->s_d_op = ops;
#endif
}

/* An ACL as the value of an attribute, from kmalloc(); or NULL. */
static inline void *ssi_acl_to_xattr(const struct posix_acl *acl, size_t *bytes)
{
#ifdef HAS_acl_allocates
	return posix_acl_to_xattr(&init_user_ns, acl, bytes, GFP_KERNEL);
#else
	void *value = kmalloc(*bytes = posix_acl_xattr_size(acl->a_count), GFP_KERNEL);

	if (value)
		posix_acl_to_xattr(&init_user_ns, acl, value, *bytes);
	return value;
#endif
}

/* The key of a file in an epoll. */
#ifndef HAS_epoll_key
#include "generated/private/epoll_filefd.h"
#endif

/* Prepares the reading of a whole directory. */
static inline void ssi_dir_context_init(struct dir_context *context, filldir_t actor)
{
	context->actor = actor;
#ifdef HAS_dir_context_count
	context->count = INT_MAX;
#endif
}

static inline unsigned long ssi_file_count(struct file *f)
{
	return file_count(f);
}

/* Fields that only some kernels have in a union, which bindgen would name. */
static inline struct path *ssi_file_path(struct file *f)
{
	return &f->__f_path;
}

static inline struct mutex *ssi_file_position_lock(struct file *f)
{
	return &f->f_pos_lock;
}

static inline const char *ssi_dentry_name(const struct dentry *dentry)
{
	return dentry->d_name.name;
}

/* The lock for changes of a root or working directory, and of the number of users. */
#ifdef HAS_fs_struct_lock
static inline void ssi_fs_lock_init(struct fs_struct *fs)
{
	spin_lock_init(&fs->lock);
	seqcount_spinlock_init(&fs->seq, &fs->lock);
}

static inline void ssi_fs_lock(struct fs_struct *fs)
{
	spin_lock(&fs->lock);
	write_seqcount_begin(&fs->seq);
}

static inline void ssi_fs_unlock(struct fs_struct *fs)
{
	write_seqcount_end(&fs->seq);
	spin_unlock(&fs->lock);
}
#else
static inline void ssi_fs_lock_init(struct fs_struct *fs)
{
	seqlock_init(&fs->seq);
}

static inline void ssi_fs_lock(struct fs_struct *fs)
{
	write_seqlock(&fs->seq);
}

static inline void ssi_fs_unlock(struct fs_struct *fs)
{
	write_sequnlock(&fs->seq);
}
#endif

/* ---- Memory. ---- */

#if __has_include(<linux/leafops.h>)
#include <linux/leafops.h>
#else
#include <linux/swapops.h>
#endif
#ifndef HAS_VM_MAYBE_GUARD
/* Such a kernel has no guard pages, and no mapping has this bit. */
#define VM_MAYBE_GUARD 0x800UL
#define softleaf_is_guard_marker(entry) false
#endif
#ifndef HAS_mk_vma_flags
#define VMA_NORESERVE_BIT VM_NORESERVE
#define mk_vma_flags(flag) (flag)
#endif
#ifndef HAS_FOLIO_MAPPING_ANON
#define FOLIO_MAPPING_ANON PAGE_MAPPING_ANON
#endif
#ifndef HAS_folio_mk_pte
#define folio_mk_pte(folio, prot) mk_pte(&(folio)->page, prot)
#endif

#ifndef HAS_mm_flags_test
static inline bool mm_flags_test(int flag, const struct mm_struct *mm)
{
	return test_bit(flag, &mm->flags);
}

static inline void mm_flags_set(int flag, struct mm_struct *mm)
{
	set_bit(flag, &mm->flags);
}

static inline void mm_flags_clear(int flag, struct mm_struct *mm)
{
	clear_bit(flag, &mm->flags);
}
#endif

#ifndef HAS_folio_maybe_mapped_shared
static inline bool folio_maybe_mapped_shared(struct folio *folio)
{
	return folio_likely_mapped_shared(folio);
}
#endif

#ifndef HAS_zap_vma_range
static inline void zap_vma_range(struct vm_area_struct *vma, unsigned long at, unsigned long bytes)
{
	zap_page_range_single(vma, at, bytes, NULL);
}
#endif

/* What PR_GET_THP_DISABLE returns. */
static inline u32 ssi_thp_disabled(const struct mm_struct *mm)
{
#ifdef HAS_MMF_DISABLE_THP_COMPLETELY
	return mm_flags_test(MMF_DISABLE_THP_COMPLETELY, mm) ? 1 : mm_flags_test(MMF_DISABLE_THP_EXCEPT_ADVISED, mm) ? 3 : 0;
#else
	return mm_flags_test(MMF_DISABLE_THP, mm);
#endif
}

/* Kernels differ in the type of the last byte. */
static inline void ssi_truncate_pages(struct address_space *mapping, loff_t from, loff_t to)
{
	truncate_inode_pages_range(mapping, from, to - 1);
}

/* A small folio by the policy of a mapping. */
static inline struct folio *ssi_vma_alloc_page(gfp_t flags, struct vm_area_struct *vma, unsigned long addr)
{
#ifdef HAS_alloc_folio_without_huge
	return vma_alloc_folio(flags, 0, vma, addr);
#else
	return vma_alloc_folio(flags, 0, vma, addr, false);
#endif
}

/* The operation get_unmapped_area of a file that has no wishes. */
static inline unsigned long ssi_get_unmapped_area(struct file *f, unsigned long at, unsigned long bytes, unsigned long page,
						  unsigned long flags)
{
#ifdef HAS_unmapped_area_without_mm
	return mm_get_unmapped_area(f, at, bytes, page, flags);
#else
	return mm_get_unmapped_area(current->mm, f, at, bytes, page, flags);
#endif
}

#ifdef HAS_file_operations_mmap_prepare
static inline bool ssi_is_shared_maywrite(struct vm_area_desc *desc)
{
#ifdef HAS_mk_vma_flags
	return vma_desc_test_all(desc, VMA_SHARED_BIT, VMA_MAYWRITE_BIT);
#else
	return is_shared_maywrite(desc->vm_flags);
#endif
}
#else
static inline bool ssi_is_shared_maywrite(struct vm_area_struct *vma)
{
	return vma_is_shared_maywrite(vma);
}
#endif

/* Without this flag, migrate_vma_pages() takes no huge page. So none is inserted, and none is shared. */
#ifdef HAS_MIGRATE_PFN_COMPOUND
/* Maps a huge folio that a relative has mapped. `table` is for the day on which the entry is split. The caller holds the entry's lock. */
static inline bool ssi_share_pmd(struct vm_area_struct *vma, unsigned long addr, pmd_t *pmd, struct folio *folio, struct page *table)
{
	struct mm_struct *mm = vma->vm_mm;

	BUILD_BUG_ON(ALLOC_SPLIT_PTLOCKS);
	if (!atomic_inc_unless_negative(&folio->_entire_mapcount))
		return false;
	folio_get(folio);
	folio_inc_large_mapcount(folio, vma);
	percpu_counter_add(&mm->rss_stat[MM_ANONPAGES], HPAGE_PMD_NR);
	ptlock_init(page_ptdesc(table));
	__pagetable_ctor(page_ptdesc(table));
	INIT_LIST_HEAD(&table->lru);
	if (pmd_huge_pte(mm, pmd))
		list_add(&table->lru, &pmd_huge_pte(mm, pmd)->lru);
	pmd_huge_pte(mm, pmd) = table;
	mm_inc_nr_ptes(mm);
	set_pmd_at(mm, addr, pmd, folio_mk_pmd(folio, vma->vm_page_prot));
	return true;
}
#else
#define MIGRATE_PFN_COMPOUND 0UL

static inline bool ssi_share_pmd(struct vm_area_struct *vma, unsigned long addr, pmd_t *pmd, struct folio *folio, struct page *table)
{
	return false;
}
#endif

/* ---- Tasks. ---- */

#ifdef HAS_fprobe_ftrace_regs
/* A probe takes its ftrace_regs for pt_regs. Only the arguments and the instruction pointer are valid there. */
static_assert(offsetof(struct __arch_ftrace_regs, regs.di) == offsetof(struct pt_regs, di));
#endif

#if __has_include(<asm/cpuid/api.h>)
#include <asm/cpuid/api.h>
#else
#include <asm/cpuid.h>
#define CPUID_LEAF_XSTATE 0xd
#endif

#ifndef HAS_hrtimer_setup
static inline void hrtimer_setup(struct hrtimer *timer, enum hrtimer_restart (*function)(struct hrtimer *), clockid_t clock,
				 enum hrtimer_mode mode)
{
	hrtimer_init(timer, clock, mode);
	timer->function = function;
}
#endif

#ifndef HAS_usleep_range_idle
static inline void usleep_range_idle(unsigned long min, unsigned long max)
{
	usleep_range_state(min, max, TASK_IDLE);
}
#endif

/* Who may trace a process and read its core dumps: 1 its user, 0 and 2 only root. The caller has not locked the task. */
#ifdef HAS_task_struct_exec_state
#include <linux/sched/exec_state.h>

static inline u32 ssi_dumpable_of(struct task_struct *t)
{
	guard(rcu)();
	return READ_ONCE(rcu_dereference(t->exec_state)->dumpable);
}

static inline void ssi_dumpable_set(u32 value)
{
	WRITE_ONCE(rcu_dereference_protected(current->exec_state, true)->dumpable, min(value, 2u));
}
#else
/* The memory has it. Later updates of Linux 6.12 remember it for a task that has lost that. */
static inline u32 ssi_dumpable_of(struct task_struct *t)
{
	u32 value;

	task_lock(t);
#ifdef HAS_task_struct_user_dumpable
	value = t->mm ? get_dumpable(t->mm) : t->user_dumpable;
#else
	value = t->mm ? get_dumpable(t->mm) : SUID_DUMP_DISABLE;
#endif
	task_unlock(t);
	return value;
}

static inline void ssi_dumpable_set(u32 value)
{
	set_mask_bits(&current->mm->flags, MMF_DUMPABLE_MASK, min(value, 2u));
}
#endif

static inline struct robust_list_head __user **ssi_robust_list(void)
{
#ifdef HAS_task_struct_futex
	return &current->futex.robust_list;
#else
	return &current->robust_list;
#endif
}

static inline const struct fpu *ssi_task_fpu(const struct task_struct *t)
{
#ifdef HAS_thread_struct_fpu
	return &t->thread.fpu;
#else
	/* As in x86_task_fpu(), which modules cannot call. */
	return (void *)t + sizeof(*t);
#endif
}

static inline bool ssi_restricts_rings(const struct task_struct *t)
{
#ifdef HAS_task_struct_io_uring_restrict
	return t->io_uring_restrict;
#else
	return false;
#endif
}

/* The caller's registration of restartable sequences. When one is set, a critical section that was running is aborted. */
#ifdef HAS_rseq_data
static inline void ssi_rseq_get(struct ssi_thread *t)
{
	t->rseq_version = current->rseq.event.has_rseq;
	t->rseq_ptr = (unsigned long)current->rseq.usrptr;
	t->rseq_len = current->rseq.len;
	t->rseq_sig = current->rseq.sig;
	t->rseq_cpu = current->rseq.ids.cpu_id;
	t->rseq_mm_cid = current->rseq.ids.mm_cid;
	t->rseq_node = current->rseq.ids.node_id;
}

static inline void ssi_rseq_set(const struct ssi_thread *t)
{
	local_irq_disable();
	current->rseq.usrptr = (struct rseq __user *)t->rseq_ptr;
	current->rseq.len = t->rseq_len;
	current->rseq.sig = t->rseq_sig;
	/* The kernel kills a process whose area does not contain what the kernel has written there last. */
	current->rseq.ids.cpu_id = t->rseq_cpu;
	current->rseq.ids.mm_cid = t->rseq_mm_cid;
	current->rseq.ids.node_id = t->rseq_node;
	current->rseq.event.has_rseq = t->rseq_version;
	current->rseq.event.user_irq = true;
	local_irq_enable();
	rseq_force_update();
}

static inline void ssi_rseq_forget(void)
{
	/* The whole state, because an update of the area may be due when the task leaves the kernel. */
	local_irq_disable();
	current->rseq.usrptr = NULL;
	current->rseq.len = 0;
	current->rseq.sig = 0;
	current->rseq.event.all = 0;
	local_irq_enable();
}
#else
/* Such a kernel has only the first version, and does not keep what it has written to the area. */
static inline void ssi_rseq_get(struct ssi_thread *t)
{
	struct rseq area;

	t->rseq_version = !!current->rseq;
	t->rseq_ptr = (unsigned long)current->rseq;
	t->rseq_len = current->rseq_len;
	t->rseq_sig = current->rseq_sig;
	if (current->rseq && !copy_from_user_nofault(&area, current->rseq, sizeof(area))) {
		t->rseq_cpu = area.cpu_id_start;
		t->rseq_mm_cid = area.mm_cid;
		t->rseq_node = area.node_id;
	}
}

static inline void ssi_rseq_set(const struct ssi_thread *t)
{
	guard(preempt)();
	current->rseq = (struct rseq __user *)t->rseq_ptr;
	current->rseq_len = t->rseq_len;
	current->rseq_sig = t->rseq_sig;
	rseq_preempt(current);
}

static inline void ssi_rseq_forget(void)
{
	guard(preempt)();
	rseq_execve(current);
}
#endif

/* The end of the poll(2) that the caller's restart block continues. */
static inline s64 ssi_poll_end(void)
{
	const typeof(current->restart_block.poll) *p = &current->restart_block.poll;

#ifdef HAS_poll_end_time
	return timespec64_to_ns(&p->end_time);
#else
	return timespec64_to_ns(&(struct timespec64){ p->tv_sec, p->tv_nsec });
#endif
}

static inline void ssi_poll_set_end(s64 ns)
{
	typeof(current->restart_block.poll) *p = &current->restart_block.poll;
	const struct timespec64 end = ns_to_timespec64(ns);

#ifdef HAS_poll_end_time
	p->end_time = end;
#else
	p->tv_sec = end.tv_sec;
	p->tv_nsec = end.tv_nsec;
#endif
}

/* The signal of a timer of timer_create(), and whether the timer runs (POSIX_TIMER_ARMED). */
#ifdef HAS_k_itimer_it_status
#define ssi_timer_signal(t) (&(t)->sigq.info)
#define ssi_timer_is_armed(t) ((t)->it_status == 1)
#else
#define ssi_timer_signal(t) (&(t)->sigq->info)
#define ssi_timer_is_armed(t) ((t)->it_active)
#endif

/* Sets the ID that the next timer of the caller's process gets if it is free. The field is an int or an atomic_t. */
static inline void ssi_timer_set_next(u32 id)
{
	static_assert(sizeof(current->signal->next_posix_timer_id) == sizeof(id));
	WRITE_ONCE(*(u32 *)&current->signal->next_posix_timer_id, id & INT_MAX);
}

/* What __seccomp_filter() returns for a call that may be made: true, or else 0 as an int. */
#include "generated/private/__seccomp_filter.h"
#define SSI_SECCOMP_PERMIT _Generic(&__seccomp_filter, bool (*)(int, bool): 1, default: 0)

/* Whether a PID namespace has a limit of its own. */
static inline bool ssi_pids_are_limited(const struct pid_namespace *ns)
{
#ifdef HAS_pid_namespace_pid_max
	return ns->pid_max != PID_MAX_LIMIT;
#else
	return false;
#endif
}

/* Whether a pidfd of this PID exists. */
static inline bool ssi_pid_is_stashed(struct pid *pid)
{
	return READ_ONCE(pid->stashed);
}

/* Makes SO_PEERPIDFD fail for a PID without a task, so that no pidfd says that the peer has ended. Older kernels need nothing for that. */
static inline void ssi_pid_mark_dead(struct pid *pid)
{
#ifdef HAS_pid_attr
	/* PIDFS_PID_DEAD of fs/pidfs.c. */
	pid->attr = ERR_PTR(-ESRCH);
#endif
}

#include "generated/private/access_mask_t.h"
#include "generated/private/access_masks.h"
#include "generated/private/landlock_hierarchy.h"
#include "generated/private/landlock_cred_security.h"
#include "generated/private/landlock_file_security.h"
#include "generated/private/layer_config.h"
#include "generated/private/landlock_rules.h"
#include "generated/private/landlock_domain.h"

/* What the layer `i` of a Landlock domain restricts, and how many rules the domain has. */
#ifndef HAS_landlock_domain
#include "generated/private/landlock_ruleset.h"
#define landlock_domain landlock_ruleset
#define ssi_landlock_layer(d, i) ((d)->access_masks[i])
#elif defined(HAS_landlock_domain_layers)
#define ssi_landlock_layer(d, i) ((d)->layers[i].handled)
#else
#define ssi_landlock_layer(d, i) ((d)->handled_masks[i])
#endif
#ifdef HAS_landlock_domain_rules
#define ssi_landlock_rules(d) ((d)->rules.num_rules)
#else
#define ssi_landlock_rules(d) ((d)->num_rules)
#endif

/* ---- Sockets. ---- */

#ifndef UNIXCB
#include "generated/private/unix_skb_parms.h"
#define UNIXCB(skb) (*(struct unix_skb_parms *)&(skb)->cb)
#endif
#ifndef HAS_sockaddr_unsized
#define sockaddr_unsized sockaddr
#endif
#ifndef HAS_mem_cgroup_from_sk
#define mem_cgroup_from_sk(sk) ((sk)->sk_memcg)
#endif
#ifndef HAS_SOCK_RCVPRIORITY
/* The bit that later kernels use. No socket has it. */
#define SOCK_RCVPRIORITY (SOCK_RCVMARK + 1)
#endif

/* What a unix or netlink socket accepts, as images have it. Other sockets have SO_TXREHASH there. */
#define SSI_ACCEPTS_CREDENTIALS 1
#define SSI_ACCEPTS_SECURITY 2
#define SSI_ACCEPTS_PIDFD 4
#define SSI_ACCEPTS_FILES 8

#ifdef HAS_sock_sk_scm_recv_flags
static inline u8 ssi_accepts(struct sock *sk)
{
	return sk->sk_scm_recv_flags;
}

static inline void ssi_accepts_set(struct sock *sk, u8 bits)
{
	sk->sk_scm_recv_flags = bits;
}
#else
/* Such a kernel always accepts files, and has the rest in the struct socket, which an end that is closing loses. */
static inline u8 ssi_accepts(struct sock *sk)
{
	unsigned long flags;

	if (sk->sk_family != AF_UNIX && sk->sk_family != AF_NETLINK)
		return sk->sk_txrehash;
	read_lock_bh(&sk->sk_callback_lock);
	flags = sk->sk_socket ? READ_ONCE(sk->sk_socket->flags) : 0;
	read_unlock_bh(&sk->sk_callback_lock);
	return (flags & BIT(SOCK_PASSCRED) ? SSI_ACCEPTS_CREDENTIALS : 0) | (flags & BIT(SOCK_PASSSEC) ? SSI_ACCEPTS_SECURITY : 0) |
	       (flags & BIT(SOCK_PASSPIDFD) ? SSI_ACCEPTS_PIDFD : 0) | (sk->sk_family == AF_UNIX ? SSI_ACCEPTS_FILES : 0);
}

/* The caller has the socket open. */
static inline void ssi_accepts_set(struct sock *sk, u8 bits)
{
	if (sk->sk_family != AF_UNIX && sk->sk_family != AF_NETLINK) {
		sk->sk_txrehash = bits;
	} else if (sk->sk_socket) {
		assign_bit(SOCK_PASSCRED, &sk->sk_socket->flags, bits & SSI_ACCEPTS_CREDENTIALS);
		assign_bit(SOCK_PASSSEC, &sk->sk_socket->flags, bits & SSI_ACCEPTS_SECURITY);
		assign_bit(SOCK_PASSPIDFD, &sk->sk_socket->flags, bits & SSI_ACCEPTS_PIDFD);
	}
}
#endif

/* The options of a unix socket that getsockopt(2) does not tell. Returns false for the others. */
static inline bool ssi_unix_option(struct sock *sk, int name, u64 *value)
{
	switch (name) {
#ifdef HAS_unix_sock_recvmsg_inq
	case SO_INQ:
		*value = unix_sk(sk)->recvmsg_inq;
		return true;
#endif
#ifdef SO_RIGHTS_NOTRUNC
	case SO_RIGHTS_NOTRUNC:
		*value = unix_sk(sk)->scm_rights_notrunc;
		return true;
#endif
	}
	return false;
}

/* Exempts a socket that holds no memory from the limit of all TCP sockets, if the kernel can. */
static inline void ssi_sock_bypass_tcp_mem(struct sock *sk)
{
#ifdef HAS_sock_sk_bypass_prot_mem
	sk->sk_bypass_prot_mem = 1;
#endif
}

/* The TCP connection with these ends, referenced; or NULL. */
#ifdef HAS_lookup_without_table
#define SSI_TCP_TABLE(net) net
#else
#define SSI_TCP_TABLE(net) net, (net)->ipv4.tcp_death_row.hashinfo
#endif
static inline struct sock *ssi_tcp_lookup(struct net *net, const struct in6_addr *peer, __be16 peer_port,
					  const struct in6_addr *local, u16 port, int device)
{
	if (ipv6_addr_v4mapped(local))
		return __inet_lookup_established(SSI_TCP_TABLE(net), peer->s6_addr32[3], peer_port, local->s6_addr32[3], port, device, 0);
	return __inet6_lookup_established(SSI_TCP_TABLE(net), peer, peer_port, local, port, device, 0);
}

/* ---- Rings of io_uring. The caller has locked them. ---- */

#ifndef IORING_ENTER_NO_IOWAIT
#define IORING_ENTER_NO_IOWAIT 0
#endif

/* The number of requests, including those that wait to be used again. */
static inline u32 ssi_ring_allocated(struct io_ring_ctx *ctx)
{
#ifdef HAS_io_ring_ctx_nr_req_allocated
	return ctx->nr_req_allocated;
#else
	/* Each has a reference, and so has the file. The bias of a counter for each CPU is above these bits. */
	unsigned long __percpu *counters;
	unsigned long sum = atomic_long_read(&ctx->refs.data->count);
	int cpu;

	guard(rcu)();
	if (__ref_is_percpu(&ctx->refs, &counters))
		for_each_possible_cpu(cpu)
			sum += READ_ONCE(*per_cpu_ptr(counters, cpu));
	return sum - 1;
#endif
}

/* Whether anything was registered with a ring, or restricts it. */
static inline bool ssi_ring_has_registered(struct io_ring_ctx *ctx)
{
	return ctx->clockid != CLOCK_MONOTONIC || !xa_empty(&ctx->io_bl_xa) || !xa_empty(&ctx->personalities) ||
#ifdef HAS_io_ring_ctx_int_flags
	       ctx->int_flags & ~(IO_RING_F_POLL_ACTIVATED | IO_RING_F_OFF_TIMEOUT_USED) ||
#else
	       ctx->drain_next || ctx->drain_active || ctx->drain_disabled || ctx->has_evfd || ctx->compat || ctx->iowq_limits_set ||
	       ctx->restrictions.sqe_flags_allowed || !bitmap_empty(ctx->restrictions.sqe_op, IORING_OP_LAST) ||
#endif
#ifdef HAS_io_ring_ctx_napi_track_mode
	       ctx->napi_track_mode != IO_URING_NAPI_TRACKING_INACTIVE ||
#elif defined(CONFIG_NET_RX_BUSY_POLL)
	       ctx->napi_enabled ||
#endif
#ifdef HAS_io_ring_ctx_zcrx_ctxs
	       !xa_empty(&ctx->zcrx_ctxs) ||
#endif
#ifdef HAS_io_ring_ctx_bpf_filters
	       ctx->bpf_filters ||
#endif
#ifdef HAS_io_ring_ctx_bpf_ops
	       ctx->bpf_ops ||
#endif
#ifdef HAS_io_ring_ctx_buf_table
	       ctx->file_table.data.nr || ctx->buf_table.nr || ctx->param_region.nr_pages;
#else
	       ctx->file_data || ctx->buf_data;
#endif
}

/* The start of the entries for submissions, or else of the rings themselves, and their size in pages. */
static inline void *ssi_ring_part(struct io_ring_ctx *ctx, bool of_entries, size_t *pages)
{
#ifdef HAS_io_ring_ctx_ring_region
	*pages = of_entries ? ctx->sq_region.nr_pages : ctx->ring_region.nr_pages;
#else
	*pages = of_entries ? ctx->n_sqe_pages : ctx->n_ring_pages;
#endif
	return of_entries ? (void *)ctx->sq_sqes : ctx->rings;
}

/* Lets a new ring count on from these numbers. */
static inline void ssi_ring_count_from(struct io_ring_ctx *ctx, u32 submitted, u32 completed)
{
	ctx->cached_sq_head = submitted;
	ctx->cached_cq_tail = completed;
#ifdef HAS_io_ring_ctx_cq_extra
	/* IOSQE_IO_DRAIN waits until this balances the two. */
	ctx->cq_extra = completed - submitted;
#endif
}

/* ---- What the Rust layer names, and not every kernel has. The module uses none of the functions. ---- */

#ifndef EFSBADCRC
#define EFSBADCRC EBADMSG
#define EFSCORRUPTED EUCLEAN
#endif
#ifndef EFTYPE
#define EFTYPE 134
#endif
#ifndef HAS_spin_lock_irq_disable
#define spin_lock_irq_disable(lock) BUG()
#define spin_unlock_irq_enable(lock) BUG()
#define spin_trylock_irq_disable(lock) ({ BUG(); 0; })
#endif
#ifdef __BINDGEN__
void rust_helper_local_interrupt_disable(void), rust_helper_local_interrupt_enable(void);
extern struct workqueue_struct *system_percpu_wq, *system_dfl_wq;
void rust_helper_timer_init_key(struct timer_list *timer, void (*function)(struct timer_list *), unsigned int flags, const char *name,
				struct lock_class_key *key);
#endif

#endif
