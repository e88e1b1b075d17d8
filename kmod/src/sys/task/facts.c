// SPDX-License-Identifier: GPL-2.0-only
/* The facts that decide whether a process may move. */
#include <linux/cgroup.h>
#include <linux/cred.h>
#include <linux/fdtable.h>
#include <linux/fs_struct.h>
#include <linux/key-type.h>
#include <linux/mm.h>
#include <linux/path.h>
#include <linux/pid_namespace.h>
#include <linux/proc_ns.h>
#include <linux/sched/jobctl.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <asm/cpufeature.h>
#include <asm/fpu/xcr.h>
#include <linux/module.h>
#include <linux/namei.h>
#include "generated/private/mnt_namespace.h"
#include "generated/private/mount.h"
#include "../../../proc/view.h"
#include "sys/fs/file.h"
#include "sys/net/network.h"
#include "namespaces.h"
#include "task.h"
#include "view.h"

/* Whether two threads have the same credentials. The caller holds the RCU read lock. */
static bool same_rights(struct task_struct *a, struct task_struct *b)
{
	const struct cred *x = __task_cred(a), *y = __task_cred(b);
	const struct group_info *g = x->group_info, *h = y->group_info;

	if (task_no_new_privs(a) != task_no_new_privs(b))
		return false;
	if (x == y)
		return true;
	return uid_eq(x->uid, y->uid) && uid_eq(x->euid, y->euid) && uid_eq(x->suid, y->suid) &&
	       uid_eq(x->fsuid, y->fsuid) && gid_eq(x->gid, y->gid) && gid_eq(x->egid, y->egid) &&
	       gid_eq(x->sgid, y->sgid) && gid_eq(x->fsgid, y->fsgid) &&
	       x->cap_inheritable.val == y->cap_inheritable.val &&
	       x->cap_permitted.val == y->cap_permitted.val &&
	       x->cap_effective.val == y->cap_effective.val && x->cap_bset.val == y->cap_bset.val &&
	       x->cap_ambient.val == y->cap_ambient.val && x->securebits == y->securebits &&
	       (g == h || (g->ngroups == h->ngroups &&
			   !memcmp(g->gid, h->gid, g->ngroups * sizeof(g->gid[0]))));
}

/* Returns the number of layers of a domain, or -1 if it has rules. `masks` may be NULL. `root` identifies the first layer. */
int ssi_landlock_layers(const void *domain, u64 *masks, size_t *root)
{
	const struct landlock_domain *d = domain;

	/* landlock.rs relies on this. */
	static_assert(!offsetof(struct landlock_cred_security, domain));
	for (struct landlock_hierarchy *h = d->hierarchy; h; h = h->parent)
		*root = (size_t)h;
	for (int i = 0; masks && i < min(d->num_layers, SSI_LANDLOCK_LAYERS); i++) {
		const struct access_masks m = ssi_landlock_layer(d, i);

		memcpy(masks + 3 * i, ((u64[]){ m.fs, m.net, m.scope }), 3 * sizeof(u64));
	}
	return ssi_landlock_rules(d) ? -1 : d->num_layers;
}

/* The lower half of the rights, which has all that Landlock decides when a file is opened. */
u16 *ssi_landlock_rights(struct file *f, bool *is_scoped)
{
	struct landlock_file_security *s = f->f_security;

	*is_scoped = data_race(s->fown_subject.domain);
	return (u16 *)&s->allowed_access;
}

/*
 * Whether a security module (AppArmor, Landlock) confines a task with `cred`. What such modules store in credentials is
 * private to them. But it is the same for all tasks that are not confined, such as the initial task. The caller holds
 * the RCU read lock. The first `skip` bytes do not count.
 */
