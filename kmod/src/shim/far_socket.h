/* SPDX-License-Identifier: GPL-2.0-only */
/* Calls on sockets of another node. Records and numbers that are also defined in proto/file/socket.rs. */
#ifndef SSI_FAR_SOCKET_H
#define SSI_FAR_SOCKET_H

#include <linux/socket.h>
#include <linux/types.h>

struct file;

/* Those flags of a socket that getsockopt(2) shows. */
#define SSI_SOCKET_FLAGS (BIT(SOCK_KEEPOPEN) | BIT(SOCK_LINGER) | BIT(SOCK_BROADCAST) | BIT(SOCK_URGINLINE) | \
			  BIT(SOCK_RCVTSTAMP) | BIT(SOCK_RCVTSTAMPNS) | BIT(SOCK_TSTAMP_NEW) | BIT(SOCK_DBG) | \
			  BIT(SOCK_LOCALROUTE) | BIT(SOCK_RCVMARK) | BIT(SOCK_RCVPRIORITY) | BIT(SOCK_RXQ_OVFL) | \
			  BIT(SOCK_WIFI_STATUS) | BIT(SOCK_NOFCS) | BIT(SOCK_SELECT_ERR_QUEUE))

/* proto::file::SocketOp */
enum { SSI_SOCKET_LOOK, SSI_SOCKET_SEND, SSI_SOCKET_RECEIVE, SSI_SOCKET_BIND, SSI_SOCKET_CONNECT, SSI_SOCKET_LISTEN,
       SSI_SOCKET_ACCEPT, SSI_SOCKET_NAME, SSI_SOCKET_SHUTDOWN, SSI_SOCKET_SET, SSI_SOCKET_GET, SSI_SOCKET_IOCTL };

/* The argument of SSI_SOCKET_LOOK that neither takes an error nor gives one back. */
#define SSI_KEEP_ERROR U32_MAX

/* The same as MAX_MESSAGE_BYTES and MAX_CONTROL_BYTES there. */
#define SSI_SOCKET_DATA (128 * 1024)
#define SSI_SOCKET_CONTROL 4096
/* The most that one call sends. Its frame fits into 128 KiB: the kernel would round a little more up to twice as much, and clear it. */
#define SSI_SOCKET_SENT (120 * 1024)

/* What getsockopt(SOL_SOCKET) reads from the socket here, without asking anybody. */
struct ssi_socket_facts {
	u64 flags;
	s64 rcvtimeo_ms, sndtimeo_ms;		/* negative for none */
	s32 error, state, sndbuf, rcvbuf, rcvlowat, priority, mark, linger, interface;
	u32 reuse, accepts;
	u32 peer_pid, peer_uid, peer_gid;
	u64 cookie, pacing;			/* a cookie of 0: nobody has asked for it */
	u32 sums, locks;			/* what SO_NO_CHECK and SO_BUF_LOCK say */
	u32 stamps;
	s32 clock, peek_off, polls;
};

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
