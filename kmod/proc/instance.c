// SPDX-License-Identifier: GPL-2.0-only
/*
 * ssi_proc.ko: `mount -t ssi_proc proc /proc` makes an instance of procfs that also has the processes of other nodes.
 *
 * It is procfs in every respect, including its name, its labels and what user namespaces may do with it. Only its root
 * directory asks this module first. Each mount holds a reference to this module, and none to ssi.ko.
 */
#include <linux/fs_context.h>
#include <linux/module.h>
#include <linux/namei.h>
#include <linux/pid.h>
#include <linux/pid_namespace.h>
#include <linux/proc_fs.h>
#include <linux/seq_file.h>
#include <linux/threads.h>
#include "proc.h"

/* The directory position of the first process in the root of procfs (TGID_OFFSET in fs/proc/base.c). */
#define FIRST_PROCESS (256 + 2)

/* ---- The root directory. ---- */

/* The operations of procfs, and copies of them with functions of this module, which the first mount makes. */
static const struct inode_operations *proc_root_iops, *proc_process_iops;
static const struct file_operations *proc_root_fops;
static const struct super_operations *proc_sops;
static const struct dentry_operations *proc_process_dops;
static struct inode_operations root_iops, process_iops;
static struct file_operations root_fops;
static struct super_operations sops;
static struct dentry_operations process_dops;
static DEFINE_MUTEX(copying);
static int (*proc_open_status)(struct inode *inode, struct file *file);
static int (*proc_show_status)(struct seq_file *m, void *at);

static int show_status(struct seq_file *m, void *at)
{
	u32 pid = number_of(&m->file->f_path.dentry->d_parent->d_name);
	int held, error = READ_ONCE(proc_show_status)(m, at);
	const struct ssi_view *v;

	if (error || seq_has_overflowed(m))
		return error;
	v = view_get(&held);
	if (v)
		error = v->show(m, pid, pid, SSI_VIEW_RELATE);
	view_put(held);
	/* An older ssi.ko does not know that. */
	return error == -ENOMEM ? error : 0;
}

static int open_status(struct inode *inode, struct file *file)
{
	int error = READ_ONCE(proc_open_status)(inode, file);
	struct seq_operations *own;

	if (error)
		return error;
	/* single_open() has allocated them for this file. */
	own = (struct seq_operations *)((struct seq_file *)file->private_data)->op;
	WRITE_ONCE(proc_show_status, own->show);
	own->show = show_status;
	return 0;
}

/* The status of a guest is that of procfs, with a few other lines. */
static const struct file_operations status_fops = {
	.owner = THIS_MODULE, .open = open_status, .read = seq_read, .llseek = seq_lseek, .release = single_release,
};

static struct dentry *look_up_status(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	struct dentry *found = proc_process_iops->lookup(dir, dentry, flags);
	struct inode *inode = found ? NULL : d_inode(dentry);

	if (inode && inode->i_fop->release == single_release && inode->i_fop != &status_fops) {
		WRITE_ONCE(proc_open_status, inode->i_fop->open);
		smp_store_release(&inode->i_fop, &status_fops);
	}
	return found;
}

/*
 * Looks up a file of a process that this kernel has. Some files of a guest show its relations, which are those at its
 * home.
 */
static struct dentry *here_lookup(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	const struct qstr *q = &dentry->d_name;
	u32 pid, file = SSI_VIEW_FILES;

	if (q->len == 4 && !memcmp(q->name, "stat", 4))
		file = SSI_VIEW_STAT;
	else if (q->len == 6 && !memcmp(q->name, "status", 6))
		file = SSI_VIEW_STATUS;
	pid = file == SSI_VIEW_FILES ? 0 : number_of(&dentry->d_parent->d_name);
	if (pid && place_of(pid) == SSI_VIEW_GUEST)
		return file == SSI_VIEW_STATUS ? look_up_status(dir, dentry, flags) : elsewhere_file(dentry, pid, file);
	return proc_process_iops->lookup(dir, dentry, flags);
}

