/* SPDX-License-Identifier: GPL-2.0-only */
/* Open files, and the proxies of files of other nodes. */
#ifndef SSI_FILE_H
#define SSI_FILE_H

#include <linux/types.h>
#include <linux/wait.h>
#include "generated/shared.h"

struct cred;
struct file;
struct file_lease;
struct iov_iter;
struct mnt_idmap;
struct sock;
struct task_struct;
struct termios2;
struct vfsmount;
struct vm_area_struct;
struct winsize;

/* The position of every proxy file. No real file reaches it, and no program chooses it for a large offset. */
#define SSI_POSITION 0x1d5e000000000000LL

/* Whether this is that position. After a copy, the kernel has added the number of bytes to it. */
static inline bool ssi_is_own_position(loff_t pos)
{
	return pos >> 48 == SSI_POSITION >> 48;
}

bool ssi_is_attached(struct file *f);
int ssi_pipe_peek(struct file *f, char *to, int max);
struct file *ssi_file_in_memory(const char *path, u64 bytes);
u32 ssi_file_seals(struct file *f);
void ssi_file_seal(struct file *f, u32 seals);
void ssi_file_only_read(struct file *f);
struct file *ssi_fd_remove(u32 fd, int *cloexec);
bool ssi_is_nameless(struct file *f);
u32 ssi_files_of(struct file *f, bool shared);
u64 ssi_own_key(const void *object);
struct pipe_inode_info *ssi_fifo_pipe(struct file *f);
struct task_struct *ssi_idle_start(void);
u32 ssi_uses(struct file *f);
int ssi_shared_name(struct file *f, char *to, int max);
int ssi_shared_name_of(struct vfsmount *mnt, struct inode *inode, char *to, int max);
void ssi_names_delete(struct vfsmount *mnt, struct inode *inode);
u32 ssi_shared_files(struct file *f);
bool ssi_name_hide(struct file *f);
void ssi_name_show(struct file *f);
void ssi_name_delete(struct file *f);
u32 ssi_file_watchers(struct file *f);
bool ssi_file_is_on_nfs(struct file *f);

/* epoll.c */
u32 ssi_epoll_reported(struct file *epoll, struct file *f, u32 fd);
void ssi_epoll_silence(u32 epoll, u32 file, u32 fd, bool is_spent, u32 reported);

/* inotify.c */
bool ssi_is_inotify(struct file *f);
void ssi_inotify_watch(struct file *f, u32 from, struct file *top, struct ssi_inotify_entry *e, char *path, int max);
int ssi_inotify_events(struct file *f, u8 *to, int max);
int ssi_inotify_queue(struct file *f, const struct ssi_inotify_entry *e, const char *name);
u32 ssi_inotify_next(struct file *f);
void ssi_inotify_set_next(struct file *f, u32 wd);
int ssi_inotify_swap_users(struct file *f, struct file *other);

/* terminal.c */
struct tty_struct;
struct tty_struct *ssi_terminal_mine(void);
void ssi_terminal_hold(struct tty_struct *tty);
void ssi_terminal_put(struct tty_struct *tty);
u64 ssi_terminal_key(struct tty_struct *tty);
u64 ssi_terminal_key_of(struct file *f);
void ssi_terminal_look(struct tty_struct *tty, struct ssi_terminal *s);
void ssi_terminal_device(struct file *master, struct ssi_terminal *s);
void ssi_terminal_set(struct tty_struct *tty, const struct ssi_terminal *s);
void ssi_terminal_resize(struct tty_struct *tty, const struct ssi_terminal *s);
void ssi_terminal_type(struct tty_struct *tty, const u8 *text, int n);
int ssi_terminal_take(struct file *f, u8 *to, int max);
int ssi_terminal_open(struct file **ends, int index, int take);
void ssi_terminal_own(struct file *f, struct ssi_own *o);
u64 ssi_terminal_pair_of_task(struct task_struct *t, int *leads);
void ssi_terminal_join(struct file *f, int leads);
void ssi_terminal_forget(struct file *f);
struct tty_struct *ssi_terminal_of_file(struct file *f);
void ssi_terminal_hang_up(struct file *master);
int ssi_terminal_wait(struct file *f);

