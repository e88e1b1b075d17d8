// SPDX-License-Identifier: GPL-2.0-only
/* What programs do with an open segment, apart from touching its mappings. */
#include <linux/filelock.h>
#include <linux/falloc.h>	/* needs the types of the one before */
#include <linux/highmem.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/splice.h>
#include <linux/uio.h>
#include "alias.h"
#include "segment.h"
#include "segment_seals.h"

static int change(struct inode *inode, struct ssi_segment_change *c, u64 *offset)
{
	u64 unused;

	c->now_ns = ktime_get_real_ns();
	if (c->what & (SSI_CHANGE_RESIZE | SSI_CHANGE_EXTEND | SSI_CHANGE_PUNCH) && !(c->what & SSI_CHANGE_MTIME)) {
		c->what |= SSI_CHANGE_MTIME;
		c->mtime_ns = c->now_ns;
	}
	return ssi_rs_segment_change(inode->i_ino, c, offset ?: &unused);
}

static int open(struct inode *inode, struct file *f)
{
	f->f_mode |= FMODE_CAN_ODIRECT;
	return generic_file_open(inode, f) ?: ssi_rs_segment_open(inode->i_ino, &f->private_data);
}

static int release(struct inode *inode, struct file *f)
{
	ssi_rs_segment_close(f->private_data);
	return 0;
}

static int mmap(struct file *f, struct vm_area_struct *vma)
{
	vma->vm_ops = &ssi_segment_vm_ops;
	return ssi_seals_check_mapping(file_inode(f), vma);
}

/* The first byte from `offset` on that lies in a hole, or in none; at most the size that the file had before. */
static loff_t seek(struct file *f, loff_t offset, bool is_hole)
{
	const loff_t size = i_size_read(file_inode(f));
	const loff_t found = ssi_rs_segment_seek(f->private_data, offset >> PAGE_SHIFT, is_hole) << PAGE_SHIFT;

	return min(max(found, offset), size);
}

static loff_t llseek(struct file *f, loff_t offset, int whence)
{
	const loff_t size = i_size_read(file_inode(f));

	if (whence != SEEK_DATA && whence != SEEK_HOLE)
		return generic_file_llseek(f, offset, whence);
	if (offset < 0 || offset >= size)
		return -ENXIO;
	offset = seek(f, offset, whence == SEEK_HOLE);
	return whence == SEEK_DATA && offset >= size ? -ENXIO : vfs_setpos(f, offset, SSI_SEGMENT_MAX_BYTES);
}

/*
 * Copies between a segment and a program, page by page. The data takes a detour, because the program's buffer may lie in
 * a segment too, for which it has to wait.
 */
static ssize_t copy(struct kiocb *call, struct iov_iter *buffer, bool writes)
{
	const u32 need = writes ? SSI_NEED_WRITE | SSI_NEED_BEYOND_END : SSI_NEED_NO_HOLES;
	struct inode *inode = file_inode(call->ki_filp);
	void *detour = (void *)__get_free_page(GFP_KERNEL);
	ssize_t done = 0, r = detour ? 0 : -ENOMEM;
	loff_t hole_end = 0;

	while (!r && iov_iter_count(buffer)) {
		const size_t offset = offset_in_page(call->ki_pos);
		loff_t n = min(PAGE_SIZE - offset, iov_iter_count(buffer));
		struct folio *folio;

		n = writes ? (loff_t)copy_from_iter(detour, n, buffer) : min(n, i_size_read(inode) - call->ki_pos);
		if (n <= 0) {
			r = writes ? -EFAULT : 0;
			break;
		}
		if (!writes && call->ki_pos >= hole_end)
			hole_end = seek(call->ki_filp, call->ki_pos, false);
		folio = fatal_signal_pending(current) ? ERR_PTR(-EINTR) : call->ki_pos < hole_end ? NULL :
			ssi_segment_lock_page(inode, call->ki_filp->private_data, call->ki_pos >> PAGE_SHIFT, need);
		if (IS_ERR(folio)) {
			if (writes)
				iov_iter_revert(buffer, n);
			r = folio == ERR_PTR(-ENXIO) ? 0 : PTR_ERR(folio);
			break;
		}
		if (folio) {
			if (writes)
				memcpy_to_folio(folio, offset, detour, n);
			else
				memcpy_from_folio(detour, folio, offset, n);
			folio_unlock(folio);
			folio_put(folio);
		} else {
			/* What lies behind `hole_end` may have been appended since. */
			n = min(n, hole_end - call->ki_pos);
			memset(detour, 0, n);
		}
		if (!writes) {
			n = copy_to_iter(detour, n, buffer);
			r = n ? 0 : -EFAULT;
		}
		call->ki_pos += n;
		done += n;
		cond_resched();
	}
	free_page((unsigned long)detour);
	return done ?: r;
}

