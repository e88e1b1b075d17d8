/* SPDX-License-Identifier: GPL-2.0-only */
/* Entries of page tables for anonymous folios that are shared, as a fork makes them. The caller holds their lock. */
#ifndef SSI_ENTRY_H
#define SSI_ENTRY_H

#include "sys/compat.h"

static inline struct page *ssi_pfn_page(unsigned long pfn)
{
	return pfn_to_page(pfn);
}

static inline unsigned long ssi_migrate_entry(struct page *page)
{
	return migrate_pfn(page_to_pfn(page));
}

static inline bool ssi_node_has_memory(int node)
{
	return node_state(node, N_MEMORY);
}

/* Whether the reverse map of a folio leads to this mapping. */
static inline bool ssi_folio_suits(struct folio *folio, struct vm_area_struct *vma, unsigned long addr)
{
	return folio->mapping == (void *)vma->anon_vma->root + FOLIO_MAPPING_ANON && folio->index == linear_page_index(vma, addr);
}

static inline bool ssi_share_pte(struct vm_area_struct *vma, unsigned long addr, pte_t *pte, struct folio *folio)
{
	if (!atomic_inc_unless_negative(&folio->_mapcount))
		return false;
	folio_get(folio);
	percpu_counter_inc(&vma->vm_mm->rss_stat[MM_ANONPAGES]);
	set_pte_at(vma->vm_mm, addr, pte, folio_mk_pte(folio, vma->vm_page_prot));
	return true;
}

static inline unsigned long *ssi_vma_flags(struct vm_area_struct *vma)
{
	return (unsigned long *)&vma->vm_flags;
}

#endif
