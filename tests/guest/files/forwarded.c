// SPDX-License-Identifier: MIT OR Apache-2.0
// forwarded KIND       opens files of the local disk or sockets, and uses them when it is told; see the table at the end
#include "guest.h"

#include <arpa/inet.h>
#include <linux/fs.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/vfs.h>
#include <sys/wait.h>
#include <sys/xattr.h>

#define fails(call, error) same((call) == -1 ? errno : 0, error)

static char block[1 << 20] __attribute__((aligned(4096)));

static int create_in(const char *directory, mode_t type, int flags)
{
	static int count;
	char path[PATH_MAX];
	int fd;

	snprintf(path, sizeof(path), "%s/forwarded.%d.%d", directory, getpid(), count++);
	unlink(path);
	must(mknod(path, type | 0644, 0) == 0);
	must((fd = open(path, flags)) >= 0);
	return fd;
}

static int create(int flags)
{
	return create_in("/var/tmp", S_IFREG, flags);
}

static int open_again(const char *directory, int fd, int flags)
{
	char path[64];

	snprintf(path, sizeof(path), "/proc/self/%s/%d", directory, fd);
	must((fd = open(path, flags)) >= 0);
	return fd;
}

static struct stat status(int fd)
{
	struct stat s;

	must(fstat(fd, &s) == 0);
	return s;
}

static void wait_for_move(void)
{
	ready();
	tell_wait();
}

static void set_ids(void)
{
	int fd = create(O_RDWR), other = create(O_RDWR);

	must(fchmod(fd, 02775) == 0 && fchmod(other, 06777) == 0);
	wait_for_move();
	if (getuid() == 0) {
		must(ftruncate(fd, 1) == 0);
		same(status(fd).st_mode, S_IFREG | 02775);
		must(fchown(fd, 1000, -1) == 0);
		same(status(fd).st_mode, S_IFREG | 0775);
		must(setuid(1000) == 0);
		fails(fchown(other, -1, -1), EPERM);
	} else {
		must(ftruncate(fd, 1) == 0);
		same(status(fd).st_mode, S_IFREG | 0775);
		must(fchmod(fd, 04700) == 0 && fchown(fd, getuid(), -1) == 0);
		same(status(fd).st_mode, S_IFREG | 0700);
		must(fchmod(fd, 06640) == 0 && fchown(fd, -1, -1) == 0);
		same(status(fd).st_mode, S_IFREG | 02640);
	}
	must(ftruncate(other, 1) == 0);
	same(status(other).st_mode, S_IFREG | 0777);
}

static void set_ids_of_other(void)
{
	int fd = create(O_RDWR);

	must(fchmod(fd, 06777) == 0 && setgid(1000) == 0 && setuid(1000) == 0);
	wait_for_move();
	fails(fchown(fd, 1000, -1), EPERM);
	must(ftruncate(fd, 1) == 0);
	same(status(fd).st_mode, S_IFREG | 0777);
}

static void copies(void)
{
	int in = create(O_RDWR), out = create(O_RDWR), apart = create_in("/tmp", S_IFREG, O_RDWR), new, left;
	off_t from = 10, to = 20;
	char *mapped;

	fill(block, 300000, 1);
	same(pwrite(in, block, 300000, 0), 300000);
	same(copy_file_range(in, NULL, out, NULL, 100000, 0), 100000);
	wait_for_move();
	same(copy_file_range(in, NULL, out, NULL, 1000, 0), 1000);
	must(ioctl(in, FIONREAD, &left) == 0);
	same(left, 199000);
	must(read(open_again("fdinfo", in, O_RDONLY), block, 100) > 0 && !memcmp(block, "pos:\t101000\nflags:", 18));
	fails(copy_file_range(in, NULL, apart, NULL, 1, 0), EXDEV);
	fails(copy_file_range(in, &from, in, &to, 11, 0), EINVAL);
	same(copy_file_range(in, NULL, out, NULL, SSIZE_MAX, 0), 199000);
	same(copy_file_range(in, NULL, out, NULL, SSIZE_MAX, 0), 0);
	same(lseek(out, 0, SEEK_SET), 0);
	same(pread(out, block, 1, 1ll << 62), 0);
	new = create(O_RDWR);
	same(sendfile(new, out, NULL, 200000), 200000);
	from = 200000;
	same(copy_file_range(out, &from, new, NULL, 200000, 0), 100000);
	same(from, 300000);
	same(lseek(out, 0, SEEK_CUR), 200000);
	same(pread(new, block, sizeof(block), 0), 300000);
	check_fill("the copy", block, 300000, 1);
	must(fsync(in) == 0 && ioctl(in, FIOQSIZE, &to) == 0);
	same(to, status(in).st_blocks * 512);
	/* Only stat(2) counts the blocks that ext4 has yet to allocate. A writeback may come in between. */
	for (int i = 1; to >= status(in).st_blocks * 512; i++)
		must(i < 10 && pwrite(in, "x", 1, i << 20) == 1 && ioctl(in, FIOQSIZE, &to) == 0);
	must((mapped = mmap(NULL, 8192, PROT_READ, MAP_PRIVATE, apart, 0)) != MAP_FAILED);
	same(pwrite(apart, "x", 1, 5000), 1);
	same(mapped[5000], 'x');
}

