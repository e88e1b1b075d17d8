// SPDX-License-Identifier: GPL-2.0-only
/* The table of open files of a task, and its working directory and umask. clone(2) lets processes share either. */
#include <linux/fdtable.h>
#include <linux/fs_struct.h>
#include <linux/hash.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/umh.h>
#include <linux/version.h>
#include "task.h"

/* What a task uses between ssi_fs_override() and ssi_fs_revert(). A negative number of users marks it. */
struct fs_override {
	struct fs_struct fs;
	struct fs_struct *lasting;
};

/* The task is the caller, or locked. */
static struct fs_struct *lasting_fs(struct task_struct *t)
{
	return t->fs && t->fs->users < 0 ? container_of(t->fs, struct fs_override, fs)->lasting : t->fs;
}

void ssi_tables_get(struct task_struct *t, struct ssi_tables *r)
{
	struct task_struct *p;

	memset(r, 0, sizeof(*r));
	guard(rcu)();
	task_lock(t);
	if (t->files && t->fs) {
		r->key[0] = hash_ptr(t->files, 64);
		r->key[1] = hash_ptr(lasting_fs(t), 64);
		r->users[0] = atomic_read(&t->files->count);
		r->users[1] = lasting_fs(t)->users;
		for_each_thread(t, p) {
			const void *files = READ_ONCE(p->files), *fs = READ_ONCE(p->fs);

			r->threads += files || fs;
			r->differ |= (files && files != t->files) || (fs && fs != t->fs);
		}
	}
	task_unlock(t);
}

/* The caller holds the task's lock, and somebody else uses its present table. */
static void set_files(struct task_struct *t, struct files_struct *files)
{
	atomic_dec(&t->files->count);
	t->files = files;
}

static void count_fs(struct fs_struct *fs, int more)
{
	ssi_fs_lock(fs);
	fs->users += more;
	ssi_fs_unlock(fs);
}

static void set_fs(struct task_struct *t, struct fs_struct *fs)
{
	count_fs(t->fs, -1);
	t->fs = fs;
#if LINUX_VERSION_CODE >= KERNEL_VERSION(7, 3, 0)
	t->real_fs = fs;
#endif
}

/*
 * Lets `t` use what `from` uses: 0 for the open files, 1 for the directory. `t` is the caller, or a task that uses neither. Modules
 * cannot free what it had before, so another task must go on using that until this returns. Returns 0 or ESRCH.
 */
int ssi_tables_share(struct task_struct *t, struct task_struct *from, u32 which)
{
	struct files_struct *files;
	struct fs_struct *fs;

	task_lock(from);
	files = which == 0 ? from->files : NULL;
	fs = which == 1 ? lasting_fs(from) : NULL;
	if (files)
		atomic_inc(&files->count);
	if (fs)
		count_fs(fs, 1);
	task_unlock(from);

	task_lock(t);
	if (files)
		set_files(t, files);
	if (fs)
		set_fs(t, fs);
	task_unlock(t);
	return files || fs ? 0 : -ESRCH;
}

/* Gives the caller a working directory (NULL: the present one) and a umask of its own. `room` is for a struct fs_override. */
void ssi_fs_override(void *room, const struct path *pwd, int umask)
{
	struct fs_override *own = room;
	struct fs_struct *old = current->fs, *fs = &own->fs;

	*own = (struct fs_override){ .fs.users = -1, .fs.umask = umask & S_IRWXUGO, .lasting = old };
	ssi_fs_lock_init(fs);
	get_fs_root(old, &fs->root);
	if (pwd) {
		fs->pwd = *pwd;
		path_get(pwd);
	} else {
		get_fs_pwd(old, &fs->pwd);
	}
	task_lock(current);
	current->fs = fs;
	task_unlock(current);
}

void ssi_fs_revert(void)
{
	struct fs_struct *fs = current->fs;

	task_lock(current);
	current->fs = lasting_fs(current);
	task_unlock(current);
	path_put(&fs->root);
	path_put(&fs->pwd);
}

/* Takes a reference to a table of open files (NULL: that of the caller), and returns the table. */
void *ssi_file_table_get(void *table)
{
	struct files_struct *files = table ?: current->files;

	if (files)
		atomic_inc(&files->count);
	return files;
}

static int keep_table(struct subprocess_info *helper, struct cred *unused)
{
	*(void **)helper->data = ssi_file_table_get(NULL);
	return -ECANCELED;
}

/* An empty table, or NULL. Only a new task gets one. This one ends before it runs a program. */
void *ssi_file_table_new(void)
{
	void *table = NULL;
	char *none[] = { NULL };
	struct subprocess_info *helper = call_usermodehelper_setup("/", none, none, GFP_KERNEL, keep_table, NULL, &table);

	if (helper)
		call_usermodehelper_exec(helper, UMH_WAIT_PROC);
	return table;
}

/* Releases such a reference and returns 1, unless it is the last one. */
int ssi_file_table_put(void *table)
{
	struct files_struct *files = table;

	return atomic_add_unless(&files->count, -1, 1);
}

/* Whether such a reference is the only one. */
bool ssi_file_table_is_unshared(void *table)
{
	struct files_struct *files = table;

	return atomic_read(&files->count) == 1;
}

/* Gives such a reference to `t` (NULL: the caller), which uses that table from now on. Its old one must have another user. */
void ssi_file_table_give(struct task_struct *t, void *table)
{
	if (!t)
		t = current;
	task_lock(t);
	set_files(t, table);
	task_unlock(t);
}
