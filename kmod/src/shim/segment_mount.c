// SPDX-License-Identifier: GPL-2.0-only
/* The file system of segments: its one superblock on this node, and its options. */
#include <linux/fs_context.h>
#include <linux/fs_parser.h>
#include <linux/mm.h>
#include <linux/module.h>
#include <linux/namei.h>
#include <linux/seq_file.h>
#include <linux/slab.h>
#include <linux/statfs.h>
#include "alias.h"
#include "segment.h"

/* The same on all nodes, so that a file keeps it in a move. The kernel would give it to the millionth mount. */
#define DEVICE MKDEV(0, MINORMASK)

/* Not NULL while it is mounted. */
struct super_block *ssi_segment_sb;
/* The number that the kernel has given to it, which it does not use. */
static dev_t given_device;
static atomic_long_t used_pages;
static unsigned long limit_pages;
static u32 new_copies;

/* The options of a call to mount(2); 0 for those that it does not name. */
struct options {
	unsigned long pages;
	u32 copies;
};

static bool charge(u64 pages)
{
	long used = atomic_long_read(&used_pages);

	do {
		if (used + pages > READ_ONCE(limit_pages))
			return false;
	} while (!atomic_long_try_cmpxchg(&used_pages, &used, used + pages));
	return true;
}

/* Counts a page against the limit of this node, unless that is reached. `i_blocks` has the pages that are reserved for a segment. */
bool ssi_segment_charge(struct inode *inode)
{
	if (READ_ONCE(inode->i_blocks)) {
		guard(spinlock)(&inode->i_lock);
		if (inode->i_blocks) {
			inode->i_blocks--;
			return true;
		}
	}
	return charge(1);
}

void ssi_segment_uncharge(void)
{
	atomic_long_dec(&used_pages);
}

/* sys/mm/segment.rs describes the next five. */
u64 ssi_segment_free_pages(void)
{
	return max((long)READ_ONCE(limit_pages) - atomic_long_read(&used_pages), 0L);
}

u64 ssi_segment_reserved(struct inode *inode)
{
	return READ_ONCE(inode->i_blocks);
}

u64 ssi_segment_room(struct inode *inode)
{
	return READ_ONCE(inode->i_mapping->nrpages) + ssi_segment_reserved(inode);
}

bool ssi_segment_reserve(struct inode *inode, u64 pages)
{
	guard(spinlock)(&inode->i_lock);
	pages -= min(pages, ssi_segment_room(inode));
	if (pages && (pages > READ_ONCE(limit_pages) || !charge(pages)))
		return false;
	inode->i_blocks += pages;
	return true;
}

void ssi_segment_unreserve(struct inode *inode, u64 left)
{
	guard(spinlock)(&inode->i_lock);
	left = min_t(u64, left, inode->i_blocks);
	atomic_long_sub(inode->i_blocks - left, &used_pages);
	inode->i_blocks = left;
}

u64 ssi_segment_limit_bytes(void)
{
	return (u64)READ_ONCE(limit_pages) << PAGE_SHIFT;
}

u32 ssi_segment_new_copies(void)
{
	return READ_ONCE(new_copies);
}

/* Whether this is the device of the file system. */
int ssi_segment_is_device(u32 major, u32 minor)
{
	return MKDEV(major, minor) == DEVICE;
}

u64 ssi_segment_of(struct file *f)
{
	const struct inode *inode = ssi_segment_behind(f);

	return inode ? inode->i_ino : 0;
}

static int statfs(struct dentry *dentry, struct kstatfs *s)
{
	simple_statfs(dentry, s);
	s->f_blocks = READ_ONCE(limit_pages);
	s->f_bfree = ssi_segment_free_pages();
	s->f_bavail = s->f_bfree;
	return 0;
}

static int show_options(struct seq_file *m, struct dentry *root)
{
	seq_printf(m, ",size=%lluk,copies=%u", ssi_segment_limit_bytes() >> 10, ssi_segment_new_copies());
	return 0;
}

static const struct super_operations super_ops = {
	.statfs = statfs,
	.show_options = show_options,
	.drop_inode = inode_just_drop,
};

static int parse_param(struct fs_context *fc, struct fs_parameter *param)
{
	struct options *options = fc->fs_private;
	unsigned long long bytes;
	char *rest;
	u32 copies;

	if (!strcmp(param->key, "copies")) {
		if (param->type != fs_value_is_string || kstrtou32(param->string, 10, &copies) ||
		    copies < 1 || copies > 2)
			return invalfc(fc, "copies must be 1 or 2");
		options->copies = copies;
		return 0;
	}
	if (strcmp(param->key, "size"))
		return -ENOPARAM;
	if (param->type != fs_value_is_string)
		return invalfc(fc, "size needs a value, such as 2G");
	bytes = memparse(param->string, &rest);
	if (*rest || !bytes || bytes > SSI_SEGMENT_MAX_BYTES)
		return invalfc(fc, "bad size: %s", param->string);
	options->pages = DIV_ROUND_UP(bytes, PAGE_SIZE);
	return 0;
}