struct ssi_fd {
	u64 file;
	u32 fd, cloexec;
};

enum { SSI_LOCKED_BY_FILE = 1, SSI_LOCKED_BY_PROCESS = 2, SSI_LOCKED_ASYNC = 4, SSI_LOCKED_LEASE = 8 };

/* file.c */
int ssi_fds_get(struct task_struct *t, struct ssi_fd *v, int max);
void ssi_fds_close_keeping_locks(void);
void ssi_fds_close(void);
int ssi_fd_take(int cloexec);
void ssi_fd_drop(int fd);
void ssi_fd_install(int fd, struct file *file);
u64 ssi_fd_limit(u64 limit);
void ssi_filp_get(struct file *f);
void ssi_filp_put(struct file *f);
void ssi_filp_put_now(struct file *f);
struct file *ssi_filp_open(const char *path, int flags);
struct file *ssi_filp_open_here(const char *path, int flags);
int ssi_file_look(struct task_struct *t, struct file *f, struct ssi_file_facts *r, char *path, int len);
u32 ssi_file_flags(struct file *f);
u32 ssi_file_user(struct file *f);
u32 ssi_file_set_flags(struct file *f, u32 value, u32 mask);

/* directory.c */
int ssi_directory_seek(struct file *f, s64 pos);
s64 ssi_directory_rest(struct file *f);
int ssi_directory_finish(struct file *f);

/* file_lock.c */
u32 ssi_locks_of(struct file *f, fl_owner_t owner);
int ssi_file_lock(struct file *f, struct ssi_lock *l);
int ssi_file_lock_for(struct file *f, struct ssi_lock *l, fl_owner_t owner, u32 pid);
int ssi_locks_refer_to(struct file *f, fl_owner_t owner);
void ssi_locks_end(struct file *f, fl_owner_t owner);
int ssi_fd_exists(struct file *f);
int ssi_fd_keep(struct file *f);
void ssi_fd_closed(struct file *f, int last);
void ssi_fds_close_unlocked(void);
int ssi_task_has_locks(struct task_struct *t);

/* fcntl.c */
void ssi_fcntl_share_later(struct file *f, u32 cmd, u64 arg);

/* file_signals.c */
void ssi_file_signals_get(struct file *f, struct ssi_file_signals *r);
int ssi_file_set_signal(struct file *f, u32 signal);
int ssi_file_set_owner(struct file *f, u32 type, u32 owner);
int ssi_file_name_owner(struct file *f, u32 type, u32 nr);
void ssi_file_signals_end(struct file *f);
int ssi_proxy_setlease(struct file *f, int type, struct file_lease **lease, void **priv);

/* pipe.c */
long ssi_pipe_size(struct file *f);

/* proxy.c */
bool ssi_is_regular_proxy(const struct file *f);
void *ssi_file_proxy(struct file *f);
/* Says in /proc/PID/fdinfo on which node a file is open. */
void ssi_show_node(struct seq_file *m, void *proxy);
struct file *ssi_proxy_new(const char *name, u32 mode, u32 uid, u32 gid, u32 major, u32 minor,
			   u32 flags, u32 can, void *proxy);
void ssi_poll_wake(wait_queue_head_t *head, u32 events);
size_t ssi_iter_count(struct iov_iter *i);
size_t ssi_iter_from(void *to, size_t n, struct iov_iter *i);
size_t ssi_iter_to(const void *from, size_t n, struct iov_iter *i);
void ssi_iter_revert(struct iov_iter *i, size_t n);
int ssi_iter_writable(const struct iov_iter *i, size_t n);
u32 ssi_caller_tgid(void);
bool ssi_caller_polls(void);
int ssi_caller_read(void *to, u64 from, size_t n);
int ssi_caller_text(char *to, u64 from, int n);
struct file *ssi_caller_file(u32 fd);
void ssi_raise(int sig);
int ssi_tty_signals(void);

/* proxy_detour.c */
int ssi_lock_as_given(struct file *f, struct ssi_lock *l);
int ssi_detours_open(void);
void ssi_detours_close(void);

