// SPDX-License-Identifier: GPL-2.0-only
/* Credentials. */
#include <linux/cred.h>
#include <linux/user_namespace.h>
#include "task.h"

/* A copy of the caller's credentials, but without supplementary groups. NULL if there is no memory. */
struct cred *ssi_creds_without_groups(void)
{
	struct group_info *none = groups_alloc(0);
	struct cred *new = none ? prepare_creds() : NULL;

	if (new)
		set_groups(new, none);
	if (none)
		put_group_info(none);
	return new;
}
