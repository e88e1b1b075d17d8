// SPDX-License-Identifier: MIT OR Apache-2.0
//
// unfinished inside|outside: each thread of a child is in the middle of a large blocking call until the parent is told twice.
// After the first word the parent lets a part of the data through. It names the process to move: itself, or the child.
// unfinished long: calls that never block, but take long.
#include "guest.h"
#include <netinet/in.h>
#include <pthread.h>
#include <pty.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>

#ifndef RWF_NOSIGNAL
#define RWF_NOSIGNAL 0x100
#endif

enum { BYTES = 300000, PART = BYTES / 3, FIRST = 1000 };
/* From RECV on, the child receives. */
enum call {
	WRITE, WRITEV, FLAGS, TERMINAL, SEND, TCP, SENDMSG, SENDMMSG, SENDFILE, SPLICE, SIGNALLED,
	RECV, RECVMSG, CONTROL, RECVMMSG, LEAST, PIPED, PIPED_FILE, TYPED, TYPED_PIPED, TYPED_MANY, TYPED_TIMED, CALLS
};
/* So many bytes are typed at a time. The kernel waits for no more than a piece. */
enum { KEYS = 25, PIECE = 64 };

static char data[BYTES], got[CALLS][BYTES];
/* The ends of the parent and of the child. */
static int ends[CALLS][2];
static int spliced[2], piped[CALLS][2];
static bool is_together;
static _Atomic pid_t tids[CALLS];

static void connect_ends(enum call call, int *two)
{
	struct sockaddr_in at = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	socklen_t length = sizeof(at);
	const int room = 16384;
	struct termios raw = { 0 };

	if (call == PIPED || call == PIPED_FILE || call == TYPED_PIPED)
		must(pipe(piped[call]) == 0);
	if (call == WRITE || call == WRITEV || call == FLAGS || call == SIGNALLED) {
		must(pipe(two) == 0);
	} else if (call == TERMINAL || call >= TYPED) {
		cfmakeraw(&raw);
		raw.c_cc[VMIN] = call == TYPED_MANY ? 200 : 2 * KEYS + 1;
		raw.c_cc[VTIME] = call == TYPED_TIMED ? 255 : 0;
		must(openpty(two, two + 1, NULL, &raw, NULL) == 0);
	} else if (call == TCP) {
		int listener = socket(AF_INET, SOCK_STREAM, 0);

		must(setsockopt(listener, SOL_SOCKET, SO_RCVBUF, &room, sizeof(room)) == 0);
		must(bind(listener, &at, length) == 0 && listen(listener, 1) == 0 && getsockname(listener, &at, &length) == 0);
		must(connect(two[1] = socket(AF_INET, SOCK_STREAM, 0), &at, length) == 0);
		must((two[0] = accept(listener, NULL, NULL)) >= 0 && close(listener) == 0);
	} else {
		must(socketpair(AF_UNIX, call == RECVMMSG ? SOCK_DGRAM : SOCK_STREAM, 0, two) == 0);
	}
	if (call == PIPED || call == PIPED_FILE)
		must(setsockopt(two[1], SOL_SOCKET, SO_RCVLOWAT, &(int){ 2 * KEYS + 1 }, sizeof(int)) == 0);
	must(setsockopt(two[1], SOL_SOCKET, SO_SNDBUF, &room, sizeof(room)) == 0 || errno == ENOTSOCK);
}

/* RWF_NOSIGNAL, or 0 if the kernel lacks that flag, as Linux 6.12 does. */
static int no_signal(void)
{
	int two[2];
	bool has;

	must(pipe(two) == 0);
	has = pwritev2(two[1], &(struct iovec){ data, 1 }, 1, -1, RWF_NOSIGNAL) == 1;
	must((has || errno == EOPNOTSUPP) && close(two[0]) == 0 && close(two[1]) == 0);
	return has ? RWF_NOSIGNAL : 0;
}

