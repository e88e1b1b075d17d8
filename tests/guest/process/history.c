// SPDX-License-Identifier: MIT OR Apache-2.0
//
// A child has reaped one process that has computed, has another one as a zombie, and is bound to a CPU. After the first word it
// undoes the binding. After the second word nothing of that is lost, and neither for its parent.
#include "guest.h"
#include <sched.h>
#include <sys/resource.h>
#include <sys/wait.h>

enum { WORK_MS = 150 };

static long ms(const struct rusage *u)
{
	return (u->ru_utime.tv_sec + u->ru_stime.tv_sec) * 1000 + (u->ru_utime.tv_usec + u->ru_stime.tv_usec) / 1000;
}

static pid_t worker(int options)
{
	pid_t pid = fork();
	siginfo_t info;

	while (!pid)
		if (now_ms(CLOCK_PROCESS_CPUTIME_ID) > WORK_MS)
			_exit(0);
	must(waitid(P_PID, pid, &info, WEXITED | options) == 0);
	return pid;
}

static long bytes_read(void)
{
	FILE *f = fopen("/proc/self/io", "r");
	long n;

	must(f && fscanf(f, "rchar: %ld", &n) == 1 && fclose(f) == 0);
	return n;
}

/* Waits for a word, during which nothing may change. */
static void rest(const char *line)
{
	const long bytes = bytes_read();
	struct rusage before, after;
	cpu_set_t had, has;

	must(getrusage(RUSAGE_CHILDREN, &before) == 0 && sched_getaffinity(0, sizeof(had), &had) == 0);
	say("%s %d", line, getpid());
	tell_wait();
	must(getrusage(RUSAGE_CHILDREN, &after) == 0 && sched_getaffinity(0, sizeof(has), &has) == 0);
	same(CPU_COUNT(&has), CPU_COUNT(&had));
	same(ms(&after), ms(&before));
	must(memcmp(&before, &after, sizeof(after)) == 0 && bytes_read() > bytes);
}

static void child(void)
{
	const pid_t zombie = worker(WNOWAIT);
	cpu_set_t all, one = { { 1 } };
	struct rusage used;
	siginfo_t info;

	must(sched_getaffinity(0, sizeof(all), &all) == 0 && sched_setaffinity(0, sizeof(one), &one) == 0);
	worker(0);
	rest("BOUND");
	must(sched_setaffinity(0, sizeof(all), &all) == 0);
	rest("UNBOUND");
	must(kill(zombie, 0) == 0 && waitid(P_PID, zombie, &info, WEXITED | WNOWAIT) == 0);
	same(info.si_uid, getuid());
	must(wait4(zombie, NULL, 0, &used) == zombie && ms(&used) >= WORK_MS);
	worker(0);
	must(getrusage(RUSAGE_SELF, &used) == 0);
	say("USED %ld", ms(&used) + 3 * WORK_MS);
	exit(PASSED);
}

int main(void)
{
	struct rusage used;
	int status;

	if (!fork())
		child();
	must(wait3(&status, 0, &used) > 0);
	same(status, PASSED << 8);
	say("REAPED %ld", ms(&used));
	passed();
}
