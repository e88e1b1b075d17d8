// SPDX-License-Identifier: GPL-2.0-only
/* The functions through which the Rust layer uses macros and inline functions. It stands for rust/helpers/helpers.c. */
#include <linux/mm.h>
#include <linux/vmalloc.h>
#include "sys/compat.h"

#define __rust_helper

#include "linux/rust/helpers/atomic.c"
#include "linux/rust/helpers/atomic_ext.c"
#include "linux/rust/helpers/barrier.c"
#include "linux/rust/helpers/bug.c"
#include "linux/rust/helpers/build_assert.c"
#include "linux/rust/helpers/build_bug.c"
#include "linux/rust/helpers/completion.c"
#include "linux/rust/helpers/cred.c"
#include "linux/rust/helpers/err.c"
#include "linux/rust/helpers/fs.c"
#include "linux/rust/helpers/mm.c"
#include "linux/rust/helpers/mutex.c"
#include "linux/rust/helpers/page.c"
#include "linux/rust/helpers/pid_namespace.c"
#include "linux/rust/helpers/rbtree.c"
#include "linux/rust/helpers/rcu.c"
#include "linux/rust/helpers/refcount.c"
#include "linux/rust/helpers/signal.c"
#include "linux/rust/helpers/spinlock.c"
#include "linux/rust/helpers/string.c"
#include "linux/rust/helpers/sync.c"
#include "linux/rust/helpers/task.c"
#include "linux/rust/helpers/time.c"
#include "linux/rust/helpers/uaccess.c"
#include "linux/rust/helpers/wait.c"
#include "linux/rust/helpers/workqueue.c"

/* The three allocators. Not every kernel takes a NUMA node or more alignment than a page, and the module asks for neither. */
void *rust_helper_krealloc_node_align(const void *old, size_t bytes, unsigned long align, gfp_t flags, int node)
{
	return krealloc(old, bytes, flags);
}

void *rust_helper_kvrealloc_node_align(const void *old, size_t bytes, unsigned long align, gfp_t flags, int node)
{
	return WARN_ON_ONCE(align > PAGE_SIZE) ? NULL : kvrealloc(old, bytes, flags);
}

void *rust_helper_vrealloc_node_align(const void *old, size_t bytes, unsigned long align, gfp_t flags, int node)
{
	if (old)
		return rust_helper_kvrealloc_node_align(old, bytes, align, flags, node);
	return !bytes || WARN_ON_ONCE(align > PAGE_SIZE) ? NULL : __vmalloc(bytes, flags);
}

void rust_helper_zap_vma_range(struct vm_area_struct *vma, unsigned long at, unsigned long bytes)
{
	zap_vma_range(vma, at, bytes);
}
