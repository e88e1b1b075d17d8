// SPDX-License-Identifier: GPL-2.0-only
/* The descriptors of a process, and the properties of its files. */
#include <linux/cred.h>
#include <linux/dcache.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fs_struct.h>
#include <linux/magic.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include "file.h"
#include "sys/compat.h"

/* ---- Descriptors. ---- */

struct fd_walk {
	struct ssi_fd *v;
	struct files_struct *files;
	int max, n;
};

static int fd_note(const void *p, struct file *file, unsigned int fd)
{
	struct fd_walk *w = (struct fd_walk *)p;

	if (w->n < w->max) {
		struct ssi_fd *d = &w->v[w->n];

		get_file(file);
		d->file = (unsigned long)file;
		d->fd = fd;
		d->cloexec = close_on_exec(fd, w->files);
	}
	w->n++;
	return 0;
}

/*
 * The descriptors of `t` (NULL: the caller) in ascending order. Each of the first `max` has a reference to its file.
 * Returns the number of descriptors.
 */
int ssi_fds_get(struct task_struct *t, struct ssi_fd *v, int max)
{
	struct fd_walk w = { .v = v, .max = max };

	if (!t)
		t = current;
	task_lock(t);
	w.files = t->files;
	iterate_fd(w.files, 0, fd_note, &w);
	task_unlock(t);
	return w.n;
}

static int fd_number(const void *p, struct file *file, unsigned int fd)
{
	return fd + 1;
}

/* Closes all descriptors of the caller, but flushes no file and ends no lock. Somebody else must keep the locked files open. */
void ssi_fds_close_keeping_locks(void)
{
	int n = 0;

	while ((n = iterate_fd(current->files, n, fd_number, NULL)) > 0) {
		struct file *file = file_close_fd(n - 1);

		if (!file)
			continue;
		if (S_ISREG(file_inode(file)->i_mode))
			fput(file);
		else
			filp_close(file, current->files);
	}
}

/* Closes all descriptors of the caller. It keeps its locks: it gets the files on which it has some again. */
void ssi_fds_close(void)
{
	int n = 0;

	while ((n = iterate_fd(current->files, n, fd_number, NULL)) > 0) {
		struct file *file = file_close_fd(n - 1);

		if (!file)
			continue;
		/* The last reference must not go while there are locks. */
		if (file_count(file) > 1 && ssi_locks_of(file, current->files) & SSI_LOCKED_BY_PROCESS)
			fput(file);
		else
			filp_close(file, current->files);
	}
}

int ssi_fd_take(int cloexec)
{
	return get_unused_fd_flags(cloexec ? O_CLOEXEC : 0);
}

void ssi_fd_drop(int fd)
{
	put_unused_fd(fd);
}

/* Consumes a reference. */
void ssi_fd_install(int fd, struct file *file)
{
	fd_install(fd, file);
}

/* Sets the caller's limit of descriptors; returns the old one. */
u64 ssi_fd_limit(u64 limit)
{
	struct rlimit *r = &current->signal->rlim[RLIMIT_NOFILE];
	u64 old;

	task_lock(current->group_leader);
	old = r->rlim_cur;
	r->rlim_cur = limit;
	task_unlock(current->group_leader);
	return old;
}

void ssi_filp_get(struct file *f)
{
	get_file(f);
}

void ssi_filp_put(struct file *f)
{
	fput(f);
}

/* Like ssi_filp_put(), but if this is the last reference, the file is released before this returns. */
void ssi_filp_put_now(struct file *f)
{
	__fput_sync(f);
}

struct file *ssi_filp_open_without_links(const char *path, int flags)
{
	struct path found __free(path_put) = {};
	int r = kern_path(path, LOOKUP_NO_SYMLINKS | LOOKUP_AUTOMOUNT | (flags & O_NOFOLLOW ? 0 : LOOKUP_FOLLOW), &found);

	return r ? ERR_PTR(r == -ELOOP ? -ESTALE : r) : file_open_root(&found, "", flags, 0);
}

struct file *ssi_filp_open(const char *path, int flags)
{
	return filp_open(path, flags, 0);
}

