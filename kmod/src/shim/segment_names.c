// SPDX-License-Identifier: GPL-2.0-only
/* Inodes and directories of the file system of segments. The names themselves are kept by segments/names.rs. */
#include <linux/namei.h>
#include <linux/pagemap.h>
#include <linux/slab.h>
#include <linux/version.h>
#include "segment.h"

/* Number of names that are asked for at a time. */
#define LISTED 112
#define DELETED " (deleted)"

/* Takes over the attributes of a segment, unless the inode has later ones. It keeps their serial in place of a pointer. */
void ssi_segment_update(struct inode *inode, const struct ssi_segment_attributes *a)
{
	/* A program of one node must not gain rights on the others. */
	const umode_t permissions = S_ISDIR(inode->i_mode) ? S_IALLUGO : S_IALLUGO & ~(S_ISUID | S_ISGID);

	spin_lock(&inode->i_lock);
	if (a->serial >= (unsigned long)inode->i_private) {
		inode->i_private = (void *)(unsigned long)a->serial;
		WRITE_ONCE(inode->i_mode, (inode->i_mode & S_IFMT) | (a->mode & permissions));
		WRITE_ONCE(inode->i_generation, a->mode >> SSI_SEGMENT_ORIGIN_SHIFT);
		i_uid_write(inode, a->uid);
		i_gid_write(inode, a->gid);
		i_size_write(inode, min_t(u64, a->size, SSI_SEGMENT_MAX_BYTES));
		set_nlink(inode, a->links);
		inode_set_atime_to_ts(inode, ns_to_timespec64(a->atime_ns));
		inode_set_mtime_to_ts(inode, ns_to_timespec64(a->mtime_ns));
		inode_set_ctime_to_ts(inode, ns_to_timespec64(a->ctime_ns));
	}
	spin_unlock(&inode->i_lock);
}

/* The inode of a segment on this node, with a reference. The caller makes sure that the file system stays mounted. */
struct inode *ssi_segment_iget(const struct ssi_segment_attributes *a)
{
	struct inode *inode = iget_locked(ssi_segment_sb, a->id);
	bool is_new;

	if (!inode)
		return ERR_PTR(-ENOMEM);
	is_new = inode_state_read_once(inode) & I_NEW;
	if (is_new && S_ISDIR(a->mode)) {
		inode->i_mode = S_IFDIR;
		inode->i_op = &ssi_segment_dir_iops;
		inode->i_fop = &ssi_segment_dir_fops;
	} else if (is_new) {
		inode->i_mode = S_IFREG;
		inode->i_op = &ssi_segment_file_iops;
		inode->i_fop = &ssi_segment_file_fops;
		inode->i_mapping->a_ops = &ssi_segment_aops;
		mapping_set_gfp_mask(inode->i_mapping, GFP_HIGHUSER);
		mapping_set_unevictable(inode->i_mapping);
		/* The kernel puts this into the keys of futexes. */
		atomic64_set(&inode->i_sequence, SSI_SEGMENT_FUTEX_MARK << SSI_SEGMENT_ID_BITS | a->id);
	}
	ssi_segment_update(inode, a);
	if (is_new) {
		inode->i_flags |= S_NOCMTIME;
		unlock_new_inode(inode);
	}
	return inode;
}

s64 ssi_segment_now_ns(void)
{
	return ktime_get_real_ns();
}

static int name_in(struct ssi_segment_name *name, const struct inode *dir, const struct qstr *text)
{
	if (text->len > NAME_MAX)
		return -ENAMETOOLONG;
	memset(name, 0, sizeof(*name));
	name->directory = dir->i_ino;
	memcpy(name->text, text->name, text->len);
	return 0;
}

static int look_up(const struct inode *dir, const struct qstr *text, struct ssi_segment_attributes *a)
{
	struct ssi_segment_name name;

	return name_in(&name, dir, text) ?: ssi_rs_segment_lookup(&name, a);
}

/* A directory that is opened or entered stays on this node for as long as its dentry, which is not cached. */
static void keep_directory(struct dentry *dentry, unsigned int flags)
{
	void *use;

	if ((flags & (LOOKUP_DIRECTORY | LOOKUP_PARENT)) != LOOKUP_DIRECTORY || !d_is_dir(dentry) || READ_ONCE(dentry->d_fsdata))
		return;
	if (!ssi_rs_segment_open(d_inode(dentry)->i_ino, &use) && cmpxchg(&dentry->d_fsdata, NULL, use))
		ssi_rs_segment_close(use);
}

