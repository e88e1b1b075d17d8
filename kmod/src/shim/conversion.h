/* SPDX-License-Identifier: GPL-2.0-only */
/* The functions that sys/mm/conversion.rs calls. */
#ifndef SSI_CONVERSION_H
#define SSI_CONVERSION_H

#include <linux/fs.h>
#include <linux/sched.h>

/* A mapping or a descriptor. */
struct ssi_use {
	struct file *file;
	u64 object, address;
};

/* sharers.c */
int ssi_memory_uses(struct task_struct *t, const u64 *objects, u32 object_count, struct ssi_use *found, int max,
		    u32 *patience_ms);
bool ssi_memory_is_observed(struct file *f);
bool ssi_memory_is_linkable(struct file *f);
bool ssi_memory_has_acl(struct file *f);
bool ssi_memory_alias_owner(struct file *f, u32 *uid);
u64 ssi_task_age_ns(struct task_struct *t);
bool ssi_same_user(struct task_struct *a, struct task_struct *b);

/* conversion.c */
u64 ssi_conversion_room(struct file *top);
int ssi_convert(struct file *top, struct task_struct *const *tasks, u32 task_count, struct file *const *files,
		u32 count, u64 end_ns, struct file **culprit);

#endif