/* The same for a thread of the kernel, whose root directory may be that of an initramfs: process 1 has the right one. */
struct file *ssi_filp_open_here(const char *path, int flags)
{
	struct path root = {};
	struct task_struct *t;
	struct file *f;

	rcu_read_lock();
	t = get_pid_task(find_pid_ns(1, &init_pid_ns), PIDTYPE_TGID);
	rcu_read_unlock();
	if (!t)
		return ERR_PTR(-ESRCH);
	task_lock(t);
	if (t->fs)
		get_fs_root(t->fs, &root);
	task_unlock(t);
	put_task_struct(t);
	if (!root.mnt)
		return ERR_PTR(-ESRCH);
	f = file_open_root(&root, path, flags, 0);
	path_put(&root);
	return f;
}

/* ---- Properties of a file. ---- */

/* The properties and the path of a file that `t` (NULL: the caller) has open. Returns the path's length or an errno. */
int ssi_file_look(struct task_struct *t, struct file *f, struct ssi_file_facts *r, char *path, int len)
{
	struct inode *inode = file_inode(f);
	struct super_block *sb = inode->i_sb;
	fl_owner_t owner;
	char *p;
	int n;

	if (!t)
		t = current;
	task_lock(t);
	owner = t->files;
	task_unlock(t);
	memset(r, 0, sizeof(*r));
	r->pos = f->f_pos;
	r->mode = inode->i_mode;
	r->rdev_major = MAJOR(inode->i_rdev);
	r->rdev_minor = MINOR(inode->i_rdev);
	r->uid = from_kuid(&init_user_ns, inode->i_uid);
	r->gid = from_kgid(&init_user_ns, inode->i_gid);
	r->flags = f->f_flags;
	r->can = (f->f_mode & FMODE_READ ? SSI_CAN_READ : 0) |
		 (f->f_mode & FMODE_WRITE ? SSI_CAN_WRITE : 0) |
		 (f->f_mode & FMODE_LSEEK ? SSI_CAN_SEEK : 0) |
		 (f->f_mode & FMODE_PREAD ? SSI_CAN_PREAD : 0) |
		 (f->f_mode & FMODE_PWRITE ? SSI_CAN_PWRITE : 0);
	r->anonymous = IS_ANON_FILE(inode) || sb->s_magic == ANON_INODE_FS_MAGIC;
	/* Only the kernel gives files such names there. */
	r->watches = r->anonymous && !strcmp(f->f_path.dentry->d_name.name, "inotify");
	r->internal = !!(sb->s_flags & SB_NOUSER);
	r->unlinked = d_unlinked(f->f_path.dentry);
	r->path_only = !!(f->f_mode & FMODE_PATH);
	r->plain_io = (!(f->f_mode & FMODE_READ) || f->f_op->read_iter) &&
		      (!(f->f_mode & FMODE_WRITE) || f->f_op->write_iter);
	r->locked = r->path_only ? 0 : ssi_locks_of(f, owner);
	p = d_path(&f->f_path, path, len);
	if (IS_ERR(p))
		return PTR_ERR(p);
	n = strlen(p);
	memmove(path, p, n);
	return n;
}

u32 ssi_file_flags(struct file *f)
{
	return READ_ONCE(f->f_flags);
}

/* The user who has opened the file. */
u32 ssi_file_user(struct file *f)
{
	return from_kuid(&init_user_ns, f->f_cred->uid);
}

/* Sets the flags in `mask` to their state in `value`; returns all flags. */
u32 ssi_file_set_flags(struct file *f, u32 value, u32 mask)
{
	u32 r;

	if (IS_APPEND(file_inode(f)))
		mask &= ~O_APPEND;
	if (!S_ISFIFO(file_inode(f)->i_mode) && !(f->f_mode & FMODE_CAN_ODIRECT))
		mask &= ~O_DIRECT;
	/* NFS does not append directly. */
	if (f->f_op->check_flags && f->f_op->check_flags((f->f_flags & ~mask) | (value & mask)))
		mask &= ~O_DIRECT;
	spin_lock(&f->f_lock);
	r = (f->f_flags & ~mask) | (value & mask);
	if (r != f->f_flags) {
		f->f_flags = r;
		f->f_iocb_flags = iocb_flags(f);
	}
	spin_unlock(&f->f_lock);
	return r;
}