/* When somebody lists the directory of a guest, procfs makes entries without calling here_lookup(). This drops them. */
static void forget_relations(struct dentry *process)
{
	struct qstr names[] = { QSTR_INIT("stat", 4), QSTR_INIT("status", 6) };
	int i;

	for (i = 0; i < ARRAY_SIZE(names); i++) {
		struct dentry *d = try_lookup_noperm(&names[i], process);

		if (IS_ERR_OR_NULL(d))
			continue;
		if (d->d_op == proc_process_dops && !(d_inode(d) && d_inode(d)->i_fop == &status_fops))
			d_drop(d);
		dput(d);
	}
}

/* The entry of a process that this kernel has is valid as long as the process is shown from here. */
static int here_revalidate(SSI_REVALIDATE(dentry, flags))
{
	int place = place_of(number_of(&dentry->d_name));

	if (place != SSI_VIEW_HERE && place != SSI_VIEW_GUEST)
		return 0;
	if (place == SSI_VIEW_GUEST) {
		if (flags & LOOKUP_RCU)
			return -ECHILD;
		forget_relations(dentry);
	}
	return proc_process_dops->d_revalidate(SSI_REVALIDATE_ARGUMENTS(dentry, flags));
}

/* Gives the functions above to the entry of a process that procfs has just made. */
static void take_over(struct dentry *dentry)
{
	struct inode *inode = d_inode(dentry);

	if (!inode || !S_ISDIR(inode->i_mode) || inode->i_op == &process_iops)
		return;
	mutex_lock(&copying);
	if (!proc_process_iops) {
		process_iops = *inode->i_op;
		process_iops.lookup = here_lookup;
		process_dops = *dentry->d_op;
		process_dops.d_revalidate = here_revalidate;
		proc_process_dops = dentry->d_op;
		proc_process_iops = inode->i_op;
	}
	mutex_unlock(&copying);
	WRITE_ONCE(inode->i_op, &process_iops);
	WRITE_ONCE(dentry->d_op, &process_dops);
}

static struct dentry *root_lookup(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	u32 pid = number_of(&dentry->d_name);
	int place = pid ? place_of(pid) : SSI_VIEW_HERE;
	struct dentry *found;
	u32 i;

	/* The process may have been created, or have arrived, after its node sent its records. */
	if (place == SSI_VIEW_NOWHERE || place == SSI_VIEW_DEPUTY) {
		refresh(0);
		place = place_of(pid);
	}
	if (place == SSI_VIEW_NOWHERE)
		return ERR_PTR(-ENOENT);
	if (place == SSI_VIEW_ELSEWHERE)
		return elsewhere_directory(dentry, pid);
	if ((unsigned long)dir->i_private & SSI_VIEW_MACHINE)
		for (i = 0; i < SSI_VIEW_MACHINE_FILES; i++)
			if (!strcmp(dentry->d_name.name, ssi_view_machine_names[i]))
				return machine_file(dentry, i);
	found = proc_root_iops->lookup(dir, dentry, flags);
	if (pid && !IS_ERR(found))
		take_over(found ?: dentry);
	return found;
}

/* Has procfs list everything except processes, for which it would make entries without calling root_lookup(). */
struct others {
	struct dir_context ctx;
	struct dir_context *caller;
	bool ended;
};

static bool list_others(struct dir_context *ctx, const char *name, int len, loff_t pos, u64 ino, unsigned int type)
{
	struct others *o = container_of(ctx, struct others, ctx);

	o->caller->pos = pos;
	if (!o->caller->actor(o->caller, name, len, pos, ino, type))
		return false;
	/*
	 * The last entry before the processes. If procfs were stopped later, it would have made an entry for the first
	 * of them.
	 */
	o->ended = pos == FIRST_PROCESS - 1;
	return !o->ended;
}

