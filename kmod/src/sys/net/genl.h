/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_GENL_H
#define SSI_GENL_H

#include <linux/types.h>

struct genl_info;

int ssi_genl_register(const char *name, u32 version, const char *events, u8 commands);
void ssi_genl_unregister(void);
int ssi_genl_answer(const struct genl_info *request, const void *attributes, size_t len);
int ssi_genl_multicast(u8 cmd, const void *attributes, size_t len);

/* Implemented in sys/entry/mod.rs. */
int ssi_rs_request(const struct genl_info *request, u8 cmd, const void *attributes, size_t len);

#endif
