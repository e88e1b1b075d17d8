/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_SOCKET_H
#define SSI_SOCKET_H

#include <linux/types.h>
#include "generated/shared.h"

struct file;
struct sock;

/* Those flags of a socket that getsockopt(2) shows. */
#define SSI_SOCKET_FLAGS (BIT(SOCK_KEEPOPEN) | BIT(SOCK_LINGER) | BIT(SOCK_BROADCAST) | BIT(SOCK_URGINLINE) | \
			  BIT(SOCK_RCVTSTAMP) | BIT(SOCK_RCVTSTAMPNS) | BIT(SOCK_TSTAMP_NEW) | BIT(SOCK_DBG) | \
			  BIT(SOCK_LOCALROUTE) | BIT(SOCK_RCVMARK) | BIT(SOCK_RCVPRIORITY) | BIT(SOCK_RXQ_OVFL) | \
			  BIT(SOCK_WIFI_STATUS) | BIT(SOCK_NOFCS) | BIT(SOCK_SELECT_ERR_QUEUE))

/* How much waits in a unix socket. */
struct ssi_queue_size {
	size_t messages, files, bytes;
};

/* socket.c: the largest buffer that a socket may have */
#define SSI_SOCKET_BYTES (32 << 20)
void ssi_socket_look(struct file *f, struct ssi_own *o);
void ssi_socket_get(struct file *f, struct ssi_socket_end *e);
int ssi_socket_set(struct file *f, const struct ssi_socket_end *e);
void ssi_peer_get(struct sock *sk, u32 *pid, u32 *uid, u32 *gid);
void ssi_peer_set(struct sock *sk, u32 pid, u32 uid, u32 gid);
void ssi_socket_set_peer(struct file *f, const struct ssi_socket_end *e);
int ssi_socket_bytes(struct file *f);
bool ssi_socket_has_files(struct file *f);
int ssi_socket_queue(struct file *f, struct ssi_queue_size *size, struct ssi_message *messages, struct file **files, u8 *data);

/* listener.c */
bool ssi_listener_get(struct file *f, struct ssi_listener *l);
struct file *ssi_listener_new(int type, const struct ssi_listener *l);

#endif
