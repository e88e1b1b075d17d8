// SPDX-License-Identifier: GPL-2.0-only
/*
 * Tests of the kernel's headers, one on each line. For each line that compiles, C gets the macro HAS_NAME, and Rust the cfg of that
 * name. Only src/sys/compat.h and compat.rs ask for them. Versions would not do: stable updates bring names of later kernels.
 */
#include <linux/fs.h>
#include <linux/delay.h>
#include <linux/fileattr.h>
#include <linux/fprobe.h>
#include <linux/fs_struct.h>
#include <linux/fsnotify.h>
#include <linux/io_uring_types.h>
#include <linux/migrate.h>
#include <linux/namei.h>
#include <linux/pid_namespace.h>
#include <linux/pipe_fs_i.h>
#include <linux/posix-timers.h>
#include <linux/posix_acl_xattr.h>
#include <linux/rmap.h>
#include <linux/sched/coredump.h>
#include <linux/shmem_fs.h>
#include <linux/eventpoll.h>
#include <net/af_unix.h>
#include <net/inet_hashtables.h>
#include "generated/private/access_mask_t.h"
#include "generated/private/access_masks.h"
#include "generated/private/layer_config.h"
#include "generated/private/landlock_rules.h"
#include "generated/private/landlock_domain.h"

#define CODE(name, ...) void has_##name(void) { __VA_ARGS__; }
/* A function, a variable or a constant. */
#define NAME(name) CODE(NAME_##name, (void)name)
#define FIELD(type, field) CODE(type##_##field, (void)!((struct type *)0)->field)
#define MEMBER(type, member) CODE(type##_##member, (void)&((struct type *)0)->member)

/* Files. */
MEMBER(file, __f_path)
MEMBER(dentry, d_alias)
MEMBER(dir_context, count)
MEMBER(super_block, __s_d_op)
MEMBER(super_block, s_d_flags)
MEMBER(file_operations, mmap_prepare)
MEMBER(fs_struct, lock)
CODE(file_kattr, (void)sizeof(struct file_kattr))
CODE(epoll_key, (void)sizeof(struct epoll_key))
CODE(wide_ino, u64 *p = &((struct inode *)0)->i_ino)
CODE(create_without_excl, ((struct inode_operations *)0)->create(0, 0, 0, 0))
CODE(mkdir_returns_dentry, (void)((struct inode_operations *)0)->mkdir(0, 0, 0, 0)->d_inode)
CODE(revalidate_with_name, ((struct dentry_operations *)0)->d_revalidate(0, 0, 0, 0))
CODE(mkdir_with_delegation, vfs_mkdir(0, 0, 0, 0, 0))
CODE(acl_allocates, void *p = posix_acl_to_xattr(0, 0, 0, 0))
CODE(fsnotify_modes, file_set_fsnotify_mode(0, 0))
CODE(IS_ANON_FILE, (void)IS_ANON_FILE((struct inode *)0))
NAME(DCACHE_PERSISTENT)
NAME(RWF_NOSIGNAL)
NAME(icount_read)
NAME(inode_just_drop)
NAME(inode_state_read_once)
NAME(lookup_noperm_positive_unlocked)
NAME(may_delete_dentry)
NAME(pipe_buf_usage)
NAME(pipe_is_empty)
NAME(pipe_is_full)
NAME(start_creating_path)
NAME(start_removing_dentry)
NAME(try_lookup_noperm)

/* Memory. */
CODE(dump_page_locked, get_dump_page(0, 0))
CODE(unmapped_area_without_mm, mm_get_unmapped_area(0, 0, 0, 0, 0))
CODE(alloc_folio_without_huge, vma_alloc_folio_noprof(0, 0, 0, 0))
CODE(mk_vma_flags, (void)mk_vma_flags(VMA_NORESERVE_BIT))
NAME(FOLIO_MAPPING_ANON)
NAME(MIGRATE_PFN_COMPOUND)
NAME(MMF_DISABLE_THP_COMPLETELY)
NAME(VM_MAYBE_GUARD)
NAME(folio_maybe_mapped_shared)
NAME(folio_mk_pte)
NAME(mm_flags_test)
NAME(zap_vma_range)

/* Tasks. */
MEMBER(task_struct, exec_state)
MEMBER(task_struct, futex)
MEMBER(task_struct, io_uring_restrict)
FIELD(task_struct, user_dumpable)
MEMBER(thread_struct, fpu)
MEMBER(pid, attr)
MEMBER(pid_namespace, pid_max)
MEMBER(k_itimer, it_status)
MEMBER(landlock_domain, rules)
MEMBER(landlock_domain, layers)
CODE(landlock_domain, (void)sizeof(struct landlock_domain))
CODE(rseq_data, (void)current->rseq.usrptr)
CODE(signed_deadlines, _Static_assert(__same_type(current->restart_block.futex.time, s64)))
CODE(poll_end_time, (void)current->restart_block.poll.end_time)
CODE(fprobe_ftrace_regs, ((struct fprobe *)0)->entry_handler(0, 0, 0, (struct ftrace_regs *)0, 0))
MEMBER(fprobe, nr_maxactive)
NAME(hrtimer_setup)
NAME(spin_lock_irq_disable)
NAME(usleep_range_idle)

/* Sockets. */
MEMBER(sock, sk_scm_recv_flags)
FIELD(sock, sk_bypass_prot_mem)
FIELD(unix_sock, recvmsg_inq)
CODE(sockaddr_unsized, (void)sizeof(struct sockaddr_unsized))
CODE(lookup_without_table, __inet_lookup_established(0, 0, 0, 0, 0, 0, 0))
NAME(SOCK_RCVPRIORITY)
NAME(mem_cgroup_from_sk)

/* io_uring. */
MEMBER(io_ring_ctx, bpf_filters)
MEMBER(io_ring_ctx, bpf_ops)
MEMBER(io_ring_ctx, buf_table)
MEMBER(io_ring_ctx, cq_extra)
MEMBER(io_ring_ctx, int_flags)
MEMBER(io_ring_ctx, napi_track_mode)
MEMBER(io_ring_ctx, nr_req_allocated)
MEMBER(io_ring_ctx, ring_region)
MEMBER(io_ring_ctx, zcrx_ctxs)