/* Checks the first lock that another open file finds from its end back to its start. A `start` of -1 stands for none. */
static void finds(int other, off_t start, off_t bytes)
{
	struct flock l = { .l_type = F_WRLCK, .l_whence = SEEK_END, .l_len = -1000 };

	must(fcntl(other, F_OFD_GETLK, &l) == 0);
	same(l.l_type == F_UNLCK ? -1 : l.l_start, start);
	if (start >= 0)
		same(l.l_len, bytes);
}

static void *change_whence(void *lock)
{
	for (;;)
		((volatile struct flock *)lock)->l_whence ^= 64;
	return NULL;
}

/* The position is 100. The call sees a valid argument or an invalid one, but never both. */
static void lock_while_changing(int fd, int other)
{
	static struct flock l = { .l_type = F_WRLCK, .l_whence = SEEK_CUR, .l_len = 10 };
	pthread_t thread;

	must(pthread_create(&thread, NULL, change_whence, &l) == 0);
	for (int done = 0; done < 100;) {
		if (fcntl(fd, F_SETLK, &l) == 0)
			done++;
		else
			same(errno, EINVAL);
	}
	finds(other, 100, 10);
}

static void locks(void)
{
	int fd = create(O_RDWR), other = open_again("fd", fd, O_RDONLY);
	struct flock l = { .l_type = F_WRLCK, .l_whence = SEEK_END, .l_start = -10, .l_len = 5 };

	must(ftruncate(fd, 1000) == 0 && lockf(fd, F_LOCK, 0) == 0);
	wait_for_move();
	finds(other, 0, 0);
	must(lockf(fd, F_ULOCK, 0) == 0);
	finds(other, -1, 0);
	must(lseek(fd, 100, SEEK_SET) == 100 && lockf(fd, F_LOCK, 10) == 0);
	finds(other, 100, 10);
	fails(lockf(fd, F_LOCK, -101), EINVAL);
	fails(lockf(fd, F_LOCK, INT64_MAX), EOVERFLOW);
	fails(lockf(other, F_LOCK, 1), EBADF);
	must(lockf(fd, F_ULOCK, 0) == 0 && fcntl(fd, F_OFD_SETLK, &l) == 0);
	finds(other, 990, 5);
	l.l_type = F_UNLCK;
	must(fcntl(fd, F_OFD_SETLK, &l) == 0);
	lock_while_changing(fd, other);
}

static void nothing(int signal)
{
	(void)signal;
}

static void tick(int us)
{
	must(sigaction(SIGALRM, &(struct sigaction){ .sa_handler = nothing }, NULL) == 0);
	must(setitimer(ITIMER_REAL, &(struct itimerval){ { 0, us }, { 0, us } }, NULL) == 0);
}

/* None of these calls waits, so no signal may fail or repeat one. */
static void signals(void)
{
	int fd = create(O_RDWR), fifo = create_in("/var/tmp", S_IFIFO, O_RDWR), got;

	must(setrlimit(RLIMIT_FSIZE, &(struct rlimit){ sizeof(block), sizeof(block) }) == 0);
	wait_for_move();
	for (int n = 0; n < 40; n++) {
		tick(900 + n * 137 % 2000);
		same(write(fd, &n, 4), 4);
		same(write(fifo, &n, 4), 4);
		must(ioctl(fifo, FIONREAD, &got) == 0);
		same(got, 4);
		same(read(fifo, &got, 4), 4);
		same(got, n);
		must(flock(fd, n % 2 ? LOCK_UN : LOCK_EX | LOCK_NB) == 0);
	}
	same(status(fd).st_size, 160);
	/* The limit makes it short, without SIGXFSZ. */
	same(pwrite(fd, block, sizeof(block), 65536), sizeof(block) - 65536);
	tick(0);
}

