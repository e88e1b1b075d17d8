// SPDX-License-Identifier: GPL-2.0-only
/* A file in memory whose pages are still on another node: its beginning and end, and the operations that wait for all pages. */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/memcontrol.h>
#include <linux/module.h>
#include <linux/pagemap.h>
#include <linux/sched/task.h>
#include <linux/shmem_fs.h>
#include <linux/slab.h>
#include "filling.h"
#include "sys/fs/file.h"
#include "sys/ipc/sysv.h"
#include "sys/mm/mm.h"

static LIST_HEAD(fillings);
static DEFINE_SPINLOCK(fillings_lock);

/* The operations of all files of a tmpfs, and copies in which some wait first. The first filling sets them. */
static const struct file_operations *plain_fops;
static const struct inode_operations *plain_iops;
static struct file_operations gate_fops;
static struct inode_operations gate_iops;

void ssi_filling_put(struct ssi_filling *f)
{
	if (!refcount_dec_and_test(&f->refs))
		return;
	ssi_rs_backing_free(f->backing);
	mem_cgroup_put(f->payer);
	kfree(f);
}

static struct ssi_filling *filling_of(const struct inode *inode)
{
	struct ssi_filling *f;

	guard(spinlock)(&fillings_lock);
	list_for_each_entry(f, &fillings, all)
		if (f->inode == inode) {
			refcount_inc(&f->refs);
			return f;
		}
	return NULL;
}

static bool is_arriving(struct ssi_filling *f)
{
	return atomic_read_acquire(&f->state) == SSI_ARRIVING;
}

/* Requests all pages of a file, and waits until they are there. Returns 0 or an errno. */
static int wait_whole(const struct inode *inode, bool nowait)
{
	struct ssi_filling *f = filling_of(inode);
	int r = 0;

	if (!f)
		return 0;
	while (!r && is_arriving(f)) {
		/* Again and again, because the link may have no room. */
		ssi_rs_backing_fetch_all(f->backing);
		if (nowait)
			r = -EAGAIN;
		else if (wait_event_killable_timeout(f->changed, !is_arriving(f), HZ) < 0)
			r = -EINTR;
	}
	if (atomic_read(&f->state) == SSI_LOST)
		r = -EIO;
	ssi_filling_put(f);
	return r;
}

/* Makes `call` when the file is whole. The call may last longer than all else that keeps the module loaded. */
#define when_whole(inode, nowait, call)				\
	({							\
		long result;					\
								\
		__module_get(THIS_MODULE);			\
		result = wait_whole(inode, nowait);		\
		if (!result)					\
			result = call;				\
		module_put(THIS_MODULE);			\
		result;						\
	})

static int open_plain(struct inode *inode, struct file *file)
{
	replace_fops(file, plain_fops);
	return plain_fops->open(inode, file);
}

static int gate_open(struct inode *inode, struct file *file)
{
	return when_whole(inode, false, open_plain(inode, file));
}

static int gate_mmap(struct vm_area_desc *desc)
{
	return when_whole(file_inode(desc->file), false, plain_fops->mmap_prepare(desc));
}

static unsigned long gate_area(struct file *file, unsigned long addr, unsigned long len, unsigned long pgoff,
			       unsigned long flags)
{
	return when_whole(file_inode(file), false, plain_fops->get_unmapped_area(file, addr, len, pgoff, flags));
}

static loff_t gate_seek(struct file *file, loff_t offset, int whence)
{
	bool sees_holes = whence == SEEK_DATA || whence == SEEK_HOLE;

	return when_whole(sees_holes ? file_inode(file) : NULL, false, plain_fops->llseek(file, offset, whence));
}

static ssize_t gate_read(struct kiocb *call, struct iov_iter *to)
{
	return when_whole(file_inode(call->ki_filp), call->ki_flags & IOCB_NOWAIT, plain_fops->read_iter(call, to));
}

/* splice(2) to the file comes here, too. */
static ssize_t gate_write(struct kiocb *call, struct iov_iter *from)
{
	return when_whole(file_inode(call->ki_filp), call->ki_flags & IOCB_NOWAIT, plain_fops->write_iter(call, from));
}

static ssize_t gate_splice(struct file *file, loff_t *at, struct pipe_inode_info *pipe, size_t len, unsigned int flags)
{
	return when_whole(file_inode(file), false, plain_fops->splice_read(file, at, pipe, len, flags));
}

/* MADV_REMOVE comes here, too. */
static long gate_allocate(struct file *file, int mode, loff_t offset, loff_t len)
{
	return when_whole(file_inode(file), false, plain_fops->fallocate(file, mode, offset, len));
}

