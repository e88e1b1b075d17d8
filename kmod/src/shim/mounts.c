// SPDX-License-Identifier: GPL-2.0-only
/* The connection to ssi_proc.ko, which may be loaded before this module, after it, or not at all. */
#include <linux/module.h>
#include <linux/mutex.h>
#include <linux/namei.h>
#include <linux/notifier.h>
#include <linux/path.h>
#include <linux/seq_file.h>
#include <linux/string.h>
#include "../../proc/view.h"
#include "sys/task/view.h"

#define VIEW(owner_of)                                                                                                \
	{                                                                                                             \
		.refresh = ssi_rs_view_refresh, .place = ssi_rs_view_place, .next = ssi_rs_view_next,                 \
		.next_thread = ssi_rs_view_next_thread, .owner = owner_of, .show = ssi_rs_view_show,                  \
		.show_machine = ssi_rs_view_show_machine,                                                             \
	}

static const struct ssi_view view = VIEW(ssi_rs_view_owner);

/*
 * Mounts keep ssi_proc.ko loaded, so it may be older than this module. Behind ssi_proc_attach(), struct ssi_view_owner
 * ends before the capabilities.
 */
static int short_owner(u32 pid, u32 tid, struct ssi_view_owner *o)
{
	struct ssi_view_owner all;
	int error = ssi_rs_view_owner(pid, tid, &all);

	if (!error)
		memcpy(o, &all, offsetof(struct ssi_view_owner, capabilities));
	return error;
}

static const struct ssi_view short_view = VIEW(short_owner);

static DEFINE_MUTEX(attaching);
static int (*attached)(const struct ssi_view *v);
static u32 (*directory_of)(const struct file *file);

static bool (*is_view)(const struct super_block *sb);

bool ssi_view_is_session(const struct path *root)
{
	struct path proc;
	bool r;

	if (!is_view || vfs_path_lookup(root->dentry, root->mnt, "proc", 0, &proc))
		return false;
	r = is_view(proc.dentry->d_sb);
	path_put(&proc);
	return r;
}

u32 ssi_view_directory(const struct file *file)
{
	u32 (*f)(const struct file *file) = READ_ONCE(directory_of);

	return f ? f(file) : 0;
}

/* Finds ssi_proc.ko if it is loaded, and keeps it loaded. */
static void attach(void)
{
	const struct ssi_view *v = &view;
	int (*to)(const struct ssi_view *v);

	mutex_lock(&attaching);
	to = attached ? NULL : symbol_get(ssi_proc_attach_v2);
	if (!attached && !to) {
		to = symbol_get(ssi_proc_attach);
		v = &short_view;
	}
	if (to && !to(v)) {
		attached = to;
		WRITE_ONCE(directory_of, symbol_get(ssi_proc_pid_of));
		WRITE_ONCE(is_view, symbol_get(ssi_proc_is_view));
	} else if (to) {
		symbol_put_addr(to);
	}
	mutex_unlock(&attaching);
}

static int module_changed(struct notifier_block *nb, unsigned long state, void *data)
{
	const struct module *m = data;

	if (state == MODULE_STATE_LIVE && !strcmp(m->name, "ssi_proc"))
		attach();
	return NOTIFY_OK;
}

static struct notifier_block watch = { .notifier_call = module_changed };

int ssi_view_open(void)
{
	int error = ssi_own_proc_open();

	if (error)
		return error;
	error = register_module_notifier(&watch);
	if (error) {
		ssi_own_proc_close();
		return error;
	}
	attach();
	return 0;
}

/* When this returns, no task is in a function of this module any more. */
void ssi_view_close(void)
{
	void (*from)(void);

	unregister_module_notifier(&watch);
	from = attached ? symbol_get(ssi_proc_detach) : NULL;
	if (from) {
		from();
		symbol_put(ssi_proc_detach);
	}
	if (directory_of)
		symbol_put(ssi_proc_pid_of);
	if (is_view)
		symbol_put(ssi_proc_is_view);
	if (attached)
		symbol_put_addr(attached);
	ssi_own_proc_close();
}
