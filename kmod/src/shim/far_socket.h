/* SPDX-License-Identifier: GPL-2.0-only */
/* Calls on sockets of another node. */
#ifndef SSI_FAR_SOCKET_H
#define SSI_FAR_SOCKET_H

#include <linux/socket.h>
#include <linux/types.h>
#include "generated/shared.h"

struct file;

/* Those flags of a socket that getsockopt(2) shows. */
#define SSI_SOCKET_FLAGS (BIT(SOCK_KEEPOPEN) | BIT(SOCK_LINGER) | BIT(SOCK_BROADCAST) | BIT(SOCK_URGINLINE) | \
			  BIT(SOCK_RCVTSTAMP) | BIT(SOCK_RCVTSTAMPNS) | BIT(SOCK_TSTAMP_NEW) | BIT(SOCK_DBG) | \
			  BIT(SOCK_LOCALROUTE) | BIT(SOCK_RCVMARK) | BIT(SOCK_RCVPRIORITY) | BIT(SOCK_RXQ_OVFL) | \
			  BIT(SOCK_WIFI_STATUS) | BIT(SOCK_NOFCS) | BIT(SOCK_SELECT_ERR_QUEUE))

/* The argument of SSI_SOCKET_LOOK that neither takes an error nor gives one back. */
#define SSI_KEEP_ERROR U32_MAX

/* The most that one call sends. Its frame fits into 128 KiB: the kernel would round a little more up to twice as much, and clear it. */
#define SSI_SOCKET_SENT (120 * 1024)

/* One call, with room for its result. */
struct ssi_socket_call {
	u32 op;
	u32 flags;				/* MSG_*, or a plain argument */
	u32 option;				/* a socket option, the number of an ioctl, or whether a receiver would wait */
	u32 name_bytes, control_bytes, data_bytes;	/* given, then returned */
	u32 control_room, data_room;		/* how much may be returned */
	u32 flags_or_protocol;			/* returned: MSG_*, or the protocol of a new socket */
	u32 personal;				/* whether it depends on the process that calls it */
	u32 uid, gid;				/* whose rights the caller has */
	u64 capabilities;			/* its effective ones */
	u64 accepted;				/* returned: ID of a new socket */
	struct ssi_socket_facts facts;		/* returned */
	struct sockaddr_storage name;
	u8 *control, *data;
	struct file **files;			/* those whose descriptors are in control messages, each with a reference */
	u64 file_count;				/* given, then returned */
};

/* How many files one message can carry: SCM_MAX_FD. */
#define SSI_SOCKET_FILES 253

/* far_socket.c: on the node that uses the socket. */
int ssi_far_sockets_open(void);
void ssi_far_sockets_close(void);
struct file *ssi_far_socket_new(int family, int type, int protocol, u32 flags, void *proxy);
void *ssi_far_socket_proxy(struct file *f);
int ssi_far_socket_settle(struct file *f);

/* passed_files.c: descriptors in control messages. */
int ssi_passed_add(struct ssi_socket_call *c, struct file *f);
int ssi_passed_take(struct ssi_socket_call *c, int given);
int ssi_passed_give(struct ssi_socket_call *c, int cloexec);
void ssi_passed_close(struct ssi_socket_call *c);
void ssi_passed_put(struct ssi_socket_call *c);

/* home_socket.c: on the node that has it. */
u32 ssi_socket_family(struct file *f, u32 *type_and_protocol);
long ssi_socket_carry_out(struct file *f, struct ssi_socket_call *c, u64 scratch, struct file **accepted);
struct file *ssi_socket_create(int family, int type, int protocol, u32 uid, u32 gid, u64 capabilities);
const struct cred *ssi_socket_act_as(u32 uid, u32 gid, u64 capabilities);
u32 ssi_socket_prefetch(struct file *f, u32 bytes);
int ssi_socket_waiting_if_unshared(struct file *f);
u32 ssi_socket_copy_waiting(struct file *f, u32 skipped, u8 *to, u32 room);
bool ssi_socket_has_memory_limit(struct file *f);
void ssi_socket_close_soon(struct file *f);

/* Implemented in sys/entry/files.rs. */
long ssi_rs_socket_call(void *proxy, struct file *f, struct ssi_socket_call *c);
void *ssi_rs_socket_accepted(void *proxy, u64 id);

#endif