bool ssi_is_confined(const struct cred *cred, size_t skip)
{
#ifdef CONFIG_SECURITY
	const struct cred *free = __task_cred(&init_task);

	return cred->security != free->security && cred->security && free->security &&
	       memcmp(cred->security + skip, free->security + skip, min(ksize(cred->security), ksize(free->security)) - skip);
#else
	return false;
#endif
}

/* The root directory of `t`, with references; NULL pointers when the task has none any more. */
static struct path root_of(struct task_struct *t)
{
	struct path p = {};

	task_lock(t);
	if (t->fs)
		get_fs_root(t->fs, &p);
	task_unlock(t);
	return p;
}

/* Whether `t` has another root directory than the machine, as after chroot(2). */
static bool is_jailed(struct task_struct *t)
{
	struct path own = root_of(t), all = root_of(init_pid_ns.child_reaper);
	/* Each mount namespace has its own mount of the same directory, so only the dentries are compared. */
	bool r = own.dentry && own.dentry != all.dentry;

	path_put(&own);
	path_put(&all);
	return r;
}

/* Whether `t` has its own mount namespace only because it is in a cluster session: its /proc is a mount of ssi_proc.ko. */
static bool is_in_session(struct task_struct *t)
{
	typeof(&ssi_proc_is_view) is_view = symbol_get(ssi_proc_is_view);
	struct path root = root_of(t), proc;
	bool r = false;

	if (is_view && root.dentry && !vfs_path_lookup(root.dentry, root.mnt, "proc", 0, &proc)) {
		r = is_view(proc.dentry->d_sb);
		path_put(&proc);
	}
	if (is_view)
		symbol_put_addr(is_view);
	path_put(&root);
	return r;
}

/*
 * Whether the caller is shut in a part of the file system, or has other mounts than this machine. Its paths may mean other files
 * elsewhere.
 */
bool ssi_has_other_paths(void)
{
	return is_jailed(current) ||
	       (current->nsproxy->mnt_ns != init_task.nsproxy->mnt_ns && !is_in_session(current));
}

u32 ssi_mount_flags(const void *listed, u32 *id, u64 *birth)
{
	const struct mount *m = listed;

	*id = m->mnt_id;
	*birth = m->mnt_id_unique;
	return READ_ONCE(m->mnt.mnt_flags);
}

u32 ssi_mount_key(struct vfsmount *mnt)
{
	guard(rcu)();
	struct mnt_namespace *ns = READ_ONCE(container_of(mnt, struct mount, mnt)->mnt_ns);

	return !ns ? U32_MAX : IS_ERR(ns) || ns->user_ns == &init_user_ns ? 0 : ns->ns.inum;
}

/* Sets the keys of the namespaces of `owner`; U32_MAX for those of a third one. */
void ssi_ns_keys(struct nsproxy *p, struct user_namespace *owner, u32 *keys)
{
	struct ns_common *all[] = { &p->uts_ns->ns, &p->ipc_ns->ns, &p->net_ns->ns, &p->cgroup_ns->ns, &p->mnt_ns->ns,
				    &p->pid_ns_for_children->ns };

	for (int i = 0; i < ARRAY_SIZE(all); i++)
		if (all[i]->ops->owner(all[i]) != &init_user_ns)
			keys[i] = all[i]->ops->owner(all[i]) == owner ? all[i]->inum : U32_MAX;
}

/* Whether a directory is the uppermost one that is mounted on the root of a namespace. The caller holds the RCU read lock. */
bool ssi_is_root_of(const struct nsproxy *p, const struct path *directory)
{
	struct mount *m = container_of(directory->mnt, struct mount, mnt), *below;

	if (directory->dentry != m->mnt.mnt_root || path_is_mountpoint(directory))
		return false;
	for (; (below = READ_ONCE(m->mnt_parent)) != m; m = below)
		if (READ_ONCE(m->mnt_mountpoint) != below->mnt.mnt_root)
			return false;
	return m == p->mnt_ns->root;
}

