// SPDX-License-Identifier: MIT OR Apache-2.0
/* Holds numbers at the ends of the ranges that Linux accepts. The argument names their kind. */
#include "guest.h"
#include <signal.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/resource.h>
#include <sys/sem.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/wait.h>

#define PAGE 4096
/* The highest offset at which a page of a regular file can be mapped. */
#define LAST_OFFSET (INT64_MAX - 2 * PAGE + 1)
/* About the longest timeout of a socket that moves, in seconds. */
#define LONGEST_TIMEOUT (1ll << 44)
#define CENTURY (100ll * 365 * 24 * 3600)

static const struct timespec last_time = { INT64_MAX, 999999999 };

static void hold(void)
{
	ready();
	tell_wait();
}

/* Maps a page, and closes the file. */
static char *map(int fd, int flags, off_t offset)
{
	char *at = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, flags, fd, offset);

	must(at != MAP_FAILED && close(fd) == 0);
	return at;
}

/* Unlike mmap(2), mremap(2) lets a mapping end beyond the largest offset. */
static char *grown(char *at)
{
	at = mremap(at, PAGE, 2 * PAGE, MREMAP_MAYMOVE);
	must(at != MAP_FAILED);
	return at;
}

static void offset(void)
{
	grown(map(open("/dev/zero", O_RDWR), MAP_SHARED, -2 * PAGE));
	hold();
}

static void offset_signed(void)
{
	map(open("/dev/zero", O_RDWR), MAP_SHARED, INT64_MIN);
	hold();
}

static void offset_file(void)
{
	grown(map(open("/bin/sh", O_RDONLY), MAP_PRIVATE, LAST_OFFSET));
	hold();
}

static void handler(void)
{
	must(sigaction(SIGUSR1, &(struct sigaction){ .sa_handler = SIG_ERR }, NULL) == 0);
	hold();
}

/* In a child, so that it is not in the first image of the family. */
static void robust_list(void)
{
	int status;

	if (fork() == 0) {
		must(syscall(SYS_set_robust_list, -1l, 24) == 0);
		hold();
		_exit(0);
	}
	must(wait(&status) > 0 && status == 0);
}

static void mappings(void)
{
	char *zero = grown(map(open("/dev/zero", O_RDWR), MAP_PRIVATE, -2 * PAGE)), *shared;
	int fd = memfd_create("boundary", 0);

	must(ftruncate(fd, LAST_OFFSET + PAGE) == 0);
	shared = map(fd, MAP_SHARED, LAST_OFFSET);
	map(open("/bin/sh", O_RDONLY), MAP_PRIVATE, LAST_OFFSET);
	fill(zero, 2 * PAGE, 1);
	fill(shared, PAGE, 2);
	hold();
	check_fill("/dev/zero", zero, 2 * PAGE, 1);
	check_fill("memfd", shared, PAGE, 2);
}

static void size(void)
{
	int fd = memfd_create("boundary", 0);
	char last = 0;

	same(pwrite(fd, "x", 1, INT64_MAX - 1), 1);
	same(lseek(fd, 0, SEEK_END), INT64_MAX);
	hold();
	same(lseek(fd, 0, SEEK_CUR), INT64_MAX);
	same(pread(fd, &last, 1, INT64_MAX - 1), 1);
	same(last, 'x');
}

/* Only the limits of an adjustment show its value while the process lives. */
static void undo(void)
{
	struct sembuf lowest[] = { { 0, 32767, SEM_UNDO }, { 0, -32767, 0 }, { 0, 1, SEM_UNDO } };
	struct sembuf highest[] = { { 1, 32767, 0 }, { 1, -32767, SEM_UNDO }, { 1, 1, 0 } };
	int id = semget(IPC_PRIVATE, 2, 0600);

	must(semop(id, lowest, 3) == 0 && semop(id, highest, 3) == 0);
	hold();
	same(semctl(id, 0, GETVAL), 1);
	same(semctl(id, 1, GETVAL), 1);
	must(semop(id, &(struct sembuf){ 0, 1, SEM_UNDO }, 1) < 0 && errno == ERANGE);
	must(semop(id, &(struct sembuf){ 1, -1, SEM_UNDO }, 1) < 0 && errno == ERANGE);
	must(semctl(id, 0, IPC_RMID) == 0);
}

static void timers(void)
{
	static const clockid_t clocks[] = { CLOCK_MONOTONIC, CLOCK_REALTIME, CLOCK_PROCESS_CPUTIME_ID };
	struct itimerspec never = { last_time, last_time }, left;
	struct itimerval alarm = { { INT64_MAX, 999999 }, { INT64_MAX, 999999 } };
	timer_t posix[3];
	int fds[4];

	for (int i = 0; i < 4; i++) {
		fds[i] = timerfd_create(clocks[i / 2], 0);
		must(timerfd_settime(fds[i], i % 2 ? TFD_TIMER_ABSTIME : 0, &never, NULL) == 0);
	}
	for (int i = 0; i < 3; i++)
		must(timer_create(clocks[i], NULL, &posix[i]) == 0 && timer_settime(posix[i], 0, &never, NULL) == 0);
	must(setitimer(ITIMER_REAL, &alarm, NULL) == 0);
	hold();
	for (int i = 0; i < 4; i++)
		must(timerfd_gettime(fds[i], &left) == 0 && left.it_value.tv_sec > CENTURY);
	for (int i = 0; i < 3; i++)
		must(timer_gettime(posix[i], &left) == 0 && left.it_value.tv_sec > CENTURY);
	must(getitimer(ITIMER_REAL, &alarm) == 0 && alarm.it_value.tv_sec > CENTURY);
}

