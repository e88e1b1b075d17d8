// SPDX-License-Identifier: GPL-2.0-only
/* Listening unix sockets, which are bound again where their process moves when it leaves a node for good. */
#include <linux/file.h>
#include <linux/fs_struct.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/net.h>
#include <linux/security.h>
#include <linux/un.h>
#include <net/af_unix.h>
#include "network.h"
#include "socket.h"
#include "sys/fs/file.h"
#include "sys/task/task.h"

static_assert(sizeof_field(struct ssi_listener, name) >= UNIX_PATH_MAX);

#define NAME_AT offsetof(struct sockaddr_un, sun_path)

/* Describes where others find a bound unix socket. Returns false if no name leads to it. */
bool ssi_socket_place(struct socket *s, struct ssi_listener *l)
{
	struct path now __free(path_put) = {};
	char text[UNIX_PATH_MAX];
	struct dentry *directory;
	struct unix_sock *u;
	const char *path;

	/* It keeps its address until it is closed. */
	u = unix_sk(s->sk);
	*l = (struct ssi_listener){ .backlog = s->sk->sk_max_ack_backlog };
	if (!u->path.dentry) {
		/* A path without a file is one that ssi_socket_show() has set. */
		if (u->addr->name->sun_path[0])
			return false;
		l->name_bytes = u->addr->len - NAME_AT;
		memcpy(l->name, u->addr->name->sun_path, l->name_bytes);
		return true;
	}
	/* Its address may be a relative path, and its file may have been renamed, also by link(2) and unlink(2). */
	now.mnt = mntget(u->path.mnt);
	now.dentry = d_inode(u->path.dentry)->i_nlink == 1 ? d_find_alias(d_inode(u->path.dentry)) : dget(u->path.dentry);
	if (!now.dentry || !is_subdir(now.dentry, now.mnt->mnt_root))
		return false;
	path = d_path(&now, text, sizeof(text));
	if (IS_ERR(path) || path[0] != '/' || d_unlinked(now.dentry))
		return false;
	l->name_bytes = strlen(path);
	memcpy(l->name, path, l->name_bytes);
	l->mode = d_inode(u->path.dentry)->i_mode & S_IRWXUGO;
	directory = dget_parent(now.dentry);
	l->directory_mode = d_inode(directory)->i_mode & (S_IRWXUGO | S_ISVTX);
	dput(directory);
	return true;
}

/* Describes a listening unix socket. Returns false for any other file, and for a socket that nobody finds by a name. */
bool ssi_listener_get(struct file *f, struct ssi_listener *l)
{
	struct socket *s = sock_from_file(f);

	/* A socket that stands for one of another node has the family of that, but other operations. */
	if (!s || !s->sk || s->ops->family != PF_UNIX || smp_load_acquire(&s->sk->sk_state) != TCP_LISTEN)
		return false;
	if (!net_eq(sock_net(s->sk), &init_net) && !ssi_network_is_own(sock_net(s->sk)))
		return false;
	if (ssi_filter_get(s->sk, NULL, 0) < 0)
		return false;
	return ssi_socket_place(s, l);
}

/* Creates the directory of `path`, as tmux and ssh-agent do for their sockets. */
static int make_directory(char *path, const struct ssi_listener *l)
{
	const umode_t mode = l->directory_mode & (S_IRWXUGO | S_ISVTX);
	char *end = strrchr(path, '/');
	struct dentry *new;
	struct path above;
	int r;

	*end = 0;
	new = start_creating_path(AT_FDCWD, path, &above, LOOKUP_DIRECTORY);
	*end = '/';
	if (IS_ERR(new))
		return PTR_ERR(new);
	r = security_path_mkdir(&above, new, mode) ?: ssi_mkdir(&above, &new, mode);
	end_creating_path(&above, new);
	return r;
}

/* Whether no socket of this node has this address. Who listens there does not notice the question, which has another type. */
static bool is_abandoned(struct sockaddr_un *address, int length)
{
	struct socket *probe;
	int r = sock_create(PF_UNIX, SOCK_DGRAM, 0, &probe);

	if (r)
		return false;
	r = kernel_connect(probe, (struct sockaddr_unsized *)address, length, 0);
	sock_release(probe);
	return r == -ECONNREFUSED;
}

