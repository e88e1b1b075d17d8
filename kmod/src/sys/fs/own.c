// SPDX-License-Identifier: GPL-2.0-only
/* Pipes and files in memory that only one family uses. */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/highmem.h>
#include <linux/kthread.h>
#include <linux/pipe_fs_i.h>
#include "copy.h"
#include "file.h"
#include "sys/mm/segment.h"
#include "sys/compat.h"

/* Whether this is a file that was deleted, or never had a name. A copy counts as the file that it replaces. */
bool ssi_is_nameless(struct file *f)
{
	return S_ISREG(file_inode(f)->i_mode) && !ssi_is_copy(f) &&
	       (d_unlinked(f->f_path.dentry) || !file_inode(f)->i_nlink);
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

/* How many open files lead to the inode of a file that processes may take along, also under another name. `shared`: in /dev/shm. */
u32 ssi_files_of(struct file *f, bool shared)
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
	bool shared = ssi_shared_name(f, NULL, PATH_MAX);

	/* Other nodes have users of their own. */
	if (ssi_segment_behind(f))
		return 0;
	return shared || ssi_is_nameless(f) ? file_count(f) + ssi_files_of(f, shared) - 1 + shared : 0;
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

/* Identifies an object without telling its address. */
u64 ssi_own_key(const void *object)
{
	return hash_ptr(object, 64);
}

/* The pipe of a FIFO, if anybody has it open or waits for that. */
struct pipe_inode_info *ssi_fifo_pipe(struct file *f)
{
	return READ_ONCE(file_inode(f)->i_pipe);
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
