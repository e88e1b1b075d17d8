// SPDX-License-Identifier: GPL-2.0-only
/* The memory policies of threads and mappings. */
#include <linux/mempolicy.h>
#include <linux/mm.h>
#include <linux/sched/task.h>
#include "mm.h"

static_assert(sizeof(nodemask_t) <= sizeof_field(struct ssi_policy, nodes));

/* What get_mempolicy(2) would say. */
static bool describe(const struct mempolicy *from, struct ssi_policy *p)
{
	if (!from)
		return false;
	p->mode = from->mode | (from->flags & MPOL_MODE_FLAGS);
	p->home_node = from->home_node;
	if (from->flags & (MPOL_F_STATIC_NODES | MPOL_F_RELATIVE_NODES))
		memcpy(p->nodes, &from->w.user_nodemask, sizeof(nodemask_t));
	else if (from->mode != MPOL_LOCAL)
		memcpy(p->nodes, &from->nodes, sizeof(nodemask_t));
	return true;
}

bool ssi_policy_of_thread(struct task_struct *t, struct ssi_policy *p)
{
	guard(task_lock)(t);
	p->tid = t->pid;
	return describe(t->mempolicy, p);
}

/* That of the first mapping from `at` on that has one. */
bool ssi_policy_from(struct mm_struct *mm, u64 at, struct ssi_policy *p)
{
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, at);

	guard(mmap_read_lock)(mm);
	for_each_vma(vmi, vma) {
		p->start = vma->vm_start;
		p->end = vma->vm_end;
		if (describe(vma_policy(vma), p))
			return true;
	}
	return false;
}
