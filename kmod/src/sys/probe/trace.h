/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_TRACE_H
#define SSI_TRACE_H

#include <linux/types.h>

struct pt_regs;
struct tracepoint;

struct tracepoint *ssi_tracepoint_find(const char *name);
void ssi_tracepoint_synchronize(void);

int ssi_call_is_native(void);
void ssi_call_skip(struct pt_regs *regs, long ax);
void ssi_call_again(long number);
void ssi_call_arguments(u64 *two);
int ssi_call_flags(struct pt_regs *regs, int indirect, u64 *flags);

#endif