static void release_dentry(struct dentry *dentry)
{
	if (dentry->d_fsdata)
		ssi_rs_segment_close(dentry->d_fsdata);
}

static struct dentry *lookup(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	struct ssi_segment_attributes a;
	int r = look_up(dir, &dentry->d_name, &a);
	struct dentry *other;

	if (r && r != -ENOENT)
		return ERR_PTR(r);
	other = d_splice_alias(r ? NULL : ssi_segment_iget(&a), dentry);
	if (!IS_ERR(other))
		keep_directory(other ?: dentry, flags);
	return other;
}

static int revalidate(struct inode *dir, const struct qstr *text, struct dentry *dentry, unsigned int flags)
{
	struct ssi_segment_attributes a;
	int r;

	if (flags & LOOKUP_RCU)
		return -ECHILD;
	if (d_really_is_negative(dentry))
		return 0;
	r = look_up(dir, text, &a);
	if (r)
		return r == -ENOENT ? 0 : r;
	if (a.id != d_inode(dentry)->i_ino)
		return 0;
	ssi_segment_update(d_inode(dentry), &a);
	keep_directory(dentry, flags);
	return 1;
}

const struct dentry_operations ssi_segment_dops = {
	.d_revalidate = revalidate,
	.d_release = release_dentry,
};

/* The segment of an alias has a hidden name until that is removed. */
static char *show_path(struct dentry *dentry, char *buffer, int bytes)
{
	const char *path = dentry->d_fsdata;
	const bool is_alias = d_inode(dentry)->i_nlink && strstarts(path, "/dev/shm/");
	const int n = snprintf(buffer, bytes, "%s%s", path, is_alias || strends(path, DELETED) ? "" : DELETED) + 1;

	return n > bytes ? ERR_PTR(-ENAMETOOLONG) : memmove(buffer + bytes - n, buffer, n);
}

static void free_path(struct dentry *dentry)
{
	kfree(dentry->d_fsdata);
}

/* A new dentry below `top` that no lookup finds, and that /proc shows as `path`. NULL without memory. */
struct dentry *ssi_segment_dentry(struct dentry *top, const char *path)
{
	static const struct dentry_operations ops = { .d_revalidate = revalidate, .d_release = free_path, .d_dname = show_path };
	char *copy __free(kfree) = kstrdup(path, GFP_KERNEL_ACCOUNT);
	struct dentry *dentry = copy ? d_alloc_name(top, kbasename(path)) : NULL;

	if (dentry) {
		dentry->d_fsdata = no_free_ptr(copy);
		dentry->d_op = &ops;
	}
	return dentry;
}

/* Creates a segment, with the name `text` unless that is NULL. */
static struct inode *new_segment(struct mnt_idmap *idmap, struct inode *dir, const struct qstr *text, umode_t mode)
{
	const bool inherits = dir->i_mode & S_ISGID;
	const s64 now_ns = ktime_get_real_ns();
	struct ssi_segment_attributes a = {
		.mode = mode | (inherits && S_ISDIR(mode) ? S_ISGID : 0),
		.uid = from_kuid(&init_user_ns, current_fsuid()),
		.gid = from_kgid(&init_user_ns, inherits ? dir->i_gid : current_fsgid()),
		.atime_ns = now_ns,
		.mtime_ns = now_ns,
		.ctime_ns = now_ns,
	};
	struct ssi_segment_name name;
	int r = text ? name_in(&name, dir, text) : 0;

	r = r ?: ssi_rs_segment_create(text ? &name : NULL, &a);
	return r ? ERR_PTR(r) : ssi_segment_iget(&a);
}

/* If another node has taken the name since the lookup, this fails with ESTALE, and the kernel begins again. */
static int make(struct mnt_idmap *idmap, struct inode *dir, struct dentry *dentry, umode_t mode)
{
	struct inode *inode = new_segment(idmap, dir, &dentry->d_name, mode);

	if (IS_ERR(inode))
		return PTR_ERR(inode);
	d_instantiate(dentry, inode);
	return 0;
}

static int create(struct mnt_idmap *idmap, struct inode *dir, struct dentry *dentry, umode_t mode
#if LINUX_VERSION_CODE < KERNEL_VERSION(7, 3, 0)
		  , bool is_exclusive
#endif
)
{
	return make(idmap, dir, dentry, mode | S_IFREG);
}

static struct dentry *make_directory(struct mnt_idmap *idmap, struct inode *dir, struct dentry *dentry, umode_t mode)
{
	return ERR_PTR(make(idmap, dir, dentry, mode | S_IFDIR));
}