static void *make_call(void *which)
{
	const enum call call = (intptr_t)which;
	char *at = call >= RECV ? got[call] : data;
	struct iovec parts[] = { { at, FIRST }, { at + FIRST, 2 * PART - FIRST }, { at + 2 * PART, PART } };
	struct msghdr whole = { .msg_iov = parts, .msg_iovlen = 3 };
	struct cmsghdr control[4];
	struct mmsghdr each[3];
	int fd = ends[call][1], file = -1;
	const int flags = call == FLAGS ? RWF_DSYNC | no_signal() : 0;
	off_t offset = 0;
	ssize_t n;

	for (int i = 0; i < 3; i++)
		each[i].msg_hdr = (struct msghdr){ .msg_iov = parts + i, .msg_iovlen = 1 };
	if (call == SENDFILE)
		same(write(file = memfd_create("data", 0), data, BYTES), BYTES);
	tids[call] = gettid();
	switch (call) {
	case WRITEV:
		n = writev(fd, parts, 3);
		break;
	case FLAGS:
		n = pwritev2(fd, parts, 3, -1, flags);
		break;
	case SEND:
		n = send(fd, at, BYTES, 0);
		break;
	case SENDMSG:
		n = sendmsg(fd, &whole, 0);
		break;
	case SENDMMSG:
		same(sendmmsg(fd, each, 3, 0), 3);
		n = each[0].msg_len + each[1].msg_len + each[2].msg_len;
		break;
	case SENDFILE:
		n = sendfile(fd, file, &offset, BYTES);
		same(offset, n);
		break;
	case SPLICE:
		n = splice(spliced[0], NULL, fd, NULL, 2 * BYTES, 0);
		break;
	case SIGNALLED:
		same(write(fd, at, BYTES), fcntl(fd, F_GETPIPE_SZ));
		return NULL;
	case RECV:
		n = recv(fd, at, BYTES, MSG_WAITALL);
		break;
	case RECVMSG:
		n = recvmsg(fd, &whole, MSG_WAITALL);
		break;
	case CONTROL:
		whole.msg_control = control;
		whole.msg_controllen = sizeof(control);
		/* The descriptor ends the call. */
		same(recvmsg(fd, &whole, MSG_WAITALL), PART + FIRST);
		same(whole.msg_controllen, CMSG_SPACE(sizeof(int)));
		same(whole.msg_flags, 0);
		memcpy(&file, CMSG_DATA(control), sizeof(file));
		must(control->cmsg_type == SCM_RIGHTS && close(file) == 0 && memcmp(at, data, PART + FIRST) == 0);
		return NULL;
	case LEAST:
		/* The second call begins after the first move. */
		same(recv(fd, at, KEYS + 1, MSG_WAITALL), KEYS + 1);
		must(setsockopt(fd, SOL_SOCKET, SO_RCVLOWAT, &(int){ KEYS + 1 }, sizeof(int)) == 0);
		same(read(fd, at, BYTES), 2 * KEYS - 1);
		return NULL;
	case PIPED ... TYPED_TIMED:
		if ((file = piped[call][1])) {
			n = call == PIPED_FILE ? sendfile(file, fd, NULL, BYTES) : splice(fd, NULL, file, NULL, BYTES, 0);
			if (n != 3 * KEYS)
				fail("call %d has spliced %zd (errno %d)", call, n, errno);
			fd = piped[call][0];
		}
		if ((n = read(fd, at, BYTES)) != (call == TYPED_MANY ? PIECE : 3 * KEYS))
			fail("call %d has returned %zd (errno %d)", call, n, errno);
		must(memcmp(at + KEYS, data + FIRST, KEYS) == 0 && memcmp(at + 2 * KEYS, data + PART, n - 2 * KEYS) == 0);
		return NULL;
	case RECVMMSG:
		same(recvmmsg(fd, each, 3, 0, is_together ? NULL : &(struct timespec){ 900, 0 }), 3);
		same(each[2].msg_len, FIRST);
		must(memcmp(parts[2].iov_base, data + PART, FIRST) == 0);
		return NULL;
	default:
		n = write(fd, at, BYTES);
	}
	if (n != BYTES)
		fail("call %d has returned %zd (errno %d)", call, n, errno);
	must(memcmp(at, data, BYTES) == 0);
	return NULL;
}

static void nothing(int sig)
{
	(void)sig;
}

static bool sleeps(pid_t tid)
{
	char text[128] = "";
	int fd;

	snprintf(text, sizeof(text), "/proc/self/task/%d/stat", tid);
	must((fd = open(text, O_RDONLY)) >= 0 && read(fd, text, sizeof(text) - 1) > 0 && close(fd) == 0);
	return strstr(text, ") S ");
}