static void direct(void)
{
	int fd = create(O_RDWR | O_DIRECT);

	wait_for_move();
	fill(block, 81920, 2);
	same(write(fd, block, 81920), 81920);
	fails(write(fd, block, 10), EINVAL);
	must(fcntl(fd, F_SETFL, 0) == 0);
	same(write(fd, block, 10), 10);
	must(fcntl(fd, F_SETFL, O_DIRECT) == 0);
	fails(pread(fd, block, 10, 1), EINVAL);
	memset(block, 0, 81920);
	same(pread(fd, block, sizeof(block), 0), 81930);
	check_fill("the file", block, 81920, 2);
}

/* Runs as root, and gives that up at the end. */
static void properties(void)
{
	int fd = create(O_RDWR), flags[2];
	struct statfs systems[2];

	must(fstatfs(fd, &systems[0]) == 0 && ioctl(fd, FS_IOC_GETFLAGS, &flags[0]) == 0);
	must(fsetxattr(fd, "user.old", "abc", 3, 0) == 0);
	wait_for_move();
	must(fstatfs(fd, &systems[1]) == 0 && ioctl(fd, FS_IOC_GETFLAGS, &flags[1]) == 0);
	same(systems[1].f_type, systems[0].f_type);
	same(flags[1], flags[0]);
	fails(copy_file_range(fd, NULL, memfd_create("", 0), NULL, 1, 0), EXDEV);
	same(fgetxattr(fd, "user.old", NULL, 0), 3);
	fails(fgetxattr(fd, "user.old", block, 2), ERANGE);
	fails(fsetxattr(fd, "user.old", "", 0, XATTR_CREATE), EEXIST);
	must(fsetxattr(fd, "user.new", "xy", 2, 0) == 0 && fremovexattr(fd, "user.old") == 0);
	must(fgetxattr(fd, "user.new", block, 100) == 2 && !memcmp(block, "xy", 2));
	must(flistxattr(fd, block, 100) == 9 && !strcmp(block, "user.new"));
	must(setuid(1000) == 0);
	fails(fremovexattr(fd, "user.new"), EACCES);
}

static int bound(int type, struct sockaddr_in *a)
{
	int fd = socket(AF_INET, type, 0);
	socklen_t bytes = sizeof(*a);

	*a = (struct sockaddr_in){ .sin_family = AF_INET, .sin_addr = { htonl(INADDR_LOOPBACK) } };
	must(bind(fd, (void *)a, bytes) == 0 && getsockname(fd, (void *)a, &bytes) == 0);
	return fd;
}

static int connection(int *server)
{
	struct sockaddr_in a;
	int listener = bound(SOCK_STREAM, &a), client = socket(AF_INET, SOCK_STREAM, 0);

	must(listen(listener, 1) == 0 && connect(client, (void *)&a, sizeof(a)) == 0);
	must((*server = accept(listener, NULL, NULL)) >= 0);
	close(listener);
	return client;
}

static int error_of(int fd)
{
	int error;

	must(getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &(socklen_t){ sizeof(error) }) == 0);
	return error;
}

/* It is told twice. The error of a connection is reported once, whatever has looked at the socket before. */
static void reset(void)
{
	int clients[4], server;

	for (int i = 0; i < 4; i++) {
		clients[i] = connection(&server);
		if (i == 2)
			same(write(server, "x", 1), 1);
		must(setsockopt(server, SOL_SOCKET, SO_LINGER, &(struct linger){ 1, 0 }, sizeof(struct linger)) == 0);
		close(server);
	}
	wait_for_move();
	same(poll(&(struct pollfd){ .fd = clients[1] }, 1, 0), 1);
	same(recv(clients[2], block, 10, MSG_WAITALL), 1);
	same(error_of(clients[3]), ECONNRESET);
	say("DONE");
	tell_wait();
	for (int i = 0; i < 3; i++)
		fails(read(clients[i], block, 10), ECONNRESET);
	for (int i = 0; i < 4; i++)
		same(error_of(clients[i]), 0);
}

