/* SPDX-License-Identifier: GPL-2.0-only */
#include <linux/io_uring_types.h>
