// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Processes in Landlock domains. Each line of input ends a step.

#include "guest.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>

enum { OPEN = 6, MAKE_SOCKET = 1 << 9, TRUNCATE = 1 << 14, IOCTL = 1 << 15, FIND_SOCKET = 1 << 16 };
enum { TCP = 3, ABSTRACT = 1, SIGNALS = 2 };

static int wake[2];

static void confine(long files, long ports, long scopes)
{
	long masks[] = { files, ports, scopes };
	int fd = syscall(SYS_landlock_create_ruleset, masks, sizeof(masks), 0);

	must(fd >= 0 && syscall(SYS_landlock_restrict_self, fd, 0) == 0 && close(fd) == 0);
}

/* Linux 6.12 lacks FIND_SOCKET. */
static bool has_right(long files)
{
	int fd = syscall(SYS_landlock_create_ruleset, &files, sizeof(files), 0);

	must(fd >= 0 ? close(fd) == 0 : errno == EINVAL);
	return fd >= 0;
}

static bool step(void)
{
	char line;

	return write(1, "READY\n", 6) == 6 && read(0, &line, 1) == 1;
}

static void *waits(void *unused)
{
	char none;

	same(read(wake[0], &none, 1), 1);
	must(open("/etc/passwd", O_RDONLY) < 0 && errno == EACCES);
	return unused;
}

static void denied(int call, const void *address, size_t bytes, int error)
{
	int s = socket(*(const sa_family_t *)address, SOCK_STREAM, 0);

	must(s >= 0 && syscall(call, s, address, bytes) < 0);
	same(errno, error);
	close(s);
}

static bool pass(int s, int fd)
{
	struct cmsghdr control[2] = { { .cmsg_len = CMSG_LEN(sizeof(fd)), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS } };
	struct iovec data = { &fd, 1 };
	struct msghdr m = { .msg_iov = &data, .msg_iovlen = 1, .msg_control = control, .msg_controllen = CMSG_SPACE(sizeof(fd)) };

	memcpy(&control[1], &fd, sizeof(fd));
	return sendmsg(s, &m, 0) == 1;
}

/* Adds its second layer after the first move, so that its deputy lacks it. */
static void kept(void)
{
	struct sockaddr_un path = { AF_UNIX, "" }, abstract = { AF_UNIX, "\0landlock-kept" };
	struct sockaddr_in port = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	char name[] = "/tmp/landlockXXXXXX", again[32];
	int early = mkstemp(name), late;
	const long find_socket = has_right(FIND_SOCKET) ? FIND_SOCKET : 0;

	confine(TRUNCATE, 0, 0);
	must(early >= 0 && (late = open(name, O_RDWR)) >= 0);
	sprintf(again, "/proc/self/fd/%d", late);
	sprintf(path.sun_path, "%s.socket", name);
	step();
	int reopened = open(again, O_RDWR), loop = socket(AF_UNIX, SOCK_DGRAM, 0);

	must(reopened >= 0 && ftruncate(reopened, 0) < 0 && errno == EACCES && close(reopened) == 0);
	must(bind(loop, (void *)&abstract, sizeof(abstract)) == 0 && connect(loop, (void *)&abstract, sizeof(abstract)) == 0);
	must(pass(loop, early));
	must(!pass(loop, late) && errno == EOPNOTSUPP && close(loop) == 0);
	confine(OPEN | MAKE_SOCKET | find_socket, TCP, ABSTRACT | SIGNALS);
	denied(SYS_connect, &abstract, sizeof(abstract), EPERM);
	if (find_socket)
		denied(SYS_connect, &path, sizeof(path), EACCES);
	for (bool more = true; more;) {
		pthread_t thread;

		same(pthread_create(&thread, NULL, waits, NULL), 0);
		more = step();
		must(write(wake[1], "ab", 2) == 2 && pthread_join(thread, NULL) == 0);
		waits(NULL);
		must(ftruncate(early, 1) == 0);
		must(ftruncate(late, 0) < 0 && errno == EACCES);
		must(truncate(again, 0) < 0 && errno == EACCES);
		must(open(again, O_RDONLY) < 0 && errno == EACCES);
		must(kill(getppid(), 0) < 0);
		denied(SYS_bind, &path, sizeof(path), EACCES);
		denied(SYS_bind, &port, sizeof(port), EACCES);
	}
	must(unlink(name) == 0);
}

/* An orphan of its group stays at home, makes a pipe send SIGIO, and tells whether it got that itself. */
static void sigio(void)
{
	int ask[2], answer[2];
	bool got = false;
	sigset_t io;

	sigemptyset(&io);
	sigaddset(&io, SIGIO);
	must(getpgrp() == getpid() || setpgid(0, 0) == 0);
	must(sigprocmask(SIG_BLOCK, &io, NULL) == 0 && pipe(ask) == 0 && pipe(answer) == 0);
	if (fork() == 0) {
		if (fork() != 0)
			_exit(0);
		close(ask[1]);
		while (read(ask[0], &got, 1) == 1) {
			must(fcntl(wake[0], F_SETFL, O_ASYNC) == 0 && write(wake[1], "x", 1) == 1);
			got = sigtimedwait(&io, NULL, &(struct timespec){ 0 }) == SIGIO;
			same(write(answer[1], &got, 1), 1);
		}
		_exit(0);
	}
	must(wait(NULL) > 0 && close(answer[1]) == 0);
	step();
	for (int scopes = 0; scopes <= SIGNALS; scopes += SIGNALS) {
		confine(TRUNCATE, 0, scopes);
		must(fcntl(wake[0], F_SETOWN, -getpid()) == 0);
		must(write(ask[1], &got, 1) == 1 && read(answer[0], &got, 1) == 1);
		same(got, !scopes);
		if (got)
			same(sigtimedwait(&io, NULL, &(struct timespec){ .tv_sec = 20 }), SIGIO);
	}
}

static void refused(const char *kind)
{
	pthread_t thread;

	if (strcmp(kind, "threads") == 0)
		same(pthread_create(&thread, NULL, waits, NULL), 0);
	if (strcmp(kind, "queued") == 0) {
		int pair[2], fd;

		must(socketpair(AF_UNIX, SOCK_STREAM, 0, pair) == 0);
		confine(IOCTL, 0, 0);
		must((fd = open("/dev/null", O_RDWR)) >= 0 && pass(pair[0], fd) && close(fd) == 0);
	}
	confine(OPEN, 0, SIGNALS);
	if (strcmp(kind, "socket") == 0)
		must(socket(AF_UNIX, SOCK_STREAM, 0) >= 0);
	if (strcmp(kind, "signals") == 0)
		must(fcntl(wake[0], F_SETOWN, getppid()) == 0);
	if (strcmp(kind, "shared") == 0 && fork() > 0)
		wait(NULL);
	else
		step();
}

int main(int argc, char **argv)
{
	must(argc > 1 && pipe(wake) == 0 && prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
	if (strcmp(argv[1], "kept") == 0)
		kept();
	else if (strcmp(argv[1], "sigio") == 0)
		sigio();
	else
		refused(argv[1]);
	return PASSED;
}
