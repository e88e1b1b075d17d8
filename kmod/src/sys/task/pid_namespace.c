// SPDX-License-Identifier: GPL-2.0-only
/* The PID namespace for the children of the caller. */
#include <linux/file.h>
#include <linux/fs_context.h>
#include <linux/magic.h>
#include <linux/nsproxy.h>
#include <linux/pid_namespace.h>
#include <linux/proc_fs.h>
#include <linux/user_namespace.h>
#include "../../../private/copies.h"
#include "pid_namespace.h"

static struct ns_common *for_children(struct ns_common *unused)
{
	return &get_pid_ns(current->nsproxy->pid_ns_for_children)->ns;
}

int ssi_pid_namespace_open(void)
{
	return open_related_ns(NULL, for_children);
}

static int show_in(struct fs_context *fc, struct pid_namespace *ns)
{
	struct proc_fs_context *options;

	guard(mutex)(&fc->uapi_mutex);
	if (fc->phase != FS_CONTEXT_CREATE_PARAMS || strcmp(fc->fs_type->name, "proc"))
		return -EINVAL;
	options = fc->fs_private;
	put_pid_ns(options->pid_ns);
	options->pid_ns = get_pid_ns(ns);
	/* The kernel creates the file system only for an administrator of this user namespace. */
	put_user_ns(fc->user_ns);
	fc->user_ns = get_user_ns(ns->user_ns);
	return 0;
}

int ssi_pid_namespace_show_in(u32 fd)
{
	struct file *file __free(fput) = fget(fd);

	/* The operations of a context are not exported. No user can choose the name of an anonymous inode. */
	if (!file || file_inode(file)->i_sb->s_magic != ANON_INODE_FS_MAGIC ||
	    strcmp(file->f_path.dentry->d_name.name, "[fscontext]"))
		return -EBADF;
	return show_in(file->private_data, current->nsproxy->pid_ns_for_children);
}