/* The first process of this node with at least this PID that the caller may see, or U32_MAX. */
static u32 next_here(struct super_block *sb, u32 from)
{
	struct pid *pid;
	struct task_struct *t;
	u32 nr = U32_MAX;

	rcu_read_lock();
	while ((pid = find_ge_pid(from, &init_pid_ns))) {
		from = pid_nr(pid) + 1;
		t = pid_task(pid, PIDTYPE_TGID);
		if (t && may_see_here(sb, t) && place_of(from - 1) != SSI_VIEW_ELSEWHERE && place_of(from - 1) != SSI_VIEW_NOWHERE) {
			nr = from - 1;
			break;
		}
	}
	rcu_read_unlock();
	return nr;
}

/* The same for processes on other nodes. */
static u32 next_there(struct super_block *sb, u32 from)
{
	bool kthreads = (unsigned long)d_inode(sb->s_root)->i_private & SSI_VIEW_KTHREADS;
	struct ssi_view_owner o;
	const struct ssi_view *v;
	int held;
	u32 pid;

	v = view_get(&held);
	for (pid = next_elsewhere(from); pid != U32_MAX; pid = next_elsewhere(pid + 1))
		if (v && !v->owner(pid, pid, &o) && (kthreads || !o.kthread) && may_see(sb, &o, HIDEPID_INVISIBLE))
			break;
	view_put(held);
	return pid;
}

static int root_iterate(struct file *file, struct dir_context *ctx)
{
	struct super_block *sb = file_inode(file)->i_sb;
	u32 pid, here, there;

	if (ctx->pos < FIRST_PROCESS) {
		struct others o = { .ctx = *ctx, .caller = ctx };
		int error;

		o.ctx.actor = list_others;
		error = proc_root_fops->iterate_shared(file, &o.ctx);
		if (error || (!o.ended && o.ctx.pos < FIRST_PROCESS)) {
			ctx->pos = o.ctx.pos;
			return error;
		}
		ctx->pos = FIRST_PROCESS;
		refresh((unsigned long)d_inode(sb->s_root)->i_private);
	}
	here = there = 0;
	for (pid = ctx->pos - FIRST_PROCESS; pid < PID_MAX_LIMIT; pid++) {
		char name[12];

		if (here != U32_MAX && here <= pid)
			here = next_here(sb, pid);
		if (there != U32_MAX && there <= pid)
			there = next_there(sb, pid);
		pid = min(here, there);
		if (pid == U32_MAX)
			break;
		cond_resched();
		ctx->pos = pid + FIRST_PROCESS;
		if (!dir_emit(ctx, name, snprintf(name, sizeof(name), "%u", pid), 1ul << 52 | pid, DT_DIR))
			return 0;
	}
	ctx->pos = PID_MAX_LIMIT + FIRST_PROCESS;
	return 0;
}

/* ---- Mounts. ---- */

static struct file_system_type *proc_type;
static const struct fs_context_operations *proc_context_ops;
static struct fs_context_operations context_ops;

/* Procfs has released everything of the instance except the superblock itself. */
static void put_super(struct super_block *sb)
{
	sb->s_op = proc_sops;
	/* The rest of this function still runs; ssi_proc_exit() waits for that. */
	module_put(THIS_MODULE);
}

/* A mount option, beside the kinds of records: processes that have this mount on /proc do not move. */
#define NOMOVE 8

bool ssi_proc_is_view(const struct super_block *sb)
{
	return sb->s_op == &sops && !((unsigned long)d_inode(sb->s_root)->i_private & NOMOVE);
}
EXPORT_SYMBOL_GPL(ssi_proc_is_view);

