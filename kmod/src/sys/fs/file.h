/* SPDX-License-Identifier: GPL-2.0-only */
/* Open files, and the proxies of files of other nodes. */
#ifndef SSI_FILE_H
#define SSI_FILE_H

#include <linux/fs.h>
#include "generated/shared.h"

struct task_struct;
struct termios2;
struct vfsmount;
struct vm_area_struct;
struct winsize;

/* System V memory has its ID as its inode number, which other shared memory may have, too. This bit keeps them apart. */
#define SSI_SYSV_INO (1ULL << 62)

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
bool ssi_pipe_awaits_writer(struct file *f);
void ssi_pipe_forget_writers(struct file *f);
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
struct file *ssi_filp_open_without_links(const char *path, int flags);
struct file *ssi_filp_open_here(const char *path, int flags);
int ssi_file_look(struct task_struct *t, struct file *f, struct ssi_file_facts *r, char *path, int len);
u32 ssi_file_flags(struct file *f);
u32 ssi_file_user(struct file *f);
u32 ssi_file_set_flags(struct file *f, u32 value, u32 mask);

/* file_lock.c */
u32 ssi_locks_of(struct file *f, fl_owner_t owner);
int ssi_file_lock(struct file *f, struct ssi_lock *l);
int ssi_file_lock_for(struct file *f, struct ssi_lock *l, fl_owner_t owner, u32 pid);
int ssi_locks_refer_to(struct file *f, fl_owner_t owner);
bool ssi_table_has(void *table, struct file *f);
int ssi_fd_exists(struct file *f);
void ssi_fd_closed(struct file *f, int last);
void ssi_fds_close_unlocked(void);
int ssi_task_has_locks(struct task_struct *t);

/* file_signals.c */
void ssi_file_signals_get(struct file *f, struct ssi_file_signals *r);
int ssi_file_set_signal(struct file *f, u32 signal);
int ssi_file_set_owner(struct file *f, u32 type, u32 owner);
int ssi_file_name_owner(struct file *f, u32 type, u32 nr);
void ssi_file_signals_end(struct file *f);

/* pipe.c */
long ssi_pipe_size(struct file *f);
int ssi_pipe_bytes(struct file *f);
ssize_t ssi_pipe_content(struct file *f, char *to, size_t room, bool takes);
ssize_t ssi_pipe_room(struct file *f);

/* file/operation.c */
int ssi_tty_termios(struct file *f, struct termios2 *to);
int ssi_tty_winsize(struct file *f, struct winsize *to);
int ssi_take_signal(int sig);
int ssi_tty_signals(void);
int ssi_file_await(struct file *f, u32 events, u32 ms);

/* file/proxy.rs */
bool ssi_rs_is_proxy(struct file *f);

/* file/proxy_inode.rs */

#endif
