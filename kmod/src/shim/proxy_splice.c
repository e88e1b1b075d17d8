// SPDX-License-Identifier: GPL-2.0-only
/*
 * sendfile(2) and copy_file_range(2) from a file that is open on another node.
 *
 * The kernel reads into a pipe of the caller, and drops what the other file does not take. For a file of this node it then sets the
 * position behind the last byte that was taken. The position of a proxy file is at home, and the read has moved it already. So the
 * buffers in that pipe move it back when they are dropped with data in them.
 */
#include <linux/fs.h>
#include <linux/pipe_fs_i.h>
#include <linux/sched.h>
#include <linux/splice.h>
#include "file.h"

static const struct pipe_buf_operations unread_ops;

/* Runs in the system call that has filled the buffer, which holds the file. One request is enough for all buffers. */
static void unread(struct pipe_inode_info *pipe, struct pipe_buffer *buf)
{
	struct file *f = (struct file *)buf->private;
	s64 left = buf->len;
	unsigned int i;

	for (i = 0; left && i < pipe->ring_size; i++) {
		struct pipe_buffer *other = &pipe->bufs[i];

		if (other != buf && other->ops == &unread_ops) {
			left += other->len;
			other->len = 0;
		}
	}
	if (left)
		ssi_rs_file_seek(f->private_data, f, -left, SEEK_CUR);
	generic_pipe_buf_release(pipe, buf);
}

static const struct pipe_buf_operations unread_ops = {
	.release = unread,
	.get = generic_pipe_buf_get,
};

ssize_t ssi_proxy_splice_read(struct file *f, loff_t *pos, struct pipe_inode_info *pipe, size_t len, unsigned int flags)
{
	unsigned int at = pipe->head;
	ssize_t r = copy_splice_read(f, pos, pipe, len, flags);

	if (r <= 0 || !ssi_is_own_position(*pos) || pipe != current->splice_pipe)
		return r;
	for (; at != pipe->head; at++) {
		pipe_buf(pipe, at)->ops = &unread_ops;
		pipe_buf(pipe, at)->private = (unsigned long)f;
	}
	return r;
}