static void sleeps(void)
{
	pid_t children[3];
	sigset_t none;
	int word = 0;

	sigemptyset(&none);
	for (int i = 0; i < 3; i++) {
		must((children[i] = fork()) >= 0);
		if (children[i])
			continue;
		if (i == 0)
			nanosleep(&last_time, NULL);
		else if (i == 1)
			syscall(SYS_futex, &word, 0, 0, &last_time);
		else
			sigtimedwait(&none, NULL, &last_time);
		fail("sleep %d has ended: %s", i, strerror(errno));
	}
	hold();
	nap(200);
	for (int i = 0; i < 3; i++) {
		same(waitpid(children[i], NULL, WNOHANG), 0);
		must(kill(children[i], SIGKILL) == 0 && waitpid(children[i], NULL, 0) > 0);
	}
}

static void counters(void)
{
	struct epoll_event event = { EPOLLIN, { .u64 = UINT64_MAX } };
	struct rlimit limit = { UINT64_MAX - 1, UINT64_MAX - 1 };
	int counter = eventfd(0, 0), epoll = epoll_create1(0), queue = msgget(IPC_PRIVATE, 0600);
	long type = LONG_MAX;
	eventfd_t count;

	must(eventfd_write(counter, UINT64_MAX - 1) == 0 && epoll_ctl(epoll, EPOLL_CTL_ADD, counter, &event) == 0);
	must(msgsnd(queue, &type, 0, 0) == 0 && setrlimit(RLIMIT_AS, &limit) == 0);
	hold();
	must(epoll_wait(epoll, &event, 1, 0) == 1 && event.data.u64 == UINT64_MAX);
	must(eventfd_read(counter, &count) == 0 && count == UINT64_MAX - 1);
	must(msgrcv(queue, &type, 0, LONG_MAX, IPC_NOWAIT) == 0 && msgctl(queue, IPC_RMID, NULL) == 0);
	must(getrlimit(RLIMIT_AS, &limit) == 0 && limit.rlim_cur == UINT64_MAX - 1);
}

static void sockets(void)
{
	static const int names[] = { SO_RCVLOWAT, SO_PEEK_OFF, SO_SNDBUF, SO_RCVBUF };
	struct timeval timeout = { LONGEST_TIMEOUT, 0 };
	int ends[2], values[4], now;
	char byte;

	must(socketpair(AF_UNIX, SOCK_DGRAM, 0, ends) == 0 && write(ends[1], "x", 1) == 1);
	must(setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof(timeout)) == 0);
	for (int i = 0; i < 4; i++) {
		must(setsockopt(ends[0], SOL_SOCKET, names[i], &(int){ INT_MAX }, sizeof(int)) == 0);
		must(getsockopt(ends[0], SOL_SOCKET, names[i], &values[i], &(socklen_t){ sizeof(int) }) == 0);
	}
	hold();
	for (int i = 0; i < 4; i++) {
		must(getsockopt(ends[0], SOL_SOCKET, names[i], &now, &(socklen_t){ sizeof(int) }) == 0);
		same(now, values[i]);
	}
	must(getsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &timeout, &(socklen_t){ sizeof(timeout) }) == 0);
	same(timeout.tv_sec, LONGEST_TIMEOUT);
	same(recv(ends[0], &byte, 1, MSG_DONTWAIT), 1);
}

static void files(void)
{
	struct flock lock = { .l_type = F_WRLCK, .l_start = INT64_MAX, .l_len = 1 };
	struct timespec times[] = { { INT64_MIN, 0 }, last_time };
	char path[] = "/tmp/boundary-XXXXXX";
	int fds[] = { mkstemp(path), memfd_create("boundary", 0) };
	struct stat s;

	must(fcntl(fds[0], F_SETLK, &lock) == 0);
	for (int i = 0; i < 2; i++)
		must(futimens(fds[i], times) == 0 && lseek(fds[i], INT64_MAX, SEEK_SET) == INT64_MAX);
	hold();
	for (int i = 0; i < 2; i++) {
		must(fstat(fds[i], &s) == 0);
		same(s.st_mtime, INT64_MAX);
		same(lseek(fds[i], 0, SEEK_CUR), INT64_MAX);
	}
	must(fcntl(fds[0], F_OFD_GETLK, &lock) == 0 && lock.l_type == F_WRLCK);
	same(lock.l_start, INT64_MAX);
	must(unlink(path) == 0);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "offset", offset },
		{ "offset-signed", offset_signed },
		{ "offset-file", offset_file },
		{ "handler", handler },
		{ "robust-list", robust_list },
		{ "mappings", mappings },
		{ "size", size },
		{ "undo", undo },
		{ "timers", timers },
		{ "sleeps", sleeps },
		{ "counters", counters },
		{ "sockets", sockets },
		{ "files", files },
		{},
	};

	run_kind(argc, argv, kinds);
	fail("no such kind");
}
