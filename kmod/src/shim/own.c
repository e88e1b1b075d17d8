// SPDX-License-Identifier: GPL-2.0-only
/* Pipes and files in memory that only one family uses. */
#include <linux/filelock.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/hash.h>
#include <linux/highmem.h>
#include <linux/kthread.h>
#include <linux/hugetlb.h>
#include <linux/magic.h>
#include <linux/pid.h>
#include <linux/pipe_fs_i.h>
#include <linux/seq_file.h>
#include <linux/shmem_fs.h>
#include <linux/uio.h>
#include "remote.h"
#include "segment.h"
#include "sys/fs/copy.h"
#include "sys/fs/file.h"
#include "sys/net/socket.h"

/* Whether this is a file that was deleted, or never had a name. A copy counts as the file that it replaces. */
static bool is_nameless(struct file *f)
{
	return S_ISREG(file_inode(f)->i_mode) && !ssi_is_copy(f) &&
	       (d_unlinked(f->f_path.dentry) || !file_inode(f)->i_nlink);
}

static bool has_shared_name(struct file *f)
{
	return ssi_shared_name(f, NULL, PATH_MAX);
}

/*
 * Whether the file is that of attached System V shared memory. The kernel names these files so, and user space cannot: memfd_create(2)
 * puts a word before each name. Each shmat(2) makes a file with functions of its own.
 */
bool ssi_is_attached(struct file *f)
{
	return file_inode(f)->i_sb->s_flags & SB_KERNMOUNT && shmem_mapping(f->f_mapping) &&
	       f->f_op != file_inode(f)->i_fop && strstarts(f->f_path.dentry->d_name.name, "SYSV");
}

/* How many open files lead to the inode of a file that processes may take along, also under another name. `shared`: has_shared_name(). */
static u32 files_of(struct file *f, bool shared)
{
	struct dentry *d = f->f_path.dentry;

	if (shared)
		return ssi_shared_files(f);
	return d_count(d) + icount_read(d_inode(d)) - 1 + d_inode(d)->i_nlink;
}

/*
 * How often such a file is in use: this one, also under another name, or opened once more, and by its name in /dev/shm. 0 for any
 * other file, because others may open it at any time.
 */
u32 ssi_uses(struct file *f)
{
	bool shared = has_shared_name(f);

	/* Other nodes have users of their own. */
	if (ssi_segment_behind(f))
		return 0;
	return shared || is_nameless(f) ? file_count(f) + files_of(f, shared) - 1 + shared : 0;
}

/* The kinds of files that have no inode of their own. The kernel gives them these names, and user space cannot. */
static u32 nameless_kind(struct file *f)
{
	static const struct {
		const char *name;
		u32 kind;
	} kinds[] = {
		{ "[eventfd]", SSI_OWN_EVENT },
		{ "[timerfd]", SSI_OWN_TIMER },
		{ "[signalfd]", SSI_OWN_SIGNALS },
		{ "[eventpoll]", SSI_OWN_EPOLL },
	};
	int i;

	for (i = 0; i < ARRAY_SIZE(kinds); i++)
		if (!strcmp(f->f_path.dentry->d_name.name, kinds[i].name))
			return kinds[i].kind;
	return 0;
}

/* The process of a pidfd, 0 if somebody has waited for it. */
static u32 process_of(struct file *f)
{
	struct pid *pid = file_inode(f)->i_private;

	return pid && pid_has_task(pid, PIDTYPE_PID) ? pid_nr(pid) : 0;
}

static int idle(void *unused)
{
	set_current_state(TASK_IDLE);
	while (!kthread_should_stop()) {
		schedule();
		set_current_state(TASK_IDLE);
	}
	__set_current_state(TASK_RUNNING);
	return 0;
}

/* A task that does nothing until it is stopped. Afterwards, a pidfd of it is one of a process that has ended. */
struct task_struct *ssi_idle_start(void)
{
	return kthread_run(idle, NULL, "ssi-idle");
}

