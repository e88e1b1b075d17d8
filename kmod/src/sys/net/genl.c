// SPDX-License-Identifier: GPL-2.0-only
/*
 * The generic netlink family: its registration, and messages as bytes. This is in C because the Rust bindings have no
 * generic netlink before Linux 7.3.
 */
#include <linux/module.h>
#include <net/genetlink.h>
#include "genl.h"

/* More than the number of commands; ssi_genl_register() checks this. */
static struct genl_small_ops operations[32] __ro_after_init;
/* Events contain processes of all users, so only CAP_SYS_ADMIN may listen. */
static struct genl_multicast_group group __ro_after_init = { .flags = GENL_MCAST_CAP_SYS_ADMIN };

static struct genl_family family __ro_after_init = {
	.module = THIS_MODULE,
	.parallel_ops = true,
	.small_ops = operations,
	.mcgrps = &group,
	.n_mcgrps = 1,
};

static int doit(struct sk_buff *skb, struct genl_info *info)
{
	/*
	 * A program that may command the module can take over any process, and be root on every node. The core requires
	 * only CAP_NET_ADMIN, which containers that share the host's network also have.
	 */
	if (!netlink_capable(skb, CAP_SYS_ADMIN))
		return -EPERM;
	/* The core has checked that the message contains both headers. */
	return ssi_rs_request(info, info->genlhdr->cmd, genlmsg_data(info->genlhdr), genlmsg_len(info->genlhdr));
}

/* The commands have the numbers 1 to `commands`; `events` is the name of the multicast group. */
int ssi_genl_register(const char *name, u32 version, const char *events, u8 commands)
{
	int i;

	if (commands > ARRAY_SIZE(operations))
		return -EINVAL;
	for (i = 0; i < commands; i++)
		operations[i] = (struct genl_small_ops){ .doit = doit, .cmd = i + 1, .flags = GENL_ADMIN_PERM };
	strscpy(group.name, events);
	strscpy(family.name, name);
	family.version = version;
	family.n_small_ops = commands;
	/* Otherwise the core refuses all attributes of commands without a policy. */
	family.resv_start_op = commands + 1;
	return genl_register_family(&family);
}

void ssi_genl_unregister(void)
{
	genl_unregister_family(&family);
}

static struct sk_buff *message(u32 portid, u32 seq, u8 cmd, const void *attributes, size_t len)
{
	struct sk_buff *skb = genlmsg_new(len, GFP_KERNEL);
	void *header;

	if (!skb)
		return NULL;
	header = genlmsg_put(skb, portid, seq, &family, 0, cmd);
	if (!header) {
		nlmsg_free(skb);
		return NULL;
	}
	skb_put_data(skb, attributes, len);
	genlmsg_end(skb, header);
	return skb;
}

/* Answers a request that is being handled, with the same command. */
int ssi_genl_answer(const struct genl_info *request, const void *attributes, size_t len)
{
	struct sk_buff *skb = message(request->snd_portid, request->snd_seq, request->genlhdr->cmd, attributes, len);

	return skb ? genlmsg_unicast(genl_info_net(request), skb, request->snd_portid) : -ENOMEM;
}

/* Sends an event to all listeners; -ESRCH if there is none. */
int ssi_genl_multicast(u8 cmd, const void *attributes, size_t len)
{
	struct sk_buff *skb = message(0, 0, cmd, attributes, len);

	return skb ? genlmsg_multicast(&family, skb, 0, 0, GFP_KERNEL) : -ENOMEM;
}
