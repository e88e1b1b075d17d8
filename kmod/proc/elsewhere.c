// SPDX-License-Identifier: GPL-2.0-only
/* The directories of processes that run on other nodes: /proc/PID, task/TID below it, and their files. */
#include <linux/cred.h>
#include <linux/module.h>
#include <linux/proc_fs.h>
#include <linux/seq_file.h>
#include <linux/uaccess.h>
#include "proc.h"

static const struct { const char *name; umode_t mode; } files[] = {
	[SSI_VIEW_STAT] = { "stat", S_IFREG | 0444 },
	[SSI_VIEW_STATUS] = { "status", S_IFREG | 0444 },
	[SSI_VIEW_STATM] = { "statm", S_IFREG | 0444 },
	[SSI_VIEW_CMDLINE] = { "cmdline", S_IFREG | 0444 },
	[SSI_VIEW_COMM] = { "comm", S_IFREG | 0444 },
	[SSI_VIEW_CGROUP] = { "cgroup", S_IFREG | 0444 },
	[SSI_VIEW_IO] = { "io", S_IFREG | 0400 },
	[SSI_VIEW_WCHAN] = { "wchan", S_IFREG | 0444 },
	[SSI_VIEW_OOM_SCORE_ADJ] = { "oom_score_adj", S_IFREG | 0444 },
	[SSI_VIEW_EXE] = { "exe", S_IFLNK | 0777 },
	[SSI_VIEW_CWD] = { "cwd", S_IFLNK | 0777 },
	[SSI_VIEW_LIMITS] = { "limits", S_IFREG | 0444 },
	/* These files exist, but can be read only on the node that runs the process. */
	[SSI_VIEW_FILES] = { "environ", S_IFREG | 0400 },
	{ "maps", S_IFREG | 0444 }, { "smaps", S_IFREG | 0444 }, { "smaps_rollup", S_IFREG | 0444 },
	{ "numa_maps", S_IFREG | 0444 }, { "pagemap", S_IFREG | 0400 }, { "clear_refs", S_IFREG | 0200 },
	{ "mem", S_IFREG | 0600 }, { "auxv", S_IFREG | 0400 }, { "root", S_IFLNK | 0777 },
	{ "fd", S_IFDIR | 0500 }, { "fdinfo", S_IFDIR | 0555 }, { "map_files", S_IFDIR | 0500 },
	{ "ns", S_IFDIR | 0511 }, { "net", S_IFDIR | 0555 }, { "attr", S_IFDIR | 0555 },
	{ "mounts", S_IFREG | 0444 }, { "mountinfo", S_IFREG | 0444 }, { "mountstats", S_IFREG | 0400 },
	{ "personality", S_IFREG | 0400 }, { "syscall", S_IFREG | 0400 }, { "stack", S_IFREG | 0400 },
	{ "sched", S_IFREG | 0644 }, { "schedstat", S_IFREG | 0444 }, { "autogroup", S_IFREG | 0644 },
	{ "cpu_resctrl_groups", S_IFREG | 0444 }, { "timers", S_IFREG | 0444 }, { "timerslack_ns", S_IFREG | 0666 },
	{ "timens_offsets", S_IFREG | 0644 }, { "oom_score", S_IFREG | 0444 }, { "oom_adj", S_IFREG | 0644 },
	{ "loginuid", S_IFREG | 0644 }, { "sessionid", S_IFREG | 0444 }, { "coredump_filter", S_IFREG | 0644 },
	{ "uid_map", S_IFREG | 0644 }, { "gid_map", S_IFREG | 0644 }, { "projid_map", S_IFREG | 0644 },
	{ "setgroups", S_IFREG | 0644 }, { "patch_state", S_IFREG | 0400 }, { "arch_status", S_IFREG | 0444 },
	{ "ksm_merging_pages", S_IFREG | 0400 }, { "ksm_stat", S_IFREG | 0400 }, { "cpuset", S_IFREG | 0444 },
	/* Only threads have this one. */
	{ "children", S_IFREG | 0444 },
};

/* Other kinds of inodes than the files above. */
enum { PROCESS = ARRAY_SIZE(files), THREAD, TASK };

/* All data of an inode, stored in place of a pointer: 22 bits for the PID, 22 for the thread ID, 8 for the kind. */
static void *key(u32 pid, u32 tid, u32 what)
{
	return (void *)((unsigned long)pid << 30 | (unsigned long)tid << 8 | what);
}

