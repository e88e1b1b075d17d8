// SPDX-License-Identifier: GPL-2.0-only
/* The names of files that shm_open(3) and sem_open(3) have made. They move with the processes that use them. */
#include <linux/dcache.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <linux/mount.h>
#include <linux/string.h>
#include "file.h"
#include "sys/compat.h"

#define DIRECTORY "/dev/shm/"
#define MAX_NAMES 64

/* A name of a file in a tmpfs, referenced; NULL if it has none. It may be hidden. */
static struct dentry *first_name(struct inode *inode)
{
	struct dentry *d, *found = NULL;

	spin_lock(&inode->i_lock);
	hlist_for_each_entry(d, &inode->i_dentry, d_alias)
		if (ssi_is_name(d)) {
			found = dget(d);
			break;
		}
	spin_unlock(&inode->i_lock);
	return found;
}

/* The same if it is the only one. It need not be that of an open file: sem_open(3) uses another name, which it deletes. */
static struct dentry *name_of(struct inode *inode)
{
	const bool has_one = inode->i_sb->s_magic == TMPFS_MAGIC && S_ISREG(inode->i_mode) && inode->i_nlink == 1;

	return has_one ? first_name(inode) : NULL;
}

/* Writes the path by which shm_open(3) or sem_open(3) finds the file to `to`. Returns the length, 0 if they do not find it. */
int ssi_shared_name_of(struct vfsmount *mnt, struct inode *inode, char *to, int max)
{
	char text[sizeof(DIRECTORY) + NAME_MAX + sizeof(" (deleted)")];
	struct path at = { .mnt = mnt, .dentry = name_of(inode) };
	const char *path;
	int n = 0;

	if (!at.dentry)
		return 0;
	path = d_path(&at, text, sizeof(text));
	if (!IS_ERR(path) && strstarts(path, DIRECTORY) && !strchr(path + strlen(DIRECTORY), '/')) {
		/* What d_path() adds to a hidden name does not belong to it. */
		n = strlen(DIRECTORY) + at.dentry->d_name.len;
		if (to && n <= max)
			memcpy(to, path, n);
	}
	dput(at.dentry);
	return n <= max ? n : 0;
}

int ssi_shared_name(struct file *f, char *to, int max)
{
	return ssi_shared_name_of(f->f_path.mnt, file_inode(f), to, max);
}

/* How many open files lead to the inode of such a file, under any name. */
u32 ssi_shared_files(struct file *f)
{
	struct inode *inode = file_inode(f);
	struct dentry *d;
	u32 n;

	spin_lock(&inode->i_lock);
	n = icount_read(inode);
	hlist_for_each_entry(d, &inode->i_dentry, d_alias)
		/* Each name counts as a user of the inode, and of itself. */
		n += d_count(d) - 1 - ssi_is_name(d);
	spin_unlock(&inode->i_lock);
	return n;
}

static void unlock_directory(struct dentry *dir)
{
	inode_unlock(d_inode(dir));
	dput(dir);
}

/* Locks the directory of a name, and returns it. The name may be moved to another one until then. */
static struct dentry *lock_directory(struct dentry *name)
{
	for (;;) {
		struct dentry *dir = dget_parent(name);

		inode_lock_nested(d_inode(dir), I_MUTEX_PARENT);
		if (name->d_parent == dir)
			return dir;
		unlock_directory(dir);
	}
}

/* From now on, nobody finds the file by its name. Returns false if it has none. */
bool ssi_name_hide(struct file *f)
{
	struct dentry *name, *dir;
	bool has;

	if (!ssi_shared_name(f, NULL, PATH_MAX))
		return false;
	name = name_of(file_inode(f));
	if (!name)
		return false;
	dir = lock_directory(name);
	has = ssi_is_name(name) && !d_unhashed(name);
	if (has)
		d_drop(name);
	unlock_directory(dir);
	dput(name);
	return has;
}

/* Ends with `name` in its directory, which is locked: `show` its name again, or delete it. */
static void decide(struct file *f, struct dentry *dir, struct dentry *name, bool show)
{
	struct dentry *other = show ? d_lookup(dir, &name->d_name) : NULL;

	if (other && d_is_negative(other))
		d_drop(other);
	if (!ssi_is_name(name))
		; /* Somebody has deleted it. */
	else if (show && (!other || d_is_negative(other)) && d_unhashed(name))
		d_rehash(name);
	else
		/* Or somebody has made another file with that name. */
		vfs_unlink(file_mnt_idmap(f), d_inode(dir), name, NULL);
	dput(other);
}

static void end_hiding(struct file *f, bool show)
{
	struct dentry *name = name_of(file_inode(f)), *dir;

	if (!name)
		return;
	if (!mnt_want_write(f->f_path.mnt)) {
		dir = lock_directory(name);
		decide(f, dir, name, show);
		unlock_directory(dir);
		mnt_drop_write(f->f_path.mnt);
	}
	dput(name);
}

/* The file has its hidden name again, unless somebody has made another file with that name. */
void ssi_name_show(struct file *f)
{
	end_hiding(f, true);
}

void ssi_name_delete(struct file *f)
{
	end_hiding(f, false);
}

/* Deletes all names of a file. Its user may make new ones meanwhile, so this gives up after some. */
void ssi_names_delete(struct vfsmount *mnt, struct inode *inode)
{
	struct dentry *name, *dir;

	if (mnt_want_write(mnt))
		return;
	for (int left = MAX_NAMES; left && (name = first_name(inode)); left--) {
		dir = lock_directory(name);
		if (ssi_is_name(name))
			vfs_unlink(mnt_idmap(mnt), d_inode(dir), name, NULL);
		unlock_directory(dir);
		dput(name);
	}
	mnt_drop_write(mnt);
}