void ssi_idle_stop(struct task_struct *t)
{
	kthread_stop(t);
}

/* Whether another node can open the file by its path as well. */
static bool is_reopenable(struct file *f)
{
	struct inode *inode = file_inode(f);
	bool writes = f->f_mode & FMODE_WRITE;
	umode_t needed = (f->f_mode & FMODE_READ ? 0400 : 0) | (writes ? 0200 : 0);

	/* An NFS client gives a deleted file that is still open another name, and deletes it when it is closed. */
	if (is_nameless(f) || ssi_file_proxy(f) || f->f_path.dentry->d_flags & DCACHE_NFSFS_RENAMED)
		return false;
	/* Opened with O_PATH: it only stands for the path. */
	if (f->f_mode & FMODE_PATH)
		return !d_unlinked(f->f_path.dentry);
	if (!S_ISREG(inode->i_mode))
		return false;
	return (inode->i_mode & needed) == needed && !vfs_inode_has_locks(inode) && !ssi_locks_of(f, NULL);
}

static void pipe_look(struct file *f, struct ssi_own *o)
{
	struct pipe_inode_info *pipe = f->private_data;
	struct dentry *d = f->f_path.dentry;
	struct inode *inode = file_inode(f);
	bool is_anonymous = inode->i_sb->s_magic == PIPEFS_MAGIC;
	bool is_deleted = (d_unlinked(d) && !inode->i_nlink) || d->d_flags & DCACHE_NFSFS_RENAMED;

	/* Packets would be lost: they are not among the contents. */
	if (f->f_flags & O_DIRECT)
		return;
	if (!is_anonymous && !is_deleted) {
		/* With only one end open, it waits for another process of this node. The target opens it in both ways. */
		if (!pipe->readers || !pipe->writers || d_unlinked(d) || (inode->i_mode & 0600) != 0600)
			return;
		o->has_name = 1;
		o->has_data = !pipe_is_empty(pipe);
		o->opens = pipe->r_counter + pipe->w_counter;
	}
	o->kind = SSI_OWN_FIFO;
	o->pair = hash_ptr(inode, 64);
	o->files = pipe->files;
	o->bytes = (u64)pipe->max_usage * PAGE_SIZE;
	if (is_anonymous && pipe->readers <= 1 && pipe->writers <= 1 && pipe->readers + pipe->writers == o->files) {
		o->kind = SSI_OWN_PIPE;
		o->end = !!(f->f_mode & FMODE_WRITE);
	}
}

