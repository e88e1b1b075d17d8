// SPDX-License-Identifier: GPL-2.0-only
/* What is left to read of a directory. A position in one says nothing about a directory of another node. */
#include <linux/cred.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/jhash.h>
#include <linux/magic.h>
#include <linux/ptrace.h>
#include <linux/sched/task_stack.h>
#include <asm/unistd.h>
#include "file.h"

/* Number of entries that are compared. */
#define COMPARED 1024

struct reading {
	struct dir_context context;
	u32 hash, entries, most;
};

/*
 * A task that is in no system call has -1 in place of its number. The kernel takes that for a call of an x32 program, to which ext4
 * gives positions of 32 bits. So the caller has another number meanwhile. Returns the one before.
 */
static unsigned long set_call(unsigned long number)
{
	if (!(current->flags & PF_KTHREAD))
		swap(current_pt_regs()->orig_ax, number);
	return number;
}

/* Returns 0 or an errno. */
int ssi_directory_seek(struct file *f, s64 pos)
{
	unsigned long call = set_call(__NR_lseek);
	loff_t r = vfs_llseek(f, pos, SEEK_SET);

	set_call(call);
	return min(r, 0LL);
}

static bool note(struct dir_context *context, const char *name, int len, loff_t pos, u64 ino, unsigned int type)
{
	struct reading *r = container_of(context, struct reading, context);

	if (r->entries >= r->most)
		return false;
	r->hash = jhash(name, len, r->hash);
	r->entries++;
	return true;
}

/* Reads up to `most` entries. Returns their number in the upper half and a hash of their names in the lower, or an errno. */
static s64 read_on(struct file *f, u32 most)
{
	struct reading r = { .context = { .actor = note, .count = INT_MAX }, .most = most };
	unsigned long call = set_call(__NR_getdents64);
	u32 before;
	int error;

	do {
		before = r.entries;
		error = iterate_dir(f, &r.context);
	} while (!error && r.entries != before && r.entries < most);
	set_call(call);
	return error ?: (s64)r.entries << 32 | r.hash;
}

/*
 * Describes the entries that come next, and leaves the position as it is. Returns 0 if there are none, or an errno. In /proc,
 * positions are the numbers of processes and descriptors, which hold on all nodes: EOPNOTSUPP.
 */
s64 ssi_directory_rest(struct file *f)
{
	struct file *twin;
	s64 r;

	if (file_inode(f)->i_sb->s_magic == PROC_SUPER_MAGIC)
		return -EOPNOTSUPP;
	twin = dentry_open(&f->f_path, O_RDONLY | O_DIRECTORY | O_LARGEFILE, current_cred());
	if (IS_ERR(twin))
		return PTR_ERR(twin);
	r = ssi_directory_seek(twin, f->f_pos) ?: read_on(twin, COMPARED);
	fput(twin);
	return r;
}

/* Reads a directory to its end. Returns 0 or an errno. */
int ssi_directory_finish(struct file *f)
{
	return min(read_on(f, INT_MAX), 0LL);
}
