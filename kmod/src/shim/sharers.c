// SPDX-License-Identifier: GPL-2.0-only
/* Finds the processes that use a file in memory, and what keeps it from becoming a segment. */
#include <linux/bsearch.h>
#include <linux/cred.h>
#include <linux/delay.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/filelock.h>
#include <linux/mm.h>
#include <linux/sched/mm.h>
#include <linux/shmem_fs.h>
#include <linux/sort.h>
#include "alias.h"
#include "conversion.h"
#include "sys/fs/file.h"

struct search {
	/* The addresses of the inodes that are wanted, in ascending order. */
	const u64 *objects;
	u32 object_count;
	struct ssi_use *found;
	int max, count;
};

/* Whether this is a file of a tmpfs, a memfd, shared anonymous memory, or attached System V memory. */
static bool is_memory(struct file *f)
{
	const struct inode *inode = file_inode(f);

	return S_ISREG(inode->i_mode) && shmem_mapping(inode->i_mapping) &&
	       (f->f_op == inode->i_fop || f->f_mode & FMODE_PATH || ssi_is_attached(f));
}

static int compare(const void *a, const void *b)
{
	return cmp_int(*(const u64 *)a, *(const u64 *)b);
}

static bool is_wanted(const struct search *s, struct file *f)
{
	const u64 object = (unsigned long)file_inode(f);

	return is_memory(f) && bsearch(&object, s->objects, s->object_count, sizeof(object), compare);
}

/* A file outside /dev/shm that a process only reads, such as a locale, does not keep it from moving. */
static bool is_shared_memory(const struct vm_area_struct *vma)
{
	struct file *f = vma->vm_file;

	return vma->vm_flags & VM_MAYSHARE && is_memory(f) &&
	       (vma->vm_flags & VM_SHARED || !file_inode(f)->i_nlink || ssi_shared_name(f, NULL, PATH_MAX));
}

static void note(struct search *s, struct file *f, u64 address)
{
	if (s->count == s->max || (s->count && s->found[s->count - 1].file == f))
		return;
	s->found[s->count++] = (struct ssi_use){ get_file(f), (unsigned long)file_inode(f), address };
}

static int note_descriptor(const void *arg, struct file *f, unsigned int fd)
{
	struct search *s = (struct search *)arg;

	if (is_wanted(s, f))
		note(s, f, 0);
	return 0;
}

/* With a file system of their own, users can hold the lock of their memory for any time. */
static bool lock_memory(struct mm_struct *mm, u32 *patience_ms)
{
	while (!mmap_read_trylock(mm)) {
		if (!*patience_ms)
			return false;
		--*patience_ms;
		fsleep(1000);
	}
	return true;
}

/*
 * Finds the mappings and descriptors through which a task uses these inodes. Without inodes, finds its shared mappings of
 * any file in memory. Returns their number, at most `max`. Each has a reference to its file.
 */
int ssi_memory_uses(struct task_struct *t, const u64 *objects, u32 object_count, struct ssi_use *found, int max,
		    u32 *patience_ms)
{
	struct search s = { .objects = objects, .object_count = object_count, .found = found, .max = max };
	struct mm_struct *mm = get_task_mm(t);

	if (mm && lock_memory(mm, patience_ms)) {
		struct vm_area_struct *vma;
		VMA_ITERATOR(vmi, mm, 0);

		for_each_vma(vmi, vma)
			if (vma->vm_file && (object_count ? is_wanted(&s, vma->vm_file) : is_shared_memory(vma)))
				note(&s, vma->vm_file, vma->vm_start);
		mmap_read_unlock(mm);
	}
	if (mm)
		mmput_async(mm);
	if (object_count) {
		task_lock(t);
		iterate_fd(t->files, 0, note_descriptor, &s);
		task_unlock(t);
	}
	cond_resched();
	return s.count;
}

static bool sysv_facts(struct file *f, struct ssi_sysv_facts *facts)
{
	return ssi_is_attached(f) && ssi_sysv_facts(file_inode(f)->i_ino, file_inode(f), facts);
}

/* sys/mm/conversion.rs describes the next three. */
bool ssi_memory_has_acl(struct file *f)
{
	return file_inode(f)->i_nlink && ssi_has_acl(file_inode(f));
}

bool ssi_memory_alias_owner(struct file *f, u32 *uid)
{
	struct ssi_sysv_facts facts;
	const bool is_sysv = sysv_facts(f, &facts);

	*uid = is_sysv ? facts.uid : i_uid_read(file_inode(f));
	return is_sysv || file_inode(f)->i_nlink;
}

bool ssi_memory_is_observed(struct file *f)
{
	struct inode *inode = file_inode(f);
	struct file_lock_context *locks = locks_inode_context(inode);
	struct ssi_sysv_facts facts;

	return vfs_inode_has_locks(inode) || (locks && !list_empty(&locks->flc_lease)) ||
	       READ_ONCE(inode->i_fsnotify_mask) || (sysv_facts(f, &facts) && facts.is_locked);
}

/* Whether linkat(2) can give a file its first name: it was opened with O_TMPFILE, and without O_EXCL. */
bool ssi_memory_is_linkable(struct file *f)
{
	return inode_state_read_once(file_inode(f)) & I_LINKABLE;
}

/* Whether two tasks have the same real, effective and saved user IDs. */
bool ssi_same_user(struct task_struct *a, struct task_struct *b)
{
	const struct cred *x, *y;

	guard(rcu)();
	x = __task_cred(a);
	y = __task_cred(b);
	return uid_eq(x->uid, y->uid) && uid_eq(x->euid, y->euid) && uid_eq(x->suid, y->suid);
}

u64 ssi_task_age_ns(struct task_struct *t)
{
	return ktime_get_ns() - t->start_time;
}
