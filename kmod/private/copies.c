// SPDX-License-Identifier: GPL-2.0-only
/* The debug information of this file tells `check` how the compiler lays out the copies. */
#include "copies.h"