static ssize_t read_iter(struct kiocb *call, struct iov_iter *to)
{
	return copy(call, to, false);
}

/* The size grows after the data was written, so that no reader finds zeros in its place. */
static ssize_t write_and_extend(struct kiocb *call, struct iov_iter *from, bool reserves)
{
	struct inode *inode = file_inode(call->ki_filp);
	struct ssi_segment_change c = { .what = SSI_CHANGE_APPEND };
	ssize_t n = generic_write_checks(call, from);
	u64 offset;

	if (n <= 0)
		return n;
	if (ssi_seals_forbid_write(inode, call->ki_pos + n))
		return -EPERM;
	if (call->ki_flags & IOCB_APPEND) {
		c.end = reserves ? n : 0;
		n = change(inode, &c, &offset);
		if (n)
			return n;
		call->ki_pos = min_t(u64, offset, SSI_SEGMENT_MAX_BYTES);
		c = (struct ssi_segment_change){ .what = reserves ? SSI_CHANGE_UNRESERVE : 0,
						 .start = offset + iov_iter_count(from) };
	} else {
		c.what = 0;
	}
	n = c.start > SSI_SEGMENT_MAX_BYTES ? -EFBIG : copy(call, from, true);
	/* All members are told of a change, so the time of the last one is only right to the second. */
	if (n > 0 && (call->ki_pos > i_size_read(inode) || inode_get_mtime_sec(inode) != ktime_get_real_seconds()))
		c.what |= SSI_CHANGE_EXTEND;
	c.end = call->ki_pos;
	return (c.what ? change(inode, &c, NULL) : 0) ?: n > 0 ? generic_write_sync(call, n) : n;
}

static ssize_t write_iter(struct kiocb *call, struct iov_iter *from)
{
	struct inode *inode = file_inode(call->ki_filp);
	void *use = call->ki_filp->private_data;
	bool reserves = false;
	ssize_t r;

	if (!(call->ki_flags & IOCB_APPEND))
		return write_and_extend(call, from, false);
	if (down_write_killable(&inode->i_rwsem))
		return -EINTR;
	r = ssi_rs_segment_begin_append(use, &reserves);
	if (!r) {
		r = write_and_extend(call, from, reserves);
		ssi_rs_segment_end_append(use);
	}
	inode_unlock(inode);
	return r;
}

/* Fills the bytes from `start` up to `end` with zeros. They lie in one page. */
static int zero(struct inode *inode, void *use, loff_t start, loff_t end)
{
	struct folio *folio;

	if (start >= min(end, i_size_read(inode)))
		return 0;
	folio = ssi_segment_lock_page(inode, use, start >> PAGE_SHIFT, SSI_NEED_WRITE);
	if (IS_ERR(folio))
		return folio == ERR_PTR(-ENXIO) ? 0 : PTR_ERR(folio);
	folio_zero_range(folio, offset_in_page(start), end - start);
	folio_unlock(folio);
	folio_put(folio);
	return 0;
}

/* Gives these pages memory on this node, if there is room for all. */
static int allocate(struct inode *inode, pgoff_t first, pgoff_t last)
{
	u64 missing = last - first + 1;
	struct folio *folio;
	unsigned long index;

	xa_for_each_range(&inode->i_mapping->i_pages, index, folio, first, last) {
		missing--;
		cond_resched();
	}
	if (missing > ssi_segment_free_pages() + ssi_segment_reserved(inode))
		return -ENOSPC;
	for (index = first; index <= last; index++) {
		folio = fatal_signal_pending(current) ? ERR_PTR(-EINTR) : ssi_segment_get_page(inode, index);
		if (IS_ERR(folio))
			return PTR_ERR(folio);
		folio_put(folio);
		cond_resched();
	}
	return 0;
}

static long fallocate(struct file *f, int mode, loff_t start, loff_t length)
{
	struct ssi_segment_change c = { .what = SSI_CHANGE_EXTEND, .start = start, .end = start + length };
	const loff_t first_whole = min_t(loff_t, round_up(c.start, PAGE_SIZE), c.end);
	const loff_t last_part = max_t(loff_t, round_down(c.end, PAGE_SIZE), first_whole);
	struct inode *inode = file_inode(f);

	if (mode == (FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE)) {
		if (ssi_segment_is_sealed(inode, F_SEAL_WRITE))
			return -EPERM;
		c.what = SSI_CHANGE_PUNCH;
		return zero(inode, f->private_data, start, first_whole) ?:
		       zero(inode, f->private_data, last_part, c.end) ?: change(inode, &c, NULL);
	}
	if (mode & ~FALLOC_FL_KEEP_SIZE)
		return -EOPNOTSUPP;
	if (ssi_seals_forbid_size(inode, c.end))
		return -EPERM;
	return inode_newsize_ok(inode, c.end) ?: allocate(inode, start >> PAGE_SHIFT, (c.end - 1) >> PAGE_SHIFT) ?:
	       mode ? 0 : change(inode, &c, NULL);
}

