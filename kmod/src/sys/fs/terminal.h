/* SPDX-License-Identifier: GPL-2.0-only */
/* The modes of a pseudoterminal, for sys/fs/terminal.rs. */
#ifndef SSI_TERMINAL_H
#define SSI_TERMINAL_H

#include <linux/fs.h>
#include "generated/shared.h"

void ssi_terminal_modes(struct file *f, struct ssi_terminal_modes *m);
void ssi_terminal_set_modes(struct file *f, const struct ssi_terminal_modes *m);

#endif