static u32 pid_of(const struct inode *inode)
{
	return (unsigned long)inode->i_private >> 30;
}

static u32 tid_of(const struct inode *inode)
{
	return ((unsigned long)inode->i_private >> 8) & 0x3fffff;
}

static u32 what_of(const struct inode *inode)
{
	return (unsigned long)inode->i_private & 0xff;
}

static int owner_of(const struct inode *inode, struct ssi_view_owner *o)
{
	int held, error = -ESRCH;
	const struct ssi_view *v = view_get(&held);

	if (v)
		error = v->owner(pid_of(inode), tid_of(inode), o);
	view_put(held);
	return error;
}

/*
 * Sets the owner by the rules of procfs: the effective user of the process, or root if its user may not trace it.
 * Directories that everybody may read belong to the user in any case.
 */
static void own(struct inode *inode, const struct ssi_view_owner *o)
{
	bool open = o->dumpable || inode->i_mode == (S_IFDIR | 0555);

	inode->i_uid = make_kuid(&init_user_ns, open && !o->kthread ? o->uid[1] : 0);
	inode->i_gid = make_kgid(&init_user_ns, open && !o->kthread ? o->gid[1] : 0);
}

/* ---- Files. ---- */

static int show(struct seq_file *m, void *unused)
{
	const struct inode *inode = m->private;
	int held, error = -ESRCH;
	const struct ssi_view *v = view_get(&held);
	struct ssi_view_owner o;

	if (v)
		error = v->show(m, pid_of(inode), tid_of(inode), what_of(inode));
	view_put(held);
	/*
	 * The reader may have lost the right to this since the file was opened, because the process may run another
	 * program.
	 */
	if (!error && what_of(inode) == SSI_VIEW_IO && (owner_of(inode, &o) || !may_look(&o, &init_user_ns))) {
		m->count = 0;
		error = -EACCES;
	}
	return error;
}

static int open_file(struct inode *inode, struct file *file)
{
	return single_open(file, show, inode);
}

/* Programs take a missing file for a process that has ended, but they understand this error. */
static int open_denied(struct inode *inode, struct file *file)
{
	return -EACCES;
}

static struct dentry *lookup_denied(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	return ERR_PTR(-EACCES);
}

static const struct file_operations denied_fops = { .owner = THIS_MODULE, .open = open_denied };
static const struct inode_operations denied_iops = { .lookup = lookup_denied, .getattr = simple_getattr };
static const struct file_operations file_fops = {
	.owner = THIS_MODULE, .open = open_file, .read = seq_read, .llseek = seq_lseek, .release = single_release,
};
static const struct inode_operations file_iops = { .getattr = simple_getattr };

static int read_link(struct dentry *dentry, char __user *buffer, int size)
{
	struct inode *inode = d_inode(dentry);
	struct ssi_view_owner o;
	struct seq_file m = { .size = PATH_MAX, .private = inode };
	int r = owner_of(inode, &o);

	if (r)
		return r;
	if (!may_look(&o, &init_user_ns) || what_of(inode) >= SSI_VIEW_FILES)
		return -EACCES;
	m.buf = kmalloc(m.size, GFP_KERNEL);
	if (!m.buf)
		return -ENOMEM;
	r = show(&m, NULL);
	if (!r && (!m.count || m.count >= m.size))
		r = -ENOENT;
	if (!r) {
		r = min_t(size_t, size, m.count);
		if (copy_to_user(buffer, m.buf, r))
			r = -EFAULT;
	}
	kfree(m.buf);
	return r;
}

/*
 * The path is one on the node that runs the process. Here it may lead to another file, so the link can be read, but not
 * followed. Otherwise `fuser -k` would end processes that do not use the file system here.
 */
static const char *follow_link(struct dentry *dentry, struct inode *inode, struct delayed_call *done)
{
	return ERR_PTR(dentry ? -EACCES : -ECHILD);
}

static const struct inode_operations link_iops = {
	.readlink = read_link, .get_link = follow_link, .getattr = simple_getattr,
};

/* ---- Entries. ---- */

