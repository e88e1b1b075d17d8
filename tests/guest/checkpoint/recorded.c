// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Has some state of each common kind, and checks it when /run/recorded exists. Its images contain it, so it uses no C library.

#include "guest.h"
#include <fcntl.h>
#include <sched.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>

#define CALL(name, ...) raw(SYS_##name, (long[6]){ __VA_ARGS__ })
#define CHECK(fact) ((fact) ? 0 : CALL(exit_group, 100 + __LINE__))

static volatile long ticks, words[2048];
static long stack[1024];

static long raw(long number, const long *a)
{
	register long r10 asm("r10") = a[3], r8 asm("r8") = a[4], r9 asm("r9") = a[5];

	asm volatile("syscall" : "+a"(number) : "D"(a[0]), "S"(a[1]), "d"(a[2]), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
	return number;
}

__attribute__((force_align_arg_pointer)) static void tick(void)
{
	for (;; ticks++)
		CALL(poll, 0, 0, 20);
}

static long start_thread(void)
{
	long tid = SYS_clone, flags = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD | CLONE_SYSVSEM;

	asm volatile("syscall; test %0, %0; jnz 1f; call *%3; 1:"
		     : "+a"(tid) : "D"(flags), "S"(stack + 1024), "b"(tick) : "rcx", "r11", "memory");
	return tid;
}

__attribute__((force_align_arg_pointer)) int main(void)
{
	volatile long *shared = (long *)CALL(mmap, 0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1);
	long pid = CALL(getpid, 0), event = CALL(eventfd2, 7), epoll = CALL(epoll_create1, 0), mask = 1 << (SIGUSR1 - 1), got = 0;
	struct epoll_event watch = { EPOLLIN, { .u64 = 5 } };
	int ends[2] = { 0 }, pair[2] = { 0 };

	CHECK(CALL(pipe, (long)ends) == 0 && CALL(socketpair, AF_UNIX, SOCK_STREAM, 0, (long)pair) == 0);
	long child = CALL(fork, 0);

	if (child == 0)
		CALL(exit, *shared += CALL(read, ends[0], (long)&got, 1));
	long tid = start_thread();

	for (long i = 0; i < 2048; i++)
		words[i] = *shared = i;
	CHECK(CALL(write, pair[0], (long)"u", 1) == 1 && CALL(epoll_ctl, epoll, EPOLL_CTL_ADD, event, (long)&watch) == 0);
	CHECK(CALL(rt_sigprocmask, SIG_BLOCK, (long)&mask, 0, 8) == 0 && CALL(tkill, pid, SIGUSR1) == 0);
	long nameless = CALL(open, (long)".", O_TMPFILE | O_RDWR, 0600), timerfd = CALL(timerfd_create, CLOCK_REALTIME);
	long span[4] = { 0, 0, 600, 0 }, timer = 0;

	CHECK(CALL(dup2, nameless, 20) == 20 && CALL(write, nameless, (long)"n", 1) == 1);
	CHECK(CALL(timer_create, CLOCK_REALTIME, 0, (long)&timer) == 0 && CALL(timer_settime, timer, 0, (long)span) == 0);
	CHECK(CALL(timerfd_settime, timerfd, 0, (long)span) == 0);
	static const char name[] = "\1\0\0recorded";
	static long request[8] = { 9 }, *list = request, context;
	long box = CALL(socket, AF_UNIX, SOCK_DGRAM), sender = CALL(socket, AF_UNIX, SOCK_DGRAM), outsider = CALL(open, (long)"/proc/1/stat");

	CHECK(CALL(bind, box, (long)name, sizeof(name)) == 0 && CALL(connect, sender, (long)name, sizeof(name)) == 0);
	request[2] = nameless << 32;
	CHECK(CALL(write, sender, (long)"d", 1) == 1 && CALL(io_setup, 64, (long)&context) == 0 && CALL(io_submit, context, 1, (long)&list) == 1);
	CHECK(CALL(flock, 1, LOCK_EX) == 0 && CALL(write, 1, (long)"READY\n", 6) == 6);
	while (CALL(access, (long)"/run/recorded") != 0)
		CALL(poll, 0, 0, 50);

	for (long i = 0; i < 2048; i++)
		CHECK(words[i] == i);
	for (long before = ticks; ticks == before;)
		CHECK(CALL(getpid, 0) == pid && CALL(tgkill, pid, tid) == 0);
	CHECK(CALL(read, pair[1], (long)&got, 8) == 1 && got == 'u');
	CHECK(CALL(epoll_wait, epoll, (long)&watch, 1) == 1 && CALL(read, event, (long)&got, 8) == 8 && got == 7);
	CHECK(CALL(write, ends[1], (long)"p", 1) == 1 && CALL(wait4, -1) == child && *shared == 2048);
	CHECK(CALL(rt_sigpending, (long)&got, 8) == 0 && got == mask);
	CHECK(CALL(lseek, 1, 0, SEEK_CUR) == 6 && CALL(flock, CALL(open, (long)"log"), LOCK_SH | LOCK_NB) == -EAGAIN);
	CHECK(CALL(linkat, AT_FDCWD, (long)"/proc/self/fd/20", AT_FDCWD, (long)"named", AT_SYMLINK_FOLLOW) == 0);
	CHECK(CALL(read, CALL(open, (long)"named"), (long)&got, 8) == 1 && (char)got == 'n');
	CHECK(CALL(timer_gettime, timer, (long)span) == 0 && span[2] > 0 && span[2] < 600);
	CHECK(CALL(timerfd_gettime, timerfd, (long)span) == 0 && span[2] > 0 && span[2] < 600);
	CHECK(CALL(write, sender, (long)"e", 1) == 1 && CALL(read, box, (long)&got, 8) == 1 && (char)got == 'd');
	CHECK(CALL(io_getevents, context, 1, 1, (long)span) == 1 && span[0] == 9 && CALL(close, outsider) == 0);
	return CALL(exit_group, PASSED);
}
