/* SPDX-License-Identifier: GPL-2.0-only */
/* Parameters that only builds for tests have. */
#ifndef SSI_BREAK_H
#define SSI_BREAK_H

extern unsigned int ssi_break, ssi_no_memory, ssi_most_numbers, ssi_renew_records, ssi_next;

#endif