static int tmpfile(struct mnt_idmap *idmap, struct inode *dir, struct file *file, umode_t mode)
{
	struct inode *inode = new_segment(idmap, dir, NULL, mode);

	if (IS_ERR(inode))
		return PTR_ERR(inode);
	d_mark_tmpfile(file, inode);
	d_instantiate(file->f_path.dentry, inode);
	return finish_open_simple(file, 0);
}

/* Gives a segment the name `to` instead of `from`; either may be NULL. The segment that `to` names now loses this name. */
static int set_name(struct inode *inode, struct dentry *from, struct dentry *to)
{
	struct ssi_segment_name old, new;
	int r = from ? name_in(&old, d_inode(from->d_parent), &from->d_name) : 0;

	if (!r && to)
		r = name_in(&new, d_inode(to->d_parent), &to->d_name);
	return r ?: ssi_rs_segment_rename(inode->i_ino, from ? &old : NULL, to ? &new : NULL,
					  to && d_really_is_positive(to) ? d_inode(to)->i_ino : 0, S_ISDIR(inode->i_mode));
}

static int link(struct dentry *old, struct inode *dir, struct dentry *new)
{
	int r = set_name(d_inode(old), NULL, new);

	if (!r) {
		ihold(d_inode(old));
		d_instantiate(new, d_inode(old));
	}
	return r;
}

static int unlink(struct inode *dir, struct dentry *dentry)
{
	return set_name(d_inode(dentry), dentry, NULL);
}

static int rename(struct mnt_idmap *idmap, struct inode *old_dir, struct dentry *old, struct inode *new_dir,
		  struct dentry *new, unsigned int flags)
{
	if (flags & ~RENAME_NOREPLACE)
		return -EINVAL;
	/* Two nodes could move two directories into each other. mv(1) copies instead. */
	if (d_is_dir(old) && old_dir != new_dir)
		return -EXDEV;
	return set_name(d_inode(old), old, new);
}

/* A path that begins at a working directory or a descriptor reaches an inode without a lookup of its name. */
int ssi_segment_permission(struct mnt_idmap *idmap, struct inode *inode, int mask)
{
	if (mask & MAY_NOT_BLOCK)
		return -ECHILD;
	return ssi_rs_segment_refresh(inode->i_ino) ?: generic_permission(idmap, inode, mask);
}

const struct inode_operations ssi_segment_dir_iops = {
	.permission = ssi_segment_permission,
	.lookup = lookup,
	.create = create,
	.mkdir = make_directory,
	.tmpfile = tmpfile,
	.link = link,
	.unlink = unlink,
	.rmdir = unlink,
	.rename = rename,
	.setattr = ssi_segment_setattr,
};

/* How far a directory was read. Entries come in the order of their names, so that removing some skips no others. */
struct cursor {
	loff_t pos;
	struct ssi_segment_name last;
};

static int open_directory(struct inode *inode, struct file *f)
{
	f->private_data = kzalloc(sizeof(struct cursor), GFP_KERNEL_ACCOUNT);
	return f->private_data ? 0 : -ENOMEM;
}

static int close_directory(struct inode *inode, struct file *f)
{
	kfree(f->private_data);
	return 0;
}

static int read_directory(struct file *f, struct dir_context *ctx)
{
	struct cursor *c = f->private_data;
	struct ssi_segment_listed *all, *one;
	u32 count;
	int r;

	if (!dir_emit_dots(f, ctx))
		return 0;
	/* After a seek, the entries before the position are counted again. */
	if (c->pos < 2 || c->pos > ctx->pos)
		*c = (struct cursor){ .pos = 2, .last.directory = file_inode(f)->i_ino };
	all = kvmalloc_array(LISTED, sizeof(*all), GFP_KERNEL);
	if (!all)
		return -ENOMEM;
	do {
		count = LISTED;
		r = ssi_rs_segment_list(&c->last, all, &count);
		for (one = all; !r && one < all + count; one++) {
			if (c->pos == ctx->pos) {
				if (!dir_emit(ctx, one->name.text, strnlen(one->name.text, NAME_MAX), one->id,
					      fs_umode_to_dtype(one->kind)))
					goto full;
				ctx->pos++;
			}
			c->pos++;
			c->last = one->name;
		}
	} while (!r && count == LISTED);
full:
	kvfree(all);
	return r;
}

const struct file_operations ssi_segment_dir_fops = {
	.open = open_directory,
	.release = close_directory,
	.read = generic_read_dir,
	.iterate_shared = read_directory,
	.llseek = generic_file_llseek,
	.fsync = noop_fsync,
};