/* Also called in path walks under RCU. */
static int revalidate(SSI_REVALIDATE(dentry, flags))
{
	struct inode *inode = d_inode_rcu(dentry);
	struct ssi_view_owner o;
	int place;

	if (!inode)
		return 0;
	place = place_of(pid_of(inode));
	if (place != SSI_VIEW_ELSEWHERE && !(place == SSI_VIEW_GUEST && what_of(inode) < SSI_VIEW_FILES))
		return 0;
	if (owner_of(inode, &o))
		return 0;
	own(inode, &o);
	return 1;
}

static int is_gone(const struct dentry *dentry)
{
	struct ssi_view_owner o;

	return !d_inode(dentry) || owner_of(d_inode(dentry), &o);
}

static const struct dentry_operations dops = { .d_revalidate = revalidate, .d_delete = is_gone };

static struct dentry *make(struct dentry *dentry, void *key, umode_t mode, const struct inode_operations *iops,
			   const struct file_operations *fops)
{
	struct inode *inode = new_inode(dentry->d_sb);
	struct ssi_view_owner o;
	int error;

	if (!inode)
		return ERR_PTR(-ENOMEM);
	inode->i_private = key;
	inode->i_ino = (unsigned long)key | 1ul << 52;
	inode->i_mode = mode;
	inode->i_op = iops;
	if (fops)
		inode->i_fop = fops;
	error = owner_of(inode, &o);
	if (error) {
		iput(inode);
		return ERR_PTR(-ENOENT);
	}
	own(inode, &o);
	simple_inode_init_ts(inode);
	if (S_ISDIR(mode))
		set_nlink(inode, what_of(inode) == PROCESS ? 3 : 2);
	/* The kernel's function that sets these operations is not exported. Nobody else sees the entry yet. */
	spin_lock(&dentry->d_lock);
	dentry->d_op = &dops;
	dentry->d_flags |= DCACHE_OP_REVALIDATE | DCACHE_OP_DELETE;
	spin_unlock(&dentry->d_lock);
	return d_splice_alias(inode, dentry);
}

static struct dentry *make_file(struct dentry *dentry, u32 pid, u32 tid, u32 file)
{
	const struct file_operations *fops = file >= SSI_VIEW_FILES ? &denied_fops : &file_fops;
	const struct inode_operations *iops = &file_iops;
	umode_t mode = files[file].mode;

	if (S_ISLNK(mode)) {
		iops = &link_iops;
		fops = NULL;
	} else if (S_ISDIR(mode)) {
		iops = &denied_iops;
	}
	return make(dentry, key(pid, tid, file), mode, iops, fops);
}

struct dentry *elsewhere_file(struct dentry *dentry, u32 pid, u32 file)
{
	return make_file(dentry, pid, pid, file);
}

static int show_machine(struct seq_file *m, void *unused)
{
	int held, error = -ENODEV;
	const struct ssi_view *v = view_get(&held);

	if (v)
		error = v->show_machine(m, (unsigned long)m->private);
	view_put(held);
	return error;
}

static int open_machine(struct inode *inode, struct file *file)
{
	return single_open(file, show_machine, inode->i_private);
}

static const struct file_operations machine_fops = {
	.owner = THIS_MODULE, .open = open_machine, .read = seq_read, .llseek = seq_lseek, .release = single_release,
};

struct dentry *machine_file(struct dentry *dentry, u32 file)
{
	struct inode *inode = new_inode(dentry->d_sb);

	if (!inode)
		return ERR_PTR(-ENOMEM);
	inode->i_private = (void *)(unsigned long)file;
	inode->i_ino = 1ul << 51 | file;
	inode->i_mode = S_IFREG | 0444;
	inode->i_op = &file_iops;
	inode->i_fop = &machine_fops;
	simple_inode_init_ts(inode);
	return d_splice_alias(inode, dentry);
}

/* ---- Directories. ---- */

static const struct inode_operations process_iops, task_iops;
static const struct file_operations process_fops, task_fops;

struct dentry *elsewhere_directory(struct dentry *dentry, u32 pid)
{
	return make(dentry, key(pid, pid, PROCESS), S_IFDIR | 0555, &process_iops, &process_fops);
}

static bool is_name(const struct qstr *q, const char *name)
{
	return strlen(name) == q->len && !memcmp(name, q->name, q->len);
}

/* The number of files in the directory of a process or a thread. */
static u32 files_in(const struct inode *dir)
{
	return ARRAY_SIZE(files) - (what_of(dir) == PROCESS);
}