/* The properties that decide whether a family can own a file. */
void ssi_own_look(struct file *f, struct ssi_own *o)
{
	struct inode *inode = file_inode(f);
	bool shared = has_shared_name(f);

	memset(o, 0, sizeof(*o));
	o->key = hash_ptr(f, 64);
	o->uses = file_count(f);
	o->owner = from_kuid_munged(&init_user_ns, inode->i_uid);
	if (S_ISFIFO(inode->i_mode) && f->private_data && f->private_data == inode->i_pipe) {
		pipe_look(f, o);
	} else if (ssi_is_cluster_memory(inode) && !(f->f_mode & FMODE_PATH)) {
		o->kind = SSI_OWN_CLUSTER_MEMORY;
		o->files = 1;
	} else if (ssi_segment_behind(f) && !ssi_is_cluster_memory(inode)) {
		o->kind = SSI_OWN_ATTACHMENT;
		o->files = 1;
		o->segment = inode->i_ino;
	} else if (ssi_is_attached(f)) {
		o->kind = SSI_OWN_SEGMENT;
		/* The segment itself has one. */
		o->files = files_of(f, false) - 1;
		o->bytes = i_size_read(inode);
		o->segment = inode->i_ino;
	} else if (S_ISREG(inode->i_mode) && (is_nameless(f) || shared) && (f->f_mode & FMODE_READ) &&
		   !is_file_hugepages(f)) {
		o->kind = SSI_OWN_MEMORY;
		o->files = files_of(f, shared);
		o->on_disk = !shmem_mapping(f->f_mapping);
		o->bytes = i_size_read(inode);
	} else if (ssi_pidfd_is_remote(f, &o->process)) {
		/* Of a process that was elsewhere when it was opened. */
		o->kind = SSI_OWN_PROCESS;
		o->files = 1;
	} else if (inode->i_sb->s_magic == ANON_INODE_FS_MAGIC) {
		o->kind = ssi_is_inotify(f) ? SSI_OWN_INOTIFY : nameless_kind(f);
		o->files = 1;
	} else if (inode->i_sb->s_magic == PID_FS_MAGIC) {
		o->kind = SSI_OWN_PROCESS;
		o->files = 1;
		o->process = process_of(f);
	} else if (S_ISSOCK(inode->i_mode)) {
		ssi_socket_look(f, o);
	} else if (S_ISCHR(inode->i_mode) && ssi_terminal_key_of(f)) {
		ssi_terminal_own(f, o);
	} else if (S_ISREG(inode->i_mode) && inode->i_sb->s_magic == PROC_SUPER_MAGIC) {
		o->kind = SSI_OWN_PROC;
		o->files = 1;
	} else if ((S_ISREG(inode->i_mode) || S_ISLNK(inode->i_mode)) && is_reopenable(f)) {
		o->kind = SSI_OWN_PATH;
		o->writers = f->f_mode & FMODE_PATH ? 0 : max(atomic_read(&inode->i_writecount), 0);
		o->files = 1;
	}
}

/*
 * Writes what /proc/PID/fdinfo says about a file of a certain kind to `to`. Returns the number of bytes or an errno, E2BIG
 * if there is more.
 */
int ssi_file_text(struct file *f, char *to, int max)
{
	struct seq_file m = { .buf = to, .size = max };

	if (!f->f_op->show_fdinfo)
		return -EOPNOTSUPP;
	f->f_op->show_fdinfo(&m, f);
	return seq_has_overflowed(&m) ? -E2BIG : m.count;
}

/* Reads a file that describes something line by line, such as many in /proc. Returns the number of bytes or an errno. */
int ssi_seq_read(struct file *f, char *to, int max, u64 at)
{
	struct kvec room = { .iov_base = to, .iov_len = max };
	struct iov_iter iter;
	struct kiocb call;

	init_sync_kiocb(&call, f);
	call.ki_pos = at;
	iov_iter_kvec(&iter, ITER_DEST, &room, 1, max);
	return seq_read_iter(&call, &iter);
}

/* How many entries in epoll files a file has. */
u32 ssi_file_watchers(struct file *f)
{
	struct hlist_node *one;
	u32 n = 0;

	spin_lock(&f->f_lock);
	if (f->f_ep)
		hlist_for_each(one, f->f_ep)
			n++;
	spin_unlock(&f->f_lock);
	return n;
}

bool ssi_file_is_regular(struct file *f)
{
	return S_ISREG(file_inode(f)->i_mode);
}

/* What identifies the inode of a file in the text of an epoll file. */
void ssi_file_inode(struct file *f, u64 *ino, u32 *dev)
{
	*ino = file_inode(f)->i_ino;
	*dev = file_inode(f)->i_sb->s_dev;
}

/*
 * Returns 0 for a named pipe that nobody on this node has open or waits to open, otherwise EBUSY; ESTALE for another kind of file.
 * It may be open with O_PATH.
 */
int ssi_fifo_unused(struct file *f)
{
	struct inode *inode = file_inode(f);

	if (!S_ISFIFO(inode->i_mode))
		return -ESTALE;
	return READ_ONCE(inode->i_pipe) ? -EBUSY : 0;
}