static int gate_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attr)
{
	struct inode *resized = attr->ia_valid & ATTR_SIZE ? d_inode(dentry) : NULL;

	return when_whole(resized, false, plain_iops->setattr(idmap, dentry, attr));
}

/* The caller holds `fillings_lock`. */
static void learn_operations(const struct inode *inode)
{
	plain_fops = inode->i_fop;
	gate_fops = *plain_fops;
	gate_fops.owner = THIS_MODULE;
	gate_fops.open = gate_open;
	gate_fops.mmap_prepare = gate_mmap;
	gate_fops.get_unmapped_area = gate_area;
	gate_fops.llseek = gate_seek;
	gate_fops.read_iter = gate_read;
	gate_fops.write_iter = gate_write;
	gate_fops.splice_read = gate_splice;
	gate_fops.fallocate = gate_allocate;
	plain_iops = inode->i_op;
	gate_iops = *plain_iops;
	gate_iops.setattr = gate_setattr;
}

/* Adds it to the list, unless its file is in it already, or has an operation that would not wait. */
static bool enter(struct ssi_filling *f, struct inode *inode)
{
	const struct file_operations *ops = inode->i_fop;
	struct ssi_filling *other;

	if (!ops->open || !ops->mmap_prepare || !ops->read_iter || ops->read || ops->write || ops->unlocked_ioctl ||
	    ops->copy_file_range || ops->remap_file_range || ops->splice_write != iter_file_splice_write)
		return false;
	guard(spinlock)(&fillings_lock);
	if (!plain_fops)
		learn_operations(inode);
	if (ops != plain_fops || inode->i_op != plain_iops)
		return false;
	list_for_each_entry(other, &fillings, all)
		if (other->inode == inode)
			return false;
	f->inode = inode;
	list_add(&f->all, &fillings);
	return true;
}

/*
 * Whether the pages of a file can arrive while it is in use, and how many it has. Drivers take the pages of a file that has seals
 * without asking, and one that can get seals may have them in a moment.
 */
bool ssi_filling_can(struct file *file, u64 *pages)
{
	struct inode *inode = file_inode(file);

	if (!S_ISREG(inode->i_mode) || !shmem_mapping(inode->i_mapping))
		return false;
	*pages = READ_ONCE(SHMEM_I(inode)->alloced);
	return (SHMEM_I(inode)->seals & ~F_SEAL_EXEC) == F_SEAL_SEAL;
}

/* Whether its files are not all that lead to its inode. The processes have one more file of a segment. */
static bool has_strangers(struct ssi_filling *f)
{
	return ssi_shared_files(f->files[0]) > f->count + f->is_segment;
}

static void gate_inode(struct ssi_filling *f, bool gated)
{
	WRITE_ONCE(f->inode->i_fop, gated ? &gate_fops : plain_fops);
	WRITE_ONCE(f->inode->i_op, gated ? &gate_iops : plain_iops);
	/* Whoever has seen the old operations is counted by has_strangers(). */
	smp_mb();
}

/* The files get their own operations back before they are closed, so they need no references to the module. */
static void gate_files(struct ssi_filling *f, bool gated)
{
	gate_inode(f, gated);
	for (int i = 0; i < f->count; i++)
		WRITE_ONCE(f->files[i]->f_op, gated ? &gate_fops : plain_fops);
}

/* Gives the files up. From now on, nothing waits. */
static void release(struct ssi_filling *f)
{
	guard(rwsem_write)(&f->lock);
	if (!f->inode)
		return;
	gate_files(f, false);
	ssi_filling_unreserve(f);
	scoped_guard(spinlock, &fillings_lock)
		list_del(&f->all);
	f->inode = NULL;
	/* At once: the next move counts the references. */
	while (f->count)
		__fput_sync(f->files[--f->count]);
}

/* Returns 0 or an errno. Then ssi_filling_free() undoes what was done. */
static int begin(struct ssi_filling *f, struct file *const *files, int count, u64 pages)
{
	u64 present;

	if (count < 1 || !ssi_filling_can(files[0], &present))
		return -EOPNOTSUPP;
	for (int i = 1; i < count; i++)
		if (file_inode(files[i]) != file_inode(files[0]) || files[i]->f_op != files[0]->f_op)
			return -EOPNOTSUPP;
	f->is_segment = ssi_is_attached(files[0]);
	f->bytes = PAGE_ALIGN(i_size_read(file_inode(files[0])));
	if ((f->is_segment && count > 1) || !enter(f, file_inode(files[0])))
		return -EOPNOTSUPP;
	if (f->is_segment)
		f->files[f->count++] = get_file(((struct shm_file_data *)files[0]->private_data)->file);
	for (; f->count < count; f->count++)
		f->files[f->count] = get_file(files[f->count]);
	/* A segment has no name to open. The module itself opens it, to write what follows its end. */
	if (!f->is_segment)
		gate_inode(f, true);
	return has_strangers(f) ? -EBUSY : ssi_filling_reserve(f, pages);
}

