// SPDX-License-Identifier: GPL-2.0-only
/* Private mappings of a file on another node, like those that a program makes of its libraries. Their pages are read from there. */
#include <linux/bvec.h>
#include <linux/fs.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/uio.h>
#include "sys/fs/file.h"

static int proxy_read_folio(struct file *f, struct folio *folio)
{
	struct bio_vec page;
	struct iov_iter to;
	ssize_t r = f ? 0 : -EIO;
	size_t n = 0;

	while (!r && n < folio_size(folio)) {
		bvec_set_folio(&page, folio, folio_size(folio) - n, n);
		iov_iter_bvec(&to, ITER_DEST, &page, 1, page.bv_len);
		r = ssi_rs_file_read(f->private_data, f, folio_pos(folio) + n, &to);
		if (r <= 0)
			break;
		n += r;
		r = 0;
	}
	if (!r)
		folio_zero_segment(folio, n, folio_size(folio));
	folio_end_read(folio, !r);
	return r < 0 ? r : 0;
}

const struct address_space_operations ssi_proxy_aops = {
	.read_folio = proxy_read_folio,
};

/* Takes the size at home, and drops the pages that were read. Answers may overtake each other, so a mapped file only grows. */
static int catch_up(struct inode *inode, void *proxy)
{
	struct ssi_attr a;
	int r = ssi_rs_file_getattr(proxy, &a);

	if (r)
		return r;
	spin_lock(&inode->i_lock);
	if (a.size > i_size_read(inode) || !mapping_mapped(inode->i_mapping))
		i_size_write(inode, a.size);
	spin_unlock(&inode->i_lock);
	invalidate_inode_pages2(inode->i_mapping);
	return 0;
}

/* The caller has changed the content or the size of the file, which its mappings must show. */
void ssi_proxy_changed(struct inode *inode, void *proxy)
{
	if (mapping_mapped(inode->i_mapping))
		catch_up(inode, proxy);
}

int ssi_proxy_mmap(struct file *f, struct vm_area_struct *vma)
{
	if (vma->vm_flags & VM_MAYSHARE)
		return -ENODEV;
	return catch_up(file_inode(f), f->private_data) ?: generic_file_readonly_mmap(f, vma);
}