/* proxy_mapping.c */
extern const struct address_space_operations ssi_proxy_aops;
int ssi_proxy_mmap(struct file *f, struct vm_area_struct *vma);
void ssi_proxy_changed(struct inode *inode, void *proxy);

/* operation.c */
#define SSI_ATTR_BITS 8
extern const u32 ssi_attr_bits[SSI_ATTR_BITS];
ssize_t ssi_file_read(struct file *f, void *buf, size_t n, s64 pos);
ssize_t ssi_file_read_to(struct file *f, u64 to, size_t n);
ssize_t ssi_file_write(struct file *f, const void *buf, size_t n, s64 pos, int how);
ssize_t ssi_file_send(struct file *in, loff_t from, struct file *out, loff_t to, size_t n);
int ssi_file_touch(struct file *f, s64 pos, int how);
s64 ssi_file_seek(struct file *f, s64 offset, int whence);
int ssi_file_fsync(struct file *f, s64 start, s64 end, int datasync);
int ssi_file_flush(struct file *f);
int ssi_file_fallocate(struct file *f, int mode, s64 offset, s64 len);
int ssi_file_getattr(struct file *f, struct ssi_attr *a);
int ssi_attr_kills(struct mnt_idmap *idmap, struct inode *inode, u32 valid);
int ssi_file_setattr(struct file *f, const struct ssi_setattr *a);
long ssi_file_ioctl(struct file *f, u32 cmd, u64 arg);
int ssi_tty_termios(struct file *f, struct termios2 *to);
int ssi_tty_winsize(struct file *f, struct winsize *to);
int ssi_pipe_bytes(struct file *f);
const struct cred *ssi_creds_of_file(struct file *f);
const struct cred *ssi_creds_of_task(struct task_struct *t);
void ssi_creds_revert(const struct cred *old);
int ssi_take_signal(int sig);
void *ssi_watch_new(struct file *f, u64 id);
void ssi_watch_free(void *watch);
int ssi_file_await(struct file *f, u32 events, u32 ms);
u32 ssi_file_poll(struct file *f);

/* Implemented in sys/entry/files.rs. */
ssize_t ssi_rs_file_read(void *proxy, struct file *f, s64 pos, struct iov_iter *to);
ssize_t ssi_rs_file_write(void *proxy, struct file *f, s64 pos, int how, struct iov_iter *from);
u32 ssi_rs_file_poll(void *proxy, struct file *f, u32 events, int notify);
long ssi_rs_file_ioctl(void *proxy, struct file *f, u32 cmd, u64 arg);
s64 ssi_rs_file_fcntl(void *proxy, struct file *f, u32 cmd, u64 arg, s64 here);
bool ssi_rs_file_can_splice(void *proxy);
ssize_t ssi_rs_file_splice(void *proxy, u32 number, const u64 *arguments);
s64 ssi_rs_file_seek(void *proxy, struct file *f, s64 offset, int whence);
s64 ssi_rs_file_position(void *proxy);
int ssi_rs_file_lock_from(void *proxy, struct file *f, int whence, s64 start, s64 len, struct ssi_lock *l);
ssize_t ssi_rs_file_copy(void *proxy, struct file *in, s64 from, struct file *out, s64 to, size_t n, bool is_range);
int ssi_rs_file_fsync(void *proxy, struct file *f, s64 start, s64 end, int datasync);
int ssi_rs_file_fallocate(void *proxy, struct file *f, int mode, s64 offset, s64 len);
int ssi_rs_file_getattr(void *proxy, struct ssi_attr *a);
int ssi_rs_file_again(void *proxy, u32 flags, void **new);
int ssi_rs_file_setattr(void *proxy, const struct ssi_setattr *a);
int ssi_rs_file_lock(void *proxy, struct file *f, struct ssi_lock *l);
int ssi_rs_file_flush(void *proxy, struct file *f, int last);
wait_queue_head_t *ssi_rs_file_poll_head(void *proxy);
u32 ssi_rs_file_node(void *proxy);
void ssi_rs_file_get(void *proxy);
void ssi_rs_file_put(void *proxy);
void ssi_rs_file_closed(void *proxy);	/* takes over the reference */
void ssi_rs_file_ready(u64 id);

#endif