/* Deletes the file that a closed socket of the caller's user has left. */
static int delete_abandoned(struct sockaddr_un *address, int length)
{
	struct dentry *directory, *locked;
	struct path old __free(path_put) = {}, above;
	struct inode *inode;
	int r = kern_path(address->sun_path, 0, &old);

	if (r)
		return r;
	inode = d_inode(old.dentry);
	if (!S_ISSOCK(inode->i_mode) || !uid_eq(inode->i_uid, current_fsuid()) || old.dentry == old.mnt->mnt_root ||
	    !is_abandoned(address, length))
		return -EADDRINUSE;
	r = mnt_want_write(old.mnt);
	if (r)
		return r;
	directory = dget_parent(old.dentry);
	above = (struct path){ .mnt = old.mnt, .dentry = directory };
	locked = start_removing_dentry(directory, old.dentry);
	r = PTR_ERR_OR_ZERO(locked);
	if (!r) {
		r = security_path_unlink(&above, locked) ?: vfs_unlink(mnt_idmap(old.mnt), d_inode(directory), locked, NULL);
		end_removing(locked);
	}
	dput(directory);
	mnt_drop_write(old.mnt);
	return r;
}

static int bind_again(struct socket *s, const struct ssi_listener *l)
{
	struct sockaddr_un address = { .sun_family = AF_UNIX };
	struct sockaddr_unsized *name = (struct sockaddr_unsized *)&address;
	const int length = NAME_AT + l->name_bytes;
	int r;

	memcpy(address.sun_path, l->name, l->name_bytes);
	if (!l->name[0])
		return kernel_bind(s, name, length);
	/* The new file gets the permissions of the socket. */
	SOCK_INODE(s)->i_mode = S_IFSOCK | (l->mode & S_IRWXUGO);
	r = kernel_bind(s, name, length);
	if (r == -ENOENT || r == -EADDRINUSE) {
		r = r == -ENOENT ? make_directory(address.sun_path, l) : delete_abandoned(&address, length);
		/* Another program of the user may just have arrived with the same directory. */
		if (!r || r == -EEXIST)
			r = kernel_bind(s, name, length);
	}
	SOCK_INODE(s)->i_mode = S_IFSOCK | S_IRWXUGO;
	return r;
}

/* Enters the directory of an absolute `path`, through no symbolic link. `path` becomes relative, and keeps its length. */
static int enter_directory_of(char *path)
{
	struct path directory __free(path_put) = {};
	char *end = strrchr(path, '/');
	int r;

	if (end == path)
		return 0;
	*end = 0;
	r = kern_path(path, LOOKUP_FOLLOW | LOOKUP_DIRECTORY | LOOKUP_NO_SYMLINKS, &directory);
	*end = '/';
	if (r)
		return r;
	ssi_cwd_enter(&directory);
	memset(path, '/', end - path);
	path[0] = '.';
	return 0;
}

/* bind(2) follows links. So the socket is bound from within its directory, and gets its absolute address afterwards. */
static int bind_without_links(struct socket *s, const struct ssi_listener *l)
{
	struct path before __free(path_put) = {};
	struct ssi_listener relative = *l;
	char *name = (char *)relative.name;
	int r;

	name[l->name_bytes] = 0;
	get_fs_pwd(current->fs, &before);
	r = enter_directory_of(name);
	if (r == -ENOENT) {
		char *end = strrchr(name, '/');

		*end = 0;
		r = enter_directory_of(name);
		*end = '/';
		r = r ?: make_directory(name, l);
		memcpy(name, l->name, l->name_bytes);
		if (!r || r == -EEXIST)
			r = enter_directory_of(name);
	}
	r = r ?: bind_again(s, &relative);
	if (!r)
		memcpy(unix_sk(s->sk)->addr->name->sun_path, l->name, l->name_bytes);
	ssi_cwd_enter(&before);
	return r;
}

/* Creates a socket with this name, with the rights of the caller and in its network. */
struct file *ssi_listener_new(int type, const struct ssi_listener *l, bool follows_links, bool listens)
{
	const bool is_path = l->name[0];
	struct socket *s;
	int r, umask;

	/* A path needs room for the zero at its end. */
	if (!l->name_bytes || l->name_bytes > UNIX_PATH_MAX - is_path ||
	    (is_path && (l->name[0] != '/' || memchr(l->name, 0, l->name_bytes))))
		return ERR_PTR(-EBADMSG);
	r = sock_create(PF_UNIX, type, 0, &s);
	if (r)
		return ERR_PTR(r);
	umask = xchg(&current->fs->umask, 0);
	r = is_path && !follows_links ? bind_without_links(s, l) : bind_again(s, l);
	current->fs->umask = umask;
	if (listens)
		r = r ?: kernel_listen(s, min_t(u32, l->backlog, READ_ONCE(sock_net(s->sk)->core.sysctl_somaxconn)));
	if (r) {
		sock_release(s);
		return ERR_PTR(r);
	}
	return sock_alloc_file(s, 0, NULL);
}