/* Copies what a pipe contains, and leaves it there. Returns the number of bytes or an errno. */
int ssi_pipe_peek(struct file *f, char *to, int max)
{
	struct pipe_inode_info *pipe = f->private_data;
	unsigned int at;
	int n = 0, r = 0;

	mutex_lock(&pipe->mutex);
	for (at = pipe->tail; !pipe_empty(pipe->head, at); at++) {
		struct pipe_buffer *b = pipe_buf(pipe, at);

		r = pipe_buf_confirm(pipe, b);
		if (!r && b->len > max - n)
			r = -E2BIG;
		if (r)
			break;
		memcpy_from_page(to + n, b->page, b->offset, b->len);
		n += b->len;
	}
	mutex_unlock(&pipe->mutex);
	return r ?: n;
}

/* A file in memory. It has a path only for those who look at it. */
struct file *ssi_file_in_memory(const char *path, u64 bytes)
{
	struct file *f = shmem_file_setup(path, bytes, mk_vma_flags(VMA_NORESERVE_BIT));

	if (!IS_ERR(f)) {
		f->f_mode |= FMODE_LSEEK | FMODE_PREAD | FMODE_PWRITE;
		f->f_flags |= O_LARGEFILE;
	}
	return f;
}

/* Takes the right to write to such a file away from those who have it open, if they had opened it for reading only. */
void ssi_file_only_read(struct file *f)
{
	if (!shmem_mapping(f->f_mapping) || !(f->f_mode & FMODE_WRITE))
		return;
	f->f_mode &= ~(FMODE_WRITE | FMODE_CAN_WRITE | FMODE_PWRITE);
	f->f_flags &= ~O_ACCMODE;
	/* The kernel counts those files that are open for reading only. */
	i_readcount_inc(file_inode(f));
}

/* The inode of a file, opened once more by the caller. */
struct file *ssi_file_again(struct file *f, u32 flags)
{
	return dentry_open(&f->f_path, flags, current_cred());
}

/*
 * The same for `user` on another node, where only the permissions in the mode of the file were checked. With the credentials with
 * which it was opened, he may get more access only if these are his own.
 */
struct file *ssi_file_reopen(struct file *f, u32 flags, u32 user)
{
	struct inode *inode = file_inode(f);
	int mode = flags & O_ACCMODE;
	int wanted = (mode != O_WRONLY ? MAY_READ : 0) | (mode != O_RDONLY ? MAY_WRITE : 0);
	int has = (f->f_mode & FMODE_READ ? MAY_READ : 0) | (f->f_mode & FMODE_WRITE ? MAY_WRITE : 0);
	int r;

	if (wanted & ~has) {
		if (!uid_eq(f->f_cred->fsuid, make_kuid(&init_user_ns, user)))
			return ERR_PTR(-EACCES);
		r = inode_permission(file_mnt_idmap(f), inode, MAY_OPEN | wanted);
		if (r)
			return ERR_PTR(r);
	}
	if (wanted & MAY_WRITE && (IS_IMMUTABLE(inode) || (IS_APPEND(inode) && !(flags & O_APPEND))))
		return ERR_PTR(-EPERM);
	return ssi_file_again(f, flags);
}

/* What fcntl(F_ADD_SEALS) has forbidden for a file in memory; 0 for another one. */
u32 ssi_file_seals(struct file *f)
{
	return shmem_mapping(f->f_mapping) ? SHMEM_I(file_inode(f))->seals : 0;
}

void ssi_file_seal(struct file *f, u32 seals)
{
	if (shmem_mapping(f->f_mapping))
		SHMEM_I(file_inode(f))->seals = seals & 0x3f;
}

/* Takes the file of a descriptor of the caller, which is free then. */
struct file *ssi_fd_remove(u32 fd, int *cloexec)
{
	struct files_struct *files = current->files;

	spin_lock(&files->file_lock);
	*cloexec = fd < files_fdtable(files)->max_fds && close_on_exec(fd, files);
	spin_unlock(&files->file_lock);
	return file_close_fd(fd);
}

bool ssi_file_is_on_nfs(struct file *f)
{
	return file_inode(f)->i_sb->s_magic == NFS_SUPER_MAGIC;
}