/* It is told twice. In between, it has a new connection, whose accepted end holds data. */
static void connects(void)
{
	int server;

	wait_for_move();
	same(write(connection(&server), block, 30000), 30000);
	say("DONE");
	tell_wait();
}

/* Polls 100 sockets 11 times. */
static void polls(void)
{
	struct sockaddr_in names[100];
	struct pollfd all[100];

	for (int i = 0; i < 100; i++)
		all[i] = (struct pollfd){ .fd = bound(SOCK_DGRAM, &names[i]), .events = POLLIN };
	wait_for_move();
	for (int i = 10; i < 100; i += 20) {
		same(poll(all, 100, 0), 0);
		same(sendto(all[0].fd, "x", 1, 0, (void *)&names[i], sizeof(*names)), 1);
		same(poll(all, 100, 0), 1);
		same(all[i].revents, POLLIN);
		same(read(all[i].fd, block, 10), 1);
	}
	if (fork() == 0) {
		nap(500);
		_exit(sendto(all[0].fd, "x", 1, 0, (void *)&names[99], sizeof(*names)) != 1);
	}
	same(poll(all, 100, 30000), 1);
	same(all[99].revents, POLLIN);
}

/* Makes 100 calls with the lowest priority. */
static void humble(void)
{
	int fd = create(O_RDWR);

	wait_for_move();
	must(setpriority(PRIO_PROCESS, 0, 19) == 0);
	for (int i = 0; i < 100; i++)
		same(lseek(fd, i, SEEK_SET), i);
}

/* Writes more to a named pipe than it holds. */
static void full_fifo(void)
{
	int fd = create_in("/var/tmp", S_IFIFO, O_RDWR);

	wait_for_move();
	same(write(fd, block, 65536), 65536);
	say("DONE");
	same(write(fd, block, 1), 1);
}

static void join(pid_t child)
{
	int result;

	same(waitpid(child, &result, 0), child);
	same(result, 0);
}

static void splices(void)
{
	int fifo = create_in("/var/tmp", S_IFIFO, O_RDWR), file = create_in("/tmp", S_IFREG, O_RDWR), near[2];
	int reader = open_again("fd", fifo, O_RDONLY);
	off_t at = 1;

	wait_for_move();
	must(pipe(near) == 0);
	fails(splice(fifo, NULL, near[1], NULL, 9, SPLICE_F_NONBLOCK), EAGAIN);
	fails(splice(fifo, &at, near[1], NULL, 9, 0), ESPIPE);
	fails(tee(reader, fifo, 9, 0), EINVAL);
	if (fork() == 0) {
		nap(200);
		_exit(vmsplice(fifo, &(struct iovec){ "abcdef", 6 }, 1, 0) != 6);
	}
	same(tee(fifo, near[1], 2, 0), 2);
	same(splice(fifo, NULL, file, &at, 4, 0), 4);
	same(at, 5);
	same(splice(near[0], NULL, fifo, NULL, 9, 0), 2);
	same(splice(file, NULL, fifo, NULL, 9, 0), 5);
	same(vmsplice(reader, &(struct iovec){ block, 99 }, 1, 0), 9);
	must(memcmp(block, "efab\0abcd", 9) == 0);
	/* The rest of a packet stays. */
	must(fcntl(fifo, F_SETFL, O_DIRECT | O_NONBLOCK) == 0);
	same(write(fifo, block, 100), 100);
	same(splice(fifo, NULL, near[1], NULL, 10, 0), 10);
	same(read(fifo, block, 200), 90);
	must(socketpair(AF_UNIX, SOCK_STREAM, 0, near) == 0);
	fails(splice(near[0], NULL, fifo, NULL, 9, SPLICE_F_NONBLOCK), EAGAIN);
	same(fcntl(file, F_GET_SEALS), F_SEAL_SEAL);
	fails(fcntl(file, F_ADD_SEALS, F_SEAL_GROW), EPERM);
	fails(fcntl(fifo, F_GET_SEALS), EINVAL);
}

