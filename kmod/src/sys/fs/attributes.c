// SPDX-License-Identifier: GPL-2.0-only
/* The attributes of files that a target creates anew. */
#include <linux/fs.h> /* fileattr.h needs it first */
#include <linux/fileattr.h>
#include <linux/mount.h>
#include <linux/pipe_fs_i.h>
#include <linux/shmem_fs.h>
#include <linux/statfs.h>
#include <linux/uaccess.h>
#include <net/af_unix.h>
#include "attributes.h"
#include "file.h"
#include "sys/compat.h"

/* Images have these numbers. */
static_assert(PIPE_BUF_FLAG_PACKET == 0x08 && PIPE_BUF_FLAG_CAN_MERGE == 0x10);
#define BUFFER_FLAGS (PIPE_BUF_FLAG_PACKET | PIPE_BUF_FLAG_CAN_MERGE)

static struct timespec64 time_of(const struct ssi_attr *a, int i)
{
	return (struct timespec64){ a->sec[i], a->nsec[i] % NSEC_PER_SEC };
}

/* For an inode that exists only in memory. */
void ssi_inode_set_times(struct file *f, const struct ssi_attr *a)
{
	struct inode *inode = file_inode(f);

	inode_set_atime_to_ts(inode, time_of(a, 0));
	inode_set_mtime_to_ts(inode, time_of(a, 1));
	inode_set_ctime_to_ts(inode, time_of(a, 2));
	if (a->mask & STATX_BTIME && shmem_mapping(&inode->i_data))
		SHMEM_I(inode)->i_crtime = time_of(a, 3);
}

int ssi_inode_set_flags(struct file *f, u32 flags)
{
	struct file_kattr a = {};

	fileattr_fill_flags(&a, flags);
	return vfs_fileattr_set(file_mnt_idmap(f), f->f_path.dentry, &a);
}

/* Levels other than SOL_SOCKET answer only into the caller's memory: `scratch` has 8 bytes, for an int and its length. */
int ssi_own_option(struct file *f, int level, int name, u64 *value, int bytes, u64 scratch)
{
	int __user *at = u64_to_user_ptr(scratch);
	struct socket *s = sock_from_file(f);

	if (!s)
		return -ENOTSOCK;
	if (level != SOL_SOCKET)
		return put_user(sizeof(int), at + 1) ?:
		       do_sock_getsockopt(s, true, level, name, USER_SOCKPTR(at), USER_SOCKPTR(at + 1)) ?:
		       get_user(*(int *)value, at);
	if (s->ops->family != PF_UNIX || !ssi_unix_option(s->sk, name, value))
		return do_sock_getsockopt(s, true, level, name, KERNEL_SOCKPTR(value), KERNEL_SOCKPTR(&bytes));
	return 0;
}

int ssi_own_set_option(struct file *f, int level, int name, u64 value, int bytes)
{
	struct socket *s = sock_from_file(f);

	return s ? do_sock_setsockopt(s, false, level, name, KERNEL_SOCKPTR(&value), bytes) : -ENOTSOCK;
}

/* Raises what the oldest message in a unix socket takes of its sender's buffer, and returns it. 0 if there is none. */
u32 ssi_socket_charge(struct file *f, u32 minimum)
{
	struct socket *s = sock_from_file(f);
	struct sk_buff *skb;

	if (!s || s->ops->family != PF_UNIX)
		return 0;
	guard(spinlock)(&s->sk->sk_receive_queue.lock);
	skb = skb_peek(&s->sk->sk_receive_queue);
	if (!skb || !skb->sk)
		return 0;
	if (minimum > skb->truesize) {
		refcount_add(minimum - skb->truesize, &skb->sk->sk_wmem_alloc);
		skb->truesize = minimum;
	}
	return skb->truesize;
}

/* Describes a buffer of a pipe, counted from the oldest. */
bool ssi_pipe_buffer(struct file *f, u32 index, u32 *offset, u32 *bytes, u32 *flags)
{
	struct pipe_inode_info *pipe = f->private_data;
	const struct pipe_buffer *b;

	guard(mutex)(&pipe->mutex);
	if (index >= pipe_buf_usage(pipe))
		return false;
	b = pipe_buf(pipe, pipe->tail + index);
	*offset = b->offset;
	*bytes = b->len;
	*flags = b->flags & BUFFER_FLAGS;
	return true;
}

/* Leaves only a part of the whole page that was last written to a pipe. */
int ssi_pipe_trim(struct file *f, u32 offset, u32 bytes, u32 flags)
{
	struct pipe_inode_info *pipe = f->private_data;
	struct pipe_buffer *b;

	guard(mutex)(&pipe->mutex);
	b = pipe_buf(pipe, pipe->head - 1);
	/* Others can open a named pipe. A page that they have spliced into it must never become writable. */
	if (pipe_is_empty(pipe) || b->flags != PIPE_BUF_FLAG_CAN_MERGE || b->offset || (u64)offset + bytes > b->len)
		return -EBUSY;
	b->offset = offset;
	b->len = bytes;
	b->flags = flags & BUFFER_FLAGS;
	return 0;
}

/* Like ssi_file_in_memory(), on the file system of `directory`. NULL unless that is a tmpfs with room for it. */
struct file *ssi_file_in_tmpfs(struct file *directory, const char *path, u64 bytes)
{
	struct vfsmount *mnt = directory->f_path.mnt;
	struct kstatfs s;
	struct file *f;

	if (strcmp(mnt->mnt_sb->s_type->name, "tmpfs") || __mnt_is_readonly(mnt) || mnt->mnt_flags & MNT_NOEXEC ||
	    mnt->mnt_sb->__s_d_op || vfs_statfs(&directory->f_path, &s) || (s.f_blocks && s.f_bavail <= bytes >> PAGE_SHIFT))
		return NULL;
	f = shmem_file_setup_with_mnt(mnt, path, bytes, mk_vma_flags(VMA_NORESERVE_BIT));
	if (IS_ERR(f))
		return NULL;
	f->f_mode |= FMODE_LSEEK | FMODE_PREAD | FMODE_PWRITE | FMODE_ATOMIC_POS | FMODE_CAN_ODIRECT;
	f->f_flags |= O_LARGEFILE;
	return f;
}
