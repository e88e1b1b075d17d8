// SPDX-License-Identifier: GPL-2.0-only
/* The capacity and the content of a pipe of this node. */
#include <linux/fs.h>
#include <linux/highmem.h>
#include <linux/pipe_fs_i.h>
#include "file.h"
#include "sys/compat.h"

static struct pipe_inode_info *pipe_of(struct file *f)
{
	struct inode *inode = file_inode(f);

	return S_ISFIFO(inode->i_mode) && f->private_data == inode->i_pipe ? inode->i_pipe : NULL;
}

/* Returns the capacity, or an errno. */
long ssi_pipe_size(struct file *f)
{
	return pipe_of(f) ? READ_ONCE(pipe_of(f)->max_usage) * PAGE_SIZE : -EBADF;
}

bool ssi_pipe_awaits_writer(struct file *f)
{
	struct pipe_inode_info *pipe = pipe_of(f);

	return pipe && !READ_ONCE(pipe->writers) && f->f_pipe == READ_ONCE(pipe->w_counter);
}

void ssi_pipe_forget_writers(struct file *f)
{
	if (pipe_of(f))
		f->f_pipe = READ_ONCE(pipe_of(f)->w_counter);
}

/* Like a read that does not wait, and leaves the rest of a packet. The bytes stay unless it `takes` them. */
ssize_t ssi_pipe_content(struct file *f, char *to, size_t room, bool takes)
{
	struct pipe_inode_info *pipe = pipe_of(f);
	ssize_t done = 0;

	if (!pipe || !(f->f_mode & FMODE_READ) || pipe_has_watch_queue(pipe))
		return -EBADF;
	guard(mutex)(&pipe->mutex);
	for (unsigned int at = pipe->tail; !pipe_empty(pipe->head, at) && done < room; at++) {
		struct pipe_buffer *b = pipe_buf(pipe, at);
		const size_t n = min_t(size_t, b->len, room - done);
		const int r = pipe_buf_confirm(pipe, b);

		if (r && !done)
			return r;
		if (r)
			break;
		memcpy(to + done, page_address(b->page) + b->offset, n);
		done += n;
		if (!takes)
			continue;
		b->offset += n;
		b->len -= n;
		if (!b->len) {
			pipe_buf_release(pipe, b);
			pipe->tail++;
			wake_up_interruptible(&pipe->wr_wait);
			kill_fasync(&pipe->fasync_writers, SIGIO, POLL_OUT);
		}
	}
	return done ?: pipe->writers ? -EAGAIN : 0;
}

ssize_t ssi_pipe_room(struct file *f)
{
	struct pipe_inode_info *pipe = pipe_of(f);

	if (!pipe)
		return -EBADF;
	guard(mutex)(&pipe->mutex);
	if (!pipe->readers)
		return -EPIPE;
	return pipe_is_full(pipe) ? -EAGAIN : (pipe->max_usage - pipe_buf_usage(pipe)) * PAGE_SIZE;
}

/* Number of bytes in a pipe. */
int ssi_pipe_bytes(struct file *f)
{
	struct pipe_inode_info *pipe = f->private_data;
	unsigned int at;
	int n = 0;

	if (!S_ISFIFO(file_inode(f)->i_mode) || !pipe)
		return -ENOTTY;
	mutex_lock(&pipe->mutex);
	for (at = pipe->tail; !pipe_empty(pipe->head, at); at++)
		n += pipe_buf(pipe, at)->len;
	mutex_unlock(&pipe->mutex);
	return n;
}