/* A child that has moved along changes an open file. */
static void shares(void)
{
	struct sockaddr_in name;
	int fd = bound(SOCK_DGRAM, &name), go[2];
	const ino_t ino = status(fd).st_ino;
	pid_t child;

	must(pipe(go) == 0 && fcntl(fd, F_SETOWN, getpid()) == 0);
	if ((child = fork()) == 0) {
		same(read(go[0], block, 1), 1);
		same(fcntl(fd, F_GETOWN), getppid());
		_exit(fcntl(fd, F_SETOWN, 0) || fcntl(fd, F_SETSIG, SIGUSR2) || fcntl(fd, F_SETFL, O_NONBLOCK));
	}
	wait_for_move();
	same(status(fd).st_ino, ino);
	same(write(go[1], "x", 1), 1);
	join(child);
	same(fcntl(fd, F_GETOWN), 0);
	same(fcntl(fd, F_GETSIG), SIGUSR2);
	fails(read(fd, block, 1), EAGAIN);
}

/* An old child and a new one take locks while they are away, and bring them home. */
static void heirs(void)
{
	int fd = create(O_RDWR), go[2], done[2];
	pid_t children[2];

	must(pipe(go) == 0 && pipe(done) == 0);
	for (int i = 0; i < 2; i++) {
		if ((children[i] = fork()) == 0) {
			same(read(go[0], block, 1), 1);
			must(fcntl(fd, F_SETLK, &(struct flock){ F_WRLCK, SEEK_SET, i, 1, 0 }) == 0);
			same(write(done[1], "x", 1), 1);
			while (status(fd).st_size == 0)
				nap(100);
			_exit(fcntl(fd, F_SETLK, &(struct flock){ F_WRLCK, SEEK_SET, i, 1, 0 }) != 0);
		}
		if (i == 0)
			wait_for_move();
		must(write(go[1], "x", 1) == 1 && read(done[0], block, 1) == 1);
	}
	say("DONE");
	tell_wait();
	for (int i = 0; i < 2; i++) {
		struct flock found = { F_WRLCK, SEEK_SET, i, 1, 0 };

		must(fcntl(fd, F_GETLK, &found) == 0);
		same(found.l_pid, children[i]);
	}
	must(ftruncate(fd, 1) == 0);
	join(children[0]);
	join(children[1]);
	must(lockf(fd, F_TLOCK, 0) == 0);
}

/* A new child creates a socket while its parent is stopped. */
static void stopped(void)
{
	struct sockaddr_in name;
	char path[64];

	bound(SOCK_DGRAM, &name);
	wait_for_move();
	snprintf(path, sizeof(path), "/proc/%d/stat", getpid());
	if (fork() == 0) {
		int fd = open(path, O_RDONLY);

		say("BORN");
		while (pread(fd, block, 999, 0) > 0 && !strstr(block, ") T "))
			nap(50);
		must(listen(bound(SOCK_STREAM, &name), 1) == 0);
		must(prctl(PR_SET_PDEATHSIG, SIGKILL) == 0);
		say("DONE");
		pause();
	}
	tell_wait();
}

/* The digit in the name of the node on which the caller runs. */
static char node_digit(void)
{
	char name[2];
	int fd = open("/proc/sys/kernel/hostname", O_RDONLY);

	must(read(fd, name, 2) == 2 && close(fd) == 0);
	return name[1];
}

/* A port is free when it is closed, also right after a move. With many sockets, the old node needs a while for its copies. */
static void rebinds(void)
{
	enum { SOCKETS = 100 };
	struct sockaddr_in names[SOCKETS];
	int fds[SOCKETS];
	char node = node_digit();

	for (int i = 0; i < SOCKETS; i++)
		fds[i] = bound(SOCK_STREAM, &names[i]);
	for (ready(); !told(); work()) {
		if (node == node_digit())
			continue;
		node = node_digit();
		for (int i = 0; i < SOCKETS; i += SOCKETS - 1) {
			must(close(fds[i]) == 0);
			must(bind(fds[i] = socket(AF_INET, SOCK_STREAM, 0), (void *)&names[i], sizeof(names[i])) == 0);
		}
	}
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "set-ids", set_ids }, { "set-ids-of-other", set_ids_of_other }, { "copies", copies }, { "locks", locks },
		{ "signals", signals }, { "direct", direct }, { "reset", reset }, { "connects", connects }, { "polls", polls },
		{ "humble", humble }, { "full-fifo", full_fifo }, { "properties", properties }, { "splices", splices },
		{ "shares", shares }, { "heirs", heirs }, { "stopped", stopped }, { "rebinds", rebinds }, {},
	};

	run_kind(argc, argv, kinds);
	fail("unknown kind");
}