static int show_options(struct seq_file *m, struct dentry *root)
{
	unsigned long chosen = (unsigned long)d_inode(root->d_sb->s_root)->i_private;

	if (chosen & SSI_VIEW_KTHREADS)
		seq_puts(m, ",kthreads");
	if (chosen & SSI_VIEW_MACHINE)
		seq_puts(m, ",sums");
	if (chosen & NOMOVE)
		seq_puts(m, ",nomove");
	return proc_sops->show_options(m, root);
}

static int parse_param(struct fs_context *fc, struct fs_parameter *param)
{
	unsigned long wanted = 0;

	if (param->type == fs_value_is_flag && !strcmp(param->key, "kthreads"))
		wanted = SSI_VIEW_KTHREADS;
	else if (param->type == fs_value_is_flag && !strcmp(param->key, "sums"))
		wanted = SSI_VIEW_MACHINE;
	else if (param->type == fs_value_is_flag && !strcmp(param->key, "nomove"))
		wanted = NOMOVE;
	else
		return proc_context_ops->parse_param(fc, param);
	/* Procfs does not use this field. These options are kept in the root directory later. */
	fc->sget_key = (void *)((unsigned long)fc->sget_key | wanted);
	return 0;
}

static int get_tree(struct fs_context *fc)
{
	struct file_system_type *ours = fc->fs_type;
	struct super_block *sb;
	struct inode *root;
	int error;

	if (task_active_pid_ns(current) != &init_pid_ns)
		return invalf(fc, "ssi_proc: only processes of the machine itself can have the view of the cluster");
	/* The superblock must have the type of procfs. Otherwise user namespaces could not mount their own procfs. */
	fc->fs_type = proc_type;
	error = proc_context_ops->get_tree(fc);
	fc->fs_type = ours;
	if (error)
		return error;
	/* The superblock is not active yet, so nobody else sees it. */
	sb = fc->root->d_sb;
	root = d_inode(sb->s_root);
	mutex_lock(&copying);
	if (!proc_root_iops) {
		root_iops = *root->i_op;
		root_iops.lookup = root_lookup;
		root_fops = *root->i_fop;
		root_fops.iterate_shared = root_iterate;
		sops = *sb->s_op;
		sops.put_super = put_super;
		sops.show_options = show_options;
		proc_root_fops = root->i_fop;
		proc_sops = sb->s_op;
		proc_root_iops = root->i_op;
	}
	mutex_unlock(&copying);
	__module_get(THIS_MODULE);
	root->i_private = fc->sget_key;
	root->i_op = &root_iops;
	root->i_fop = &root_fops;
	sb->s_op = &sops;
	return 0;
}

static int init_context(struct fs_context *fc)
{
	int error = proc_type->init_fs_context(fc);

	if (error)
		return error;
	mutex_lock(&copying);
	if (!proc_context_ops) {
		context_ops = *fc->ops;
		context_ops.parse_param = parse_param;
		context_ops.get_tree = get_tree;
		proc_context_ops = fc->ops;
	}
	mutex_unlock(&copying);
	fc->ops = &context_ops;
	return 0;
}

static struct file_system_type type = { .owner = THIS_MODULE, .name = "ssi_proc", .init_fs_context = init_context };

static int __init ssi_proc_init(void)
{
	int error;

	proc_type = get_fs_type("proc");
	error = proc_type ? register_filesystem(&type) : -ENODEV;
	/* Without the file, the mounts still work, and ssid says what is missing. */
	if (!error && ends_create())
		pr_warn("ssi_proc: cannot create /proc/ssi_ends\n");
	return error;
}

static void __exit ssi_proc_exit(void)
{
	ends_remove();
	unregister_filesystem(&type);
	synchronize_rcu();
	/* Waits for tasks that were in the last lines of put_super(). */
	synchronize_rcu_tasks();
}

module_init(ssi_proc_init);
module_exit(ssi_proc_exit);
MODULE_LICENSE("GPL");
MODULE_AUTHOR("Unum developers");
MODULE_DESCRIPTION("Single system image: one process list for all nodes");
MODULE_ALIAS_FS("ssi_proc");
