/* SPDX-License-Identifier: GPL-2.0-only */
/* What futex.rs needs of the kernel's macros and nameless fields. */
#ifndef SSI_FUTEX_H
#define SSI_FUTEX_H

#include <linux/ftrace.h>
#include <linux/futex.h>
#include <linux/uaccess.h>
#include <asm/futex.h>
#include <asm/unistd_32_ia32.h>

static inline bool ssi_futex_has_value(u64 address, u32 value)
{
	u32 found;

	return !get_user(found, (u32 __user *)address) && found == value;
}

static inline u64 ssi_futex_restarted(u32 *value, u32 *bitset)
{
	*value = current->restart_block.futex.val;
	*bitset = current->restart_block.futex.bitset;
	return (u64)current->restart_block.futex.uaddr;
}

#endif
