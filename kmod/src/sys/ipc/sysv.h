/* SPDX-License-Identifier: GPL-2.0-only */
/* System V shared memory: what the kernel defines only in ipc/. */
#ifndef SSI_SYSV_H
#define SSI_SYSV_H

#include "../../../private/copies.h"

/* The place of its table in an IPC namespace. */
#define SSI_SYSV_MEMORIES 2

/* In its mode: it ends with its last attachment; it is not swapped. */
#define SHM_DEST 01000
#define SHM_LOCKED 02000

#endif
