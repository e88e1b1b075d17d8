// SPDX-License-Identifier: GPL-2.0-only
/* The capacity and the content of a pipe of this node. */
#include <linux/fs.h>
#include <linux/highmem.h>
#include <linux/pipe_fs_i.h>
#include "file.h"
#include "property.h"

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