/*
 * Begins to fill a new file, which will get up to `pages` pages at the expense of `payer`. `files` are all its open files, or the
 * attached file of a segment. From now on others who open it wait. Takes `backing` over, also if it returns an errno.
 */
struct ssi_filling *ssi_filling_new(struct file *const *files, int count, u64 pages, struct mm_struct *payer, void *backing)
{
	struct ssi_filling *f = kzalloc(struct_size(f, files, count), GFP_KERNEL);
	int r;

	if (!f) {
		ssi_rs_backing_free(backing);
		return ERR_PTR(-ENOMEM);
	}
	refcount_set(&f->refs, 1);
	atomic_set(&f->state, SSI_ARRIVING);
	init_waitqueue_head(&f->changed);
	init_rwsem(&f->lock);
	f->backing = backing;
	f->payer = get_mem_cgroup_from_mm(payer);
	r = begin(f, files, count, pages);
	if (!r)
		return f;
	ssi_filling_free(f);
	return ERR_PTR(r);
}

/* The processes have their descriptors and mappings, and are about to run. Returns 0 or an errno. */
int ssi_filling_guard(struct ssi_filling *f)
{
	guard(rwsem_read)(&f->lock);
	if (!f->inode || !is_arriving(f))
		return -ECANCELED;
	gate_files(f, true);
	if (f->is_segment && has_strangers(f))
		return -EBUSY;
	return ssi_filling_hook(f, true);
}

/* All pages are there: the file and its mappings become ordinary ones. */
void ssi_filling_complete(struct ssi_filling *f)
{
	scoped_guard(rwsem_read, &f->lock) {
		if (!f->inode || atomic_cmpxchg(&f->state, SSI_ARRIVING, SSI_WHOLE) != SSI_ARRIVING)
			return;
		gate_files(f, false);
		/* First, because mmap(2) waits with the lock of its memory. */
		wake_up_all(&f->changed);
		ssi_filling_hook(f, false);
	}
	release(f);
}

/*
 * The missing pages will never come, unless the file is whole. What has waited fails, and the file loses its name, so that a new one
 * can get it. With `kill`, the processes end that have it mapped.
 */
void ssi_filling_lose(struct ssi_filling *f, bool kill)
{
	guard(rwsem_read)(&f->lock);
	if (!f->inode || atomic_cmpxchg(&f->state, SSI_ARRIVING, SSI_LOST) != SSI_ARRIVING)
		return;
	if (kill)
		ssi_filling_kill(f);
	wake_up_all(&f->changed);
	ssi_filling_unreserve(f);
	ssi_name_delete(f->files[0]);
}

/* Whether it is not whole, and somebody has it open or mapped, or can find it. */
bool ssi_filling_is_used(struct ssi_filling *f)
{
	guard(rwsem_read)(&f->lock);
	if (!f->inode)
		return false;
	/* Twice, because a user may open it once more, and close what he had, in between. */
	for (int round = 0; round < 2; round++) {
		if (f->inode->i_nlink || ssi_shared_files(f->files[0]) > f->count)
			return true;
		for (int i = 0; i < f->count; i++)
			if (file_count(f->files[i]) > 1)
				return true;
	}
	return false;
}

static int leads_to(const void *inode, struct file *file, unsigned int fd)
{
	return file_inode(file) == inode;
}

/* Whether pages are missing, and the task has a descriptor of the file. */
bool ssi_filling_is_open(struct ssi_filling *f, struct task_struct *t)
{
	bool is;

	guard(rwsem_read)(&f->lock);
	if (!f->inode || atomic_read(&f->state) == SSI_LOST)
		return false;
	task_lock(t);
	is = iterate_fd(t->files, 0, leads_to, f->inode);
	task_unlock(t);
	return is;
}

/* Ends the reference of its owner. The file is whole, or nobody uses it, or it was not guarded yet. */
void ssi_filling_free(struct ssi_filling *f)
{
	if (atomic_cmpxchg(&f->state, SSI_ARRIVING, SSI_LOST) == SSI_ARRIVING)
		wake_up_all(&f->changed);
	release(f);
	ssi_filling_put(f);
}