void ssi_task_facts(struct task_struct *t, struct ssi_facts *f, size_t landlock_bytes)
{
	bool other_mounts, own_mounts;
	struct task_struct *p;
	struct nsproxy *ns;
	const struct cred *cred;
	struct signal_struct *sig = t->signal;

	memset(f, 0, sizeof(*f));
	f->kthread = !!(t->flags & PF_KTHREAD);
	f->exiting = !!(t->flags & PF_EXITING) || t->exit_state;
	f->policy = t->policy;
	f->ptraced = !!t->ptrace;
	f->io_uring = !!t->io_uring;
	f->vfork_child = !!t->vfork_done;
	f->shm_attached = !list_empty(&t->sysvshm.shm_clist);
	f->compat = !!test_tsk_thread_flag(t, TIF_ADDR32);
	f->posix_timers = !hlist_empty(&sig->posix_timers);
	f->cpu_timers = sig->it[0].expires || sig->it[1].expires;
	rcu_read_lock();
	for_each_thread(t, p) {
		/* A main thread that has ended stays in the list. */
		if (READ_ONCE(p->exit_state))
			continue;
		f->threads++;
		if (p->seccomp.mode)
			f->seccomp |= 1;
		if (test_task_syscall_work(p, SYSCALL_USER_DISPATCH))
			f->seccomp |= 2;
		if (p->seccomp.mode && p->seccomp.mode != SECCOMP_MODE_FILTER)
			f->seccomp |= 4;
		if (READ_ONCE(p->seccomp.filter) != READ_ONCE(t->seccomp.filter) && !((p->flags | t->flags) & PF_EXITING))
			f->seccomp |= 8;
		if (!list_empty(&p->ptraced))
			f->tracing_others = 1;
		if (p->io_uring)
			f->io_uring = 1;
		if (p->ptrace)
			f->ptraced = 1;
		/* A parent that waits for its vfork child counts as frozen, but is not. */
		if (READ_ONCE(p->jobctl) & JOBCTL_TRAP_FREEZE)
			f->frozen |= 1;
		if (READ_ONCE(p->jobctl) & (JOBCTL_STOPPED | JOBCTL_STOP_PENDING))
			f->frozen |= 2;
#ifdef CONFIG_X86_USER_SHADOW_STACK
		if (p->thread.features & 1)
			f->shstk = 1;
#endif
		if (!list_empty(&p->children))
			f->children = 1;
		if (!same_rights(t, p))
			f->mixed_rights = 1;
		if (ssi_is_confined(__task_cred(p), landlock_bytes) || ssi_restricts_rings(p))
			f->confined |= 1;
		if (task_spec_ssb_disable(p) || task_spec_ib_disable(p) || test_tsk_thread_flag(p, TIF_SPEC_L1D_FLUSH))
			f->confined |= 2;
	}
	f->real_parent = task_ppid_nr(t);
	cred = __task_cred(t);
	f->uid = from_kuid(&init_user_ns, cred->uid);
	if (cred->user_ns != &init_user_ns)
		f->ns_other = 2;
	rcu_read_unlock();
	task_lock(t);
	ns = t->nsproxy;
	own_mounts = ns && ns->mnt_ns->user_ns != &init_user_ns;
	other_mounts = ns && ns->mnt_ns != init_task.nsproxy->mnt_ns;
	if (!ns || (!f->ns_other && (own_mounts || ns->pid_ns_for_children != &init_pid_ns ||
				     ns->uts_ns != init_task.nsproxy->uts_ns || ns->ipc_ns != init_task.nsproxy->ipc_ns ||
				     (ns->net_ns != init_task.nsproxy->net_ns && !ssi_network_is_own(ns->net_ns)))))
		f->ns_other = 1;
	if (t->mm) {
		f->mm_users = atomic_read(&t->mm->mm_users);
		f->aio = !!rcu_access_pointer(t->mm->ioctx_table);
		/* PR_SET_MDWE */
		if (mm_flags_test(MMF_HAS_MDWE, t->mm))
			f->confined |= 4;
	}
	strscpy_pad(f->comm, t->comm, sizeof(f->comm));
	task_unlock(t);
	/* In a user namespace there may be mounts whose lookup never ends, so such tasks are not looked up. */
	if (own_mounts || f->kthread || f->ns_other == 1)
		return;
	if (is_jailed(t))
		f->ns_other = 1;
	else if (other_mounts && !is_in_session(t))
		f->ns_other = f->ns_other ? 1 : 3;
}

