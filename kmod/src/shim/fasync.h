/* SPDX-License-Identifier: GPL-2.0-only */
/* O_ASYNC on a file that is open on another node. */
#ifndef SSI_FASYNC_H
#define SSI_FASYNC_H

#include <linux/fs.h>

struct socket;

/* sys::fs::file::Fasync: the list of fasync_helper() for one file. */
struct ssi_fasync {
	struct fasync_struct *list;
	struct socket __rcu *socket;	/* if the file is a socket, which has a list of its own */
};

/* fasync.c */
bool ssi_fasync_is_on(struct ssi_fasync *a);
void ssi_fasync_send(struct ssi_fasync *a, u32 events);
int ssi_proxy_fasync(int fd, struct file *f, int on);

/* Implemented in sys/entry/files.rs. The last two may wait for the home of the file. */
struct ssi_fasync *ssi_rs_file_fasync(void *proxy);
void ssi_rs_file_start_signals(void *proxy);
void ssi_rs_file_signal_room(void *proxy);

#endif