static void child(void)
{
	pthread_t threads[CALLS];

	signal(SIGUSR1, nothing);
	for (intptr_t call = 0; call < CALLS; call++) {
		close(ends[call][0]);
		must(pthread_create(threads + call, NULL, make_call, (void *)call) == 0);
		while (!tids[call] || !sleeps(tids[call]))
			nap(5);
	}
	ready();
	for (int call = 0; call < CALLS; call++) {
		if (call == SIGNALLED)
			must(pthread_tryjoin_np(threads[call], NULL) == EBUSY && pthread_kill(threads[call], SIGUSR1) == 0);
		must(pthread_join(threads[call], NULL) == 0);
	}
	exit(PASSED);
}

static void send_with_descriptor(int fd, char *at)
{
	struct cmsghdr control[2] = { { CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS } };
	struct msghdr m = { NULL, 0, &(struct iovec){ at, FIRST }, 1, control, CMSG_SPACE(sizeof(int)), 0 };

	memcpy(CMSG_DATA(control), spliced, sizeof(int));
	same(sendmsg(fd, &m, 0), FIRST);
}

/* Lets these bytes of each call through. */
static void serve(size_t from, size_t to)
{
	for (int call = 0; call < CALLS; call++) {
		ssize_t n = call >= LEAST ? KEYS : call == RECVMMSG ? FIRST : to - from;

		if (call == CONTROL && to == BYTES)
			send_with_descriptor(ends[call][0], data + from);
		else if (call >= RECV)
			same(write(ends[call][0], data + from, n), n);
		for (size_t at = from; call < SIGNALLED && at < to; at += n)
			must((n = read(ends[call][0], got[call], to - at)) > 0 && memcmp(got[call], data + at, n) == 0);
	}
}

static void blocked(bool together)
{
	int status;
	pid_t pid;

	is_together = together;
	fill(data, BYTES, 1);
	must(pipe(spliced) == 0 && fcntl(spliced[1], F_SETPIPE_SZ, BYTES) > 0);
	same(write(spliced[1], data, BYTES), BYTES);
	for (int call = 0; call < CALLS; call++)
		connect_ends(call, ends[call]);
	if ((pid = fork()) == 0)
		child();
	for (int call = 0; call < CALLS; call++)
		close(ends[call][1]);
	serve(0, FIRST);
	say("MOVE %d", together ? getpid() : pid);
	tell_wait();
	serve(FIRST, PART);
	say("SERVED");
	tell_wait();
	serve(PART, BYTES);
	must(wait(&status) == pid);
	same(status, PASSED << 8);
}

static void inside(void)
{
	blocked(true);
}

static void outside(void)
{
	blocked(false);
}

static void *repeat(void *which)
{
	int from = which == got[1] ? open("/dev/urandom", O_RDONLY) : memfd_create("from", 0), to = memfd_create("to", 0);

	same(write(which == got[1] ? to : from, data, BYTES), BYTES);
	for (;;) {
		if (which == got[0])
			same(syscall(SYS_getrandom, which, BYTES, 0), BYTES);
		else if (which == got[1])
			same(read(from, which, BYTES), BYTES);
		else
			same(copy_file_range(from, &(off_t){ 0 }, to, &(off_t){ 0 }, BYTES, 0), BYTES);
	}
}

static void *repeat_splice(void *to)
{
	int from = open("/dev/urandom", O_RDONLY), two[2], room;

	must(pipe(two) == 0 && (room = fcntl(two[1], F_GETPIPE_SZ)) > 0);
	for (;;) {
		same(splice(from, NULL, two[1], NULL, BYTES, 0), room);
		same(read(two[0], to, BYTES), room);
	}
}

static void lengthy(void)
{
	pthread_t thread;

	for (int i = 0; i < 3; i++)
		must(pthread_create(&thread, NULL, repeat, got[i]) == 0);
	must(pthread_create(&thread, NULL, repeat_splice, got[3]) == 0);
	ready();
	tell_wait();
}

int main(int argc, char **argv)
{
	run_kind(argc, argv, (struct kind[]){ { "inside", inside }, { "outside", outside }, { "long", lengthy }, { 0 } });
	fail("no such kind");
}
