/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef SSI_NET_H
#define SSI_NET_H

#include <linux/types.h>

struct socket;

int ssi_sock_is_tcp(struct socket *sock);
int ssi_sock_is_established(struct socket *sock);
void ssi_sock_adopt(struct socket *sock, unsigned int send_ms, unsigned int notsent);
void ssi_sock_open_window(struct socket *sock, u32 bytes);
int ssi_sock_leave_cgroup(struct socket *sock);

#endif
