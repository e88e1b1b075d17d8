// SPDX-License-Identifier: GPL-2.0-only
/* The extended attributes through which ssictl looks at segments, and asks for two copies. dsm/wire.rs describes them. */
#include <linux/cred.h>
#include <linux/xattr.h>
#include "alias.h"
#include "segment.h"

static int get_figures(const struct xattr_handler *handler, struct dentry *dentry, struct inode *inode,
		       const char *name, void *to, size_t bytes)
{
	return !S_ISREG(inode->i_mode) ? -ENODATA : ssi_rs_segment_figures(inode->i_ino, to, &bytes) ?: bytes;
}

static const struct xattr_handler figures = {
	.name = "user.ssi.figures",
	.get = get_figures,
};

static int get_copies(const struct xattr_handler *handler, struct dentry *dentry, struct inode *inode,
		      const char *name, void *to, size_t bytes)
{
	u16 count;
	int r = S_ISREG(inode->i_mode) ? ssi_rs_segment_copies(inode->i_ino, &count) : -ENODATA;

	if (!r && bytes)
		*(char *)to = '0' + count;
	return r ?: 1;
}

static int set_copies(const struct xattr_handler *handler, struct mnt_idmap *idmap, struct dentry *dentry,
		      struct inode *inode, const char *name, const void *value, size_t bytes, int flags)
{
	struct ssi_segment_change c = { .what = SSI_CHANGE_COPIES, .now_ns = ktime_get_real_ns() };
	const char *text = value;
	u64 unused;

	if (!S_ISREG(inode->i_mode) || bytes != 1 || (*text != '1' && *text != '2'))
		return -EINVAL;
	c.end = *text - '0';
	return ssi_rs_segment_change(inode->i_ino, &c, &unused);
}

static const struct xattr_handler copies = {
	.name = "user.ssi.copies",
	.get = get_copies,
	.set = set_copies,
};

/* The first segment without a path above the ID `after` that the caller may know of. */
static int next_unnamed(u64 after, struct ssi_segment_attributes *a)
{
	const bool sees_all = uid_eq(current_fsuid(), GLOBAL_ROOT_UID);
	int r;

	for (; !(r = ssi_rs_segment_next_unnamed(after, a)); after = a->id) {
		if (S_ISREG(a->mode) && (sees_all || uid_eq(current_fsuid(), KUIDT_INIT(a->uid))))
			break;
		cond_resched();
	}
	return r;
}

static int get_unnamed(const struct xattr_handler *handler, struct dentry *dentry, struct inode *inode,
		       const char *number, void *to, size_t bytes)
{
	const size_t most = sizeof(struct ssi_segment_attributes) + SSI_ALIAS_NAME_BYTES;
	struct ssi_segment_attributes a;
	u64 after;
	int r;

	if (inode->i_ino != SSI_SEGMENT_ROOT || kstrtou64(number, 10, &after))
		return -ENODATA;
	if (bytes < most)
		return bytes ? -ERANGE : most;
	r = next_unnamed(after, &a);
	if (r)
		return r;
	memcpy(to, &a, sizeof(a));
	return sizeof(a) + ssi_alias_name(a.id, to + sizeof(a));
}

static const struct xattr_handler unnamed = {
	.prefix = "user.ssi.unnamed.",
	.get = get_unnamed,
};

static int get_figures_of(const struct xattr_handler *handler, struct dentry *dentry, struct inode *inode,
			  const char *number, void *to, size_t bytes)
{
	struct ssi_segment_attributes a;
	u64 id;

	if (inode->i_ino != SSI_SEGMENT_ROOT || kstrtou64(number, 10, &id) || next_unnamed(id - 1, &a) || a.id != id)
		return -ENODATA;
	return ssi_rs_segment_figures(id, to, &bytes) ?: bytes;
}

static const struct xattr_handler figures_of = {
	.prefix = "user.ssi.figures.",
	.get = get_figures_of,
};

const struct xattr_handler *const ssi_segment_xattrs[] = { &figures, &copies, &unnamed, &figures_of, NULL };
