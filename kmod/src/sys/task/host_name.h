/* SPDX-License-Identifier: GPL-2.0-only */
/* bindgen can misplace fields of namespaces, so these are read in C. */
#include <linux/nsproxy.h>
#include <linux/utsname.h>

static inline void ssi_host_name(char *to)
{
	memcpy(to, init_uts_ns.name.nodename, __NEW_UTS_LEN);
}

static inline bool ssi_has_private_host_name(void)
{
	return !current->nsproxy || current->nsproxy->uts_ns != &init_uts_ns;
}