/* Lists the keyring of a thread (0), its process (1) or its session (2). The number of keys may be larger than `max`. */
size_t ssi_keyring_list(struct task_struct *t, u32 which, s32 *serials, size_t max)
{
	const struct cred *cred = get_task_cred(t);
	struct key *ring = which == 0 ? cred->thread_keyring : which == 1 ? cred->process_keyring : cred->session_keyring;
	long bytes = 0;

	if (ring) {
		down_read(&ring->sem);
		if (!key_validate(ring))
			bytes = ring->type->read(ring, (char *)serials, max * sizeof(*serials));
		up_read(&ring->sem);
	}
	put_cred(cred);
	return bytes > 0 ? bytes / sizeof(*serials) : 0;
}

/* Copies the start of the name of a key, and returns its length; 0 if there is no such valid key. */
size_t ssi_key_name(s32 serial, char *name, size_t max)
{
	struct key *key = key_lookup(serial);
	size_t n = 0;

	if (IS_ERR(key))
		return 0;
	if (!key_validate(key) && key_is_positive(key)) {
		n = strnlen(key->description, max);
		memcpy(name, key->description, n);
	}
	key_put(key);
	return n;
}

/* Whether the task has mapped a proxy file. Does not wait: if its mappings cannot be read at once, it may have. */
bool ssi_task_may_map_proxy(struct task_struct *t)
{
	struct mm_struct *mm = get_task_mm(t);
	bool may = true;

	if (!mm)
		return true;
	if (mmap_read_trylock(mm)) {
		struct vm_area_struct *vma;
		VMA_ITERATOR(vmi, mm, 0);

		may = false;
		for_each_vma(vmi, vma)
			may |= vma->vm_file && ssi_rs_is_proxy(vma->vm_file);
		mmap_read_unlock(mm);
	}
	mmput_async(mm);
	return may;
}

static int fd_is_proxy(const void *unused, struct file *f, unsigned int fd)
{
	return ssi_rs_is_proxy(f);
}

/* Whether a thread of the task's process has a descriptor of a proxy file. No table changes while it is read. */
bool ssi_task_has_proxy(struct task_struct *t)
{
	struct files_struct *last = NULL;
	struct task_struct *thread;
	bool has = false;

	rcu_read_lock();
	for_each_thread(t, thread) {
		task_lock(thread);
		if (!has && thread->files && thread->files != last) {
			last = thread->files;
			has = iterate_fd(last, 0, fd_is_proxy, NULL) != 0;
		}
		task_unlock(thread);
	}
	rcu_read_unlock();
	return has;
}

/* Fills EAX to EDX as programs may rely on them. */
void ssi_cpuid(u32 leaf, u32 subleaf, u32 *r)
{
	cpuid_count(leaf, subleaf, &r[0], &r[1], &r[2], &r[3]);
	/* The processor has the instructions, but they fail unless the kernel has enabled them. */
	if (leaf == 7 && !subleaf && !boot_cpu_has(X86_FEATURE_FSGSBASE))
		r[1] &= ~BIT(X86_FEATURE_FSGSBASE & 31);
}

/* The registers that the kernel saves for programs. */
u64 ssi_xcr0(void)
{
	return boot_cpu_has(X86_FEATURE_OSXSAVE) ? xgetbv(XCR_XFEATURE_ENABLED_MASK) : 0;
}
