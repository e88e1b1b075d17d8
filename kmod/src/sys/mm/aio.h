/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_AIO_H
#define SSI_AIO_H

#include <linux/mm_types.h>
#include "generated/shared.h"

struct ssi_aio_use {
	/* The file of the ring, as ssi_own_key() names it. */
	u64 file_key;
	/* Whether requests are under way, and whether one of them waits for an event that may never come. */
	bool is_busy, waits;
};

int ssi_aio_next(struct mm_struct *mm, u32 index, struct ssi_aio *a, struct ssi_aio_use *use);
int ssi_aio_resume(u32 index, const struct ssi_aio *a);

#endif
