// SPDX-License-Identifier: GPL-2.0-only
/* Memory that the module's own threads allocate for a program. sys/mm/charge.rs describes these functions. */
#include <linux/memcontrol.h>
#include <linux/sched/mm.h>
#include "mm.h"
#include "shim/filling.h"

struct mem_cgroup *ssi_payer_of(struct mm_struct *mm)
{
	return get_mem_cgroup_from_mm(mm);
}

struct mem_cgroup *ssi_payer_of_filling(struct ssi_filling *f)
{
	if (f->payer)
		css_get(&f->payer->css);
	return f->payer;
}

struct mem_cgroup *ssi_payer_swap(struct mem_cgroup *payer)
{
	return set_active_memcg(payer);
}

u64 ssi_payer_limit(struct mem_cgroup *payer)
{
	unsigned long pages = PAGE_COUNTER_MAX;

	for (; payer; payer = parent_mem_cgroup(payer))
		pages = min3(pages, READ_ONCE(payer->memory.max), READ_ONCE(payer->memory.high));
	return pages;
}

/* With __GFP_HIGH a cgroup may exceed its limit. The reserves of the machine are not meant. */
struct page *ssi_page_charged(void)
{
	return ssi_has_plenty(NULL) ? alloc_page(GFP_NOWAIT | __GFP_HIGH | __GFP_NOMEMALLOC | __GFP_ACCOUNT) : NULL;
}