/* Also for msync(2). All pages are saved together, so the range does not matter. */
static int sync(struct file *f, loff_t start, loff_t end, int only_data)
{
	return ssi_rs_segment_sync(f->private_data);
}

/* Locks would hold on one node only, and programs would not notice. */
static int no_lock(struct file *f, int command, struct file_lock *lock)
{
	return lock_is_unlock(lock) ? 0 : -ENOLCK;
}

const struct file_operations ssi_segment_file_fops = {
	.open = open,
	.release = release,
	.mmap = mmap,
	.read_iter = read_iter,
	.write_iter = write_iter,
	.splice_read = copy_splice_read,
	.splice_write = iter_file_splice_write,
	.llseek = llseek,
	.fallocate = fallocate,
	.fsync = sync,
	.lock = no_lock,
	.flock = no_lock,
};

/* What lies behind a new end in its page must be zero when the segment grows again. */
static int zero_behind(struct inode *inode, loff_t size)
{
	void *use;
	int r;

	if (!offset_in_page(size) || size >= i_size_read(inode) || ssi_segment_is_sealed(inode, F_SEAL_SHRINK))
		return 0;
	r = ssi_rs_segment_open(inode->i_ino, &use);
	if (!r) {
		r = zero(inode, use, size, round_up(size, PAGE_SIZE));
		ssi_rs_segment_close(use);
	}
	return r;
}

int ssi_segment_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *ia)
{
	static const u32 changes[][2] = {
		{ ATTR_MODE, SSI_CHANGE_MODE },	  { ATTR_UID, SSI_CHANGE_UID },	    { ATTR_GID, SSI_CHANGE_GID },
		{ ATTR_ATIME, SSI_CHANGE_ATIME }, { ATTR_MTIME, SSI_CHANGE_MTIME }, { ATTR_SIZE, SSI_CHANGE_RESIZE },
	};
	struct inode *inode = d_inode(dentry);
	struct ssi_segment_change c = {};
	int i, r;

	/* Each node has a top directory of its own, and all are equal. */
	if (inode->i_ino == SSI_SEGMENT_ROOT)
		return -EPERM;
	r = ssi_rs_segment_refresh(inode->i_ino) ?: setattr_prepare(idmap, dentry, ia);
	if (r)
		return r;
	for (i = 0; i < ARRAY_SIZE(changes); i++)
		c.what |= ia->ia_valid & changes[i][0] ? changes[i][1] : 0;
	/* The other fields are not initialised. */
	c.mode = ia->ia_valid & ATTR_MODE ? ia->ia_mode : 0;
	c.uid = ia->ia_valid & ATTR_UID ? from_kuid(&init_user_ns, ia->ia_uid) : 0;
	c.gid = ia->ia_valid & ATTR_GID ? from_kgid(&init_user_ns, ia->ia_gid) : 0;
	c.atime_ns = ia->ia_valid & ATTR_ATIME ? timespec64_to_ns(&ia->ia_atime) : 0;
	c.mtime_ns = ia->ia_valid & ATTR_MTIME ? timespec64_to_ns(&ia->ia_mtime) : 0;
	if (ia->ia_valid & ATTR_SIZE) {
		c.end = ia->ia_size;
		r = zero_behind(inode, ia->ia_size);
	}
	r = r ?: change(inode, &c, NULL);
	return r ?: c.what & SSI_CHANGE_UID ? ssi_aliases_follow(inode->i_ino) : 0;
}

/* A node does not know which pages the others have. Programs such as tar(1) would not read a file without blocks. */
int ssi_segment_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat, u32 wanted, unsigned int flags)
{
	generic_fillattr(&nop_mnt_idmap, wanted, d_inode(path->dentry), stat);
	stat->blocks = round_up(stat->size, PAGE_SIZE) / 512;
	return 0;
}

const struct inode_operations ssi_segment_file_iops = {
	.permission = ssi_segment_permission,
	.setattr = ssi_segment_setattr,
	.getattr = ssi_segment_getattr,
};