static struct dentry *process_lookup(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	u32 i;

	for (i = 0; i < files_in(dir); i++)
		if (is_name(&dentry->d_name, files[i].name))
			return make_file(dentry, pid_of(dir), tid_of(dir), i);
	if (what_of(dir) == PROCESS && is_name(&dentry->d_name, "task"))
		return make(dentry, key(pid_of(dir), pid_of(dir), TASK), S_IFDIR | 0555, &task_iops, &task_fops);
	return ERR_PTR(-ENOENT);
}

/* Like procfs: with hidepid, other users may not enter the directory. */
static int process_permission(struct mnt_idmap *idmap, struct inode *inode, int mask)
{
	struct ssi_view_owner o;

	if (owner_of(inode, &o))
		return -ESRCH;
	if (o.hidepid != HIDEPID_OFF || proc_sb_info(inode->i_sb)->hide_pid != HIDEPID_OFF) {
		if (mask & MAY_NOT_BLOCK)
			return -ECHILD;
		if (!may_see(inode->i_sb, &o, HIDEPID_NO_ACCESS))
			return may_see(inode->i_sb, &o, HIDEPID_INVISIBLE) ? -EPERM : -ENOENT;
	}
	return generic_permission(idmap, inode, mask);
}

/* With the strictest hidepid, other users cannot even see the directory. */
static int process_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat, u32 mask, unsigned int flags)
{
	struct inode *inode = d_inode(path->dentry);
	struct ssi_view_owner o;

	if (owner_of(inode, &o) || !may_see(inode->i_sb, &o, HIDEPID_INVISIBLE))
		return -ENOENT;
	return simple_getattr(idmap, path, stat, mask, flags);
}

static int process_iterate(struct file *file, struct dir_context *ctx)
{
	struct inode *dir = file_inode(file);
	u32 i, count = files_in(dir);

	if (!dir_emit_dots(file, ctx))
		return 0;
	for (; (i = ctx->pos - 2) < count; ctx->pos++)
		if (!dir_emit(ctx, files[i].name, strlen(files[i].name), 1ul << 52 | i, files[i].mode >> 12))
			return 0;
	if (i == count && what_of(dir) == PROCESS && dir_emit(ctx, "task", 4, 1ul << 52 | TASK, DT_DIR))
		ctx->pos++;
	return 0;
}

static u32 thread_after(u32 pid, u32 from)
{
	int held;
	const struct ssi_view *v = view_get(&held);
	u32 tid = v ? v->next_thread(pid, from) : 0;

	view_put(held);
	return tid;
}

static struct dentry *task_lookup(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	u32 tid = number_of(&dentry->d_name);

	if (!tid || thread_after(pid_of(dir), tid) != tid)
		return ERR_PTR(-ENOENT);
	return make(dentry, key(pid_of(dir), tid, THREAD), S_IFDIR | 0555, &process_iops, &process_fops);
}

static int task_iterate(struct file *file, struct dir_context *ctx)
{
	u32 pid = pid_of(file_inode(file)), tid;

	if (!dir_emit_dots(file, ctx))
		return 0;
	if (ctx->pos == 2)
		refresh(SSI_VIEW_THREADS);
	while ((tid = thread_after(pid, ctx->pos - 2))) {
		char name[12];

		ctx->pos = tid + 2;
		if (!dir_emit(ctx, name, snprintf(name, sizeof(name), "%u", tid), 1ul << 52 | tid, DT_DIR))
			return 0;
		ctx->pos++;
	}
	return 0;
}

static const struct inode_operations process_iops = {
	.lookup = process_lookup, .permission = process_permission, .getattr = process_getattr,
};
static const struct file_operations process_fops = {
	.owner = THIS_MODULE, .read = generic_read_dir, .iterate_shared = process_iterate, .llseek = generic_file_llseek,
};
static const struct inode_operations task_iops = {
	.lookup = task_lookup, .permission = process_permission, .getattr = process_getattr,
};
static const struct file_operations task_fops = {
	.owner = THIS_MODULE, .read = generic_read_dir, .iterate_shared = task_iterate, .llseek = generic_file_llseek,
};

u32 ssi_proc_pid_of(const struct file *file)
{
	/* A file that is being closed, or used again for another one, has no inode. */
	const struct inode *inode = READ_ONCE(file->f_inode);

	return inode && READ_ONCE(file->f_op) == &process_fops && what_of(inode) == PROCESS ? pid_of(inode) : 0;
}
EXPORT_SYMBOL_GPL(ssi_proc_pid_of);
