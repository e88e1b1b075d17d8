// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Asks for the time without end, through the vdso: it must never go back, must agree with what a system call says, and
// must pass as fast as the time of day. Says the largest step it saw. Uses whatever else is in the vdso. When it was started stays what it was, too: some
// programs tell by it whether a number is another process's by now.

#include "guest.h"
#include <sched.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/time.h>

// By so much may the days of two nodes differ, with the time that a move takes.
static const int64_t DAY_OFF_NS = 5000000000;

static int64_t ns(clockid_t clock, bool ask_kernel)
{
	struct timespec t;

	must((ask_kernel ? syscall(SYS_clock_gettime, clock, &t) : clock_gettime(clock, &t)) == 0);
	return t.tv_sec * 1000000000ll + t.tv_nsec;
}

static unsigned long long started(void)
{
	char text[1024];
	unsigned long long ticks;
	int fd = open("/proc/self/stat", O_RDONLY | O_CLOEXEC);
	ssize_t n = read(fd, text, sizeof(text) - 1);

	must(n > 0 && close(fd) == 0);
	text[n] = 0;
	// The 22nd field; the second one, in brackets, may hold anything.
	char *at = strrchr(text, ')');

	for (int field = 2; at && field < 22; field++)
		at = strchr(at + 1, ' ');
	must(at && sscanf(at, " %llu", &ticks) == 1);
	return ticks;
}

int main(void)
{
	static const clockid_t clocks[] = { CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_MONOTONIC_COARSE };
	static const char *const names[] = { "monotonic", "boot", "coarse" };
	int64_t last[3] = { 0 }, largest = 0, used = 0;

	unsigned long long start = started();
	// With a limit, the kernel keeps a sum of its own for the clock of processor time.
	struct rlimit limit = { 3600, RLIM_INFINITY };

	must(setrlimit(RLIMIT_CPU, &limit) == 0);
	while (used < 300000000)
		used = ns(CLOCK_PROCESS_CPUTIME_ID, false);
	int64_t day = ns(CLOCK_REALTIME, false), first[3];

	for (int i = 0; i < 3; i++)
		first[i] = last[i] = ns(clocks[i], false);
	ready();
	do {
		for (int turn = 0; turn < 1000; turn++)
			for (int i = 0; i < 3; i++) {
				int64_t now = ns(clocks[i], turn % 100 == 99);

				if (now < last[i])
					fail("the %s clock went back by %lld ns", names[i], (long long)(last[i] - now));
				if (i == 0 && now - last[i] > largest)
					largest = now - last[i];
				last[i] = now;
			}
		struct timeval now;

		must(gettimeofday(&now, NULL) == 0);
		int64_t wall = ns(CLOCK_REALTIME, false) / 1000 - (now.tv_sec * 1000000ll + now.tv_usec);

		if (wall < -5000000 || wall > 60000000)
			fail("gettimeofday() and the real-time clock are %lld us apart", (long long)wall);
		for (int i = 0; i < 3; i++) {
			int64_t ahead = ns(clocks[i], false) - first[i] - (ns(CLOCK_REALTIME, false) - day);

			if (llabs(ahead) > DAY_OFF_NS)
				fail("the %s clock went %lld ms further than the day", names[i], (long long)ahead / 1000000);
		}
		unsigned char random[2][16];

		must(labs(time(NULL) - now.tv_sec) < 60 && sched_getcpu() >= 0);
		must(getrandom(random[0], 16, 0) == 16 && getrandom(random[1], 16, 0) == 16);
		must(memcmp(random[0], random[1], 16) != 0);
		int64_t cpu = ns(CLOCK_PROCESS_CPUTIME_ID, false);

		if (cpu < used)
			fail("the clock of processor time went back by %lld ns", (long long)(used - cpu));
		used = cpu;
		nap(10);
	} while (!told());
	same(started(), start);
	say("LARGEST %lld us of %lld us used", (long long)largest / 1000, (long long)used / 1000);
	passed();
}
