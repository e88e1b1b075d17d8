/* SPDX-License-Identifier: GPL-2.0-only */
/* bindgen can misplace what follows the struct ns_common of a namespace, so these fields are read in C. */
#include <linux/ipc_namespace.h>
#include <linux/time_namespace.h>
#include <linux/utsname.h>
#include <uapi/linux/msg.h>
#include <uapi/linux/shm.h>

static_assert(UCOUNT_RLIMIT_COUNTS == 4);

struct ssi_user_ns_fields {
	unsigned long *flags;
	long *counts, *limits;
	bool has_objects;
};

static inline void ssi_user_ns_look(struct user_namespace *ns, struct ssi_user_ns_fields *to)
{
	*to = (typeof(*to)){ &ns->flags, ns->ucount_max, ns->rlimit_max, ns->binfmt_misc || ns->user_keyring_register };
}

static inline u32 ssi_ns_number(const void *common)
{
	return ((const struct ns_common *)common)->inum;
}