static int reconfigure(struct fs_context *fc)
{
	const struct options *options = fc->fs_private;

	if (options->pages)
		WRITE_ONCE(limit_pages, options->pages);
	if (options->copies)
		WRITE_ONCE(new_copies, options->copies);
	return 0;
}

static int fill_super(struct super_block *sb, struct fs_context *fc)
{
	const s64 now_ns = ktime_get_real_ns();
	const struct ssi_segment_attributes root = {
		.id = SSI_SEGMENT_ROOT,
		.mode = S_IFDIR | S_ISVTX | 0777,
		.links = 1,
		.atime_ns = now_ns,
		.mtime_ns = now_ns,
		.ctime_ns = now_ns,
	};
	struct inode *inode;

	sb->s_maxbytes = SSI_SEGMENT_MAX_BYTES;
	sb->s_blocksize = PAGE_SIZE;
	sb->s_blocksize_bits = PAGE_SHIFT;
	sb->s_magic = SSI_SEGMENT_MAGIC;
	sb->s_time_gran = 1;
	sb->s_op = &super_ops;
	sb->s_xattr = ssi_segment_xattrs;
	sb->s_flags |= SB_NOATIME;
	sb->s_iflags |= SB_I_NODEV;
	/* Other nodes change the names, so none is worth remembering. */
	sb->s_d_flags |= DCACHE_DONTCACHE;
	set_default_d_op(sb, &ssi_segment_dops);
	limit_pages = totalram_pages() / 2;
	new_copies = 1;
	reconfigure(fc);
	WRITE_ONCE(ssi_segment_sb, sb);
	given_device = sb->s_dev;
	sb->s_dev = DEVICE;
	inode = ssi_segment_iget(&root);
	if (IS_ERR(inode))
		return PTR_ERR(inode);
	sb->s_root = d_make_root(inode);
	if (!sb->s_root)
		return -ENOMEM;
	return ssi_segment_futex_start() ?: ssi_alias_probe_start() ?: ssi_rs_segment_mount();
}

static int get_tree(struct fs_context *fc)
{
	return get_tree_single(fc, fill_super);
}

static void free_context(struct fs_context *fc)
{
	kfree(fc->fs_private);
}

static const struct fs_context_operations context_ops = {
	.free = free_context,
	.parse_param = parse_param,
	.get_tree = get_tree,
	.reconfigure = reconfigure,
};

static int init_context(struct fs_context *fc)
{
	fc->ops = &context_ops;
	fc->fs_private = kzalloc(sizeof(struct options), GFP_KERNEL);
	return fc->fs_private ? 0 : -ENOMEM;
}

/* Also called if fill_super() has failed. */
static void kill_sb(struct super_block *sb)
{
	ssi_rs_segment_unmount();
	ssi_alias_probe_stop();
	ssi_segment_futex_stop();
	ssi_segment_pages_stop();
	WRITE_ONCE(ssi_segment_sb, NULL);
	sb->s_dev = given_device;
	kill_anon_super(sb);
}

static struct file_system_type segment_fs = {
	.owner = THIS_MODULE,
	.name = "ssi_shm",
	.init_fs_context = init_context,
	.kill_sb = kill_sb,
};

int ssi_segment_register(void)
{
	int r = ssi_aliases_open();

	ssi_segment_futex_init();
	if (!r && (r = register_filesystem(&segment_fs)))
		ssi_aliases_close();
	return r;
}

void ssi_segment_unregister(void)
{
	unregister_filesystem(&segment_fs);
	ssi_aliases_close();
}

/* Looks a path up, if it leads into this file system. */
static int find(const char *name, struct path *path)
{
	int r = kern_path(name, 0, path);

	if (r || path->dentry->d_sb == READ_ONCE(ssi_segment_sb))
		return r;
	path_put(path);
	return -ENODEV;
}

/*
 * Opens the segment `id` for a process that had it open on another node, under the path `name`. If that leads elsewhere,
 * it is only shown so. The file system must be mounted at `top`. Checks no permission.
 */
struct file *ssi_segment_reopen(u64 id, const char *name, const char *top, int flags)
{
	const struct ssi_segment_attributes unknown = { .id = id, .mode = S_IFREG };
	struct dentry *deleted;
	struct inode *inode;
	struct path path;
	struct file *f;
	int r;

	r = find(name, &path);
	if (!r && d_inode(path.dentry)->i_ino != id) {
		path_put(&path);
		r = -ESTALE;
	}
	if (r) {
		r = find(top, &path);
		if (r)
			return ERR_PTR(r);
		inode = ssi_segment_iget(&unknown);
		if (IS_ERR(inode)) {
			path_put(&path);
			return ERR_CAST(inode);
		}
		deleted = S_ISREG(inode->i_mode) ? ssi_segment_dentry(path.dentry, name) : NULL;
		if (!deleted) {
			iput(inode);
			path_put(&path);
			return ERR_PTR(-ENOMEM);
		}
		d_instantiate(deleted, inode);
		dput(path.dentry);
		path.dentry = deleted;
	}
	f = dentry_open(&path, flags, current_cred());
	path_put(&path);
	return f;
}
