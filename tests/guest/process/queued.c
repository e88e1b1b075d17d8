// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Signals that wait, with data of the sender's own. Each must arrive once, with its data, and in order:
//
// queued state      some for the process, many for the first thread, some for another; looks when told
// queued common     no thread waits for the signal when it comes; one that looks now and then must find it
// queued stream     numbers that come one after the other, until -1; looks now and then
// queued send PID   sends those numbers, until told

#include "guest.h"
#include <pthread.h>
#include <signal.h>
#include <sys/syscall.h>

enum { PROCESS = 5, LEADER = 64, THREAD = 5, ALL = PROCESS + LEADER + THREAD };

/* The size of the kernel's own siginfo. */
enum { KEPT_BYTES = 48 };

static siginfo_t sent[ALL];
static volatile int other;

static void queue(int n, int number, pid_t thread)
{
	siginfo_t *info = &sent[n];

	// A program may send data of its own in all that the kernel keeps.
	memset(info, 0x30 + n, KEPT_BYTES);
	info->si_signo = number;
	info->si_code = -10 - n;
	info->si_pid = 0x01020304 + n;
	info->si_uid = 0x0a0b0c0d + n;
	info->si_value.sival_int = 0x11223344 + n;
	if (thread)
		must(syscall(SYS_rt_tgsigqueueinfo, getpid(), thread, number, info) == 0);
	else
		must(syscall(SYS_rt_sigqueueinfo, getpid(), number, info) == 0);
}

static bool take(int number, siginfo_t *info)
{
	const struct timespec now = { 0, 0 };
	sigset_t set;
	int got;

	sigemptyset(&set);
	sigaddset(&set, number);
	while ((got = sigtimedwait(&set, info, &now)) < 0 && errno == EINTR)
		;
	must(got == number || errno == EAGAIN);
	return got == number;
}

static void check(const char *whose, int number, int from, int to)
{
	siginfo_t info;

	for (int n = from; n < to; n++) {
		if (!take(number, &info))
			fail("%s: %d signals, not %d", whose, n - from, to - from);
		if (memcmp(&info, &sent[n], KEPT_BYTES) != 0)
			fail("%s: signal %d has the code %d, not %d", whose, n - from, info.si_code, sent[n].si_code);
	}
	if (take(number, &info))
		fail("%s: one more, with the code %d", whose, info.si_code);
}

static volatile bool look;

static void *second(void *unused)
{
	(void)unused;
	other = gettid();
	while (!look) {
		work();
		nap(50);
	}
	check("the second thread", SIGRTMIN + 4, PROCESS + LEADER, ALL);
	return NULL;
}

static void state(void)
{
	pthread_t thread;

	must(pthread_create(&thread, NULL, second, NULL) == 0);
	while (!other)
		usleep(1000);
	for (int n = 0; n < ALL; n++)
		queue(n, n < PROCESS ? SIGRTMIN + 3 : SIGRTMIN + 4, n < PROCESS ? 0 : n < PROCESS + LEADER ? getpid() : other);
	ready();
	work_until_told();
	check("the process", SIGRTMIN + 3, 0, PROCESS);
	check("the first thread", SIGRTMIN + 4, PROCESS, PROCESS + LEADER);
	look = true;
	must(pthread_join(thread, NULL) == 0);
}

static void *look_now_and_then(void *unused)
{
	siginfo_t info;

	(void)unused;
	while (!take(SIGTERM, &info))
		usleep(300 * 1000);
	say("HEARD");
	look = true;
	return NULL;
}

static void common(void)
{
	pthread_t thread;

	must(pthread_create(&thread, NULL, look_now_and_then, NULL) == 0);
	ready();
	while (!look)
		work();
	must(pthread_join(thread, NULL) == 0);
}

static void stream(void)
{
	siginfo_t info;

	ready();
	for (int expected = 1;; work())
		while (take(SIGRTMIN + 6, &info)) {
			if (info.si_value.sival_int == -1) {
				say("COUNTED %d", expected - 1);
				return;
			}
			same(info.si_value.sival_int, expected);
			expected++;
		}
}

static void put(pid_t pid, int value)
{
	// More than may wait is no failure of the sender's.
	while (sigqueue(pid, SIGRTMIN + 6, (union sigval){ .sival_int = value }) != 0) {
		must(errno == EAGAIN);
		usleep(10 * 1000);
	}
}

int main(int argc, char **argv)
{
	const char *what = argc > 1 ? argv[1] : "";
	sigset_t all;

	sigfillset(&all);
	must(sigprocmask(SIG_SETMASK, &all, NULL) == 0);
	if (strcmp(what, "state") == 0) {
		state();
	} else if (strcmp(what, "common") == 0) {
		common();
	} else if (strcmp(what, "stream") == 0) {
		stream();
	} else if (strcmp(what, "send") == 0 && argc > 2) {
		pid_t pid = atoi(argv[2]);
		int value = 1;

		ready();
		for (; !told(); usleep(2000))
			put(pid, value++);
		put(pid, -1);
	} else {
		fail("queued %s: no such test", what);
	}
	passed();
}
