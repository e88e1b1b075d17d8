/* SPDX-License-Identifier: GPL-2.0-only */
/*
 * Headers of the kernel from which Rust may name anything as c::NAME. So it may from all that a header in src/ includes.
 * A struct that kernel::bindings has without its fields becomes a type of its own as soon as one of them defines it.
 */
#include <linux/cgroup.h>
#include <linux/cred.h>
#include <linux/file.h>
#include <linux/filelock.h>
#include <linux/fprobe.h>
#include <linux/fs.h>
#include <linux/fileattr.h>
#include <linux/fs_context.h>
#include <linux/ipc_namespace.h>
#include <linux/jhash.h>
#include <linux/lz4.h>
#include <linux/memcontrol.h>
#include <linux/mm.h>
#include <linux/mount.h>
#include <linux/pagemap.h>
#include <linux/pipe_fs_i.h>
#include <linux/poll.h>
#include <linux/pseudo_fs.h>
#include <linux/sched/signal.h>
#include <linux/statfs.h>
#include <linux/time_namespace.h>
#include <linux/tty.h>
#include <linux/unistd.h>
#include <linux/vmalloc.h>
#include <linux/xattr.h>
#include <net/sock.h>
#include <uapi/linux/sched/types.h>
#include <uapi/linux/tls.h>
#include "../proc/view.h"
