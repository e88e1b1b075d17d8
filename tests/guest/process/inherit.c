// SPDX-License-Identifier: MIT OR Apache-2.0
//
// What a child is to get of its parent's memory, and what not; and memory that is locked or kept out of cores.
//
// The C library keeps the state of getrandom() in memory that a child must not have: else both draw the same numbers.

#include "guest.h"
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/wait.h>

enum { PAGE = 4096, PAGES = 3 };

// Memory with a guard of its own on both sides, so that the kernel keeps its mapping apart, with every byte `mark`.
static unsigned char *room(unsigned char mark, int advice)
{
	unsigned char *at = mmap(NULL, (PAGES + 2) * PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	must(at != MAP_FAILED);
	at += PAGE;
	must(mprotect(at, PAGES * PAGE, PROT_READ | PROT_WRITE) == 0);
	memset(at, mark, PAGES * PAGE);
	if (advice)
		must(madvise(at, PAGES * PAGE, advice) == 0);
	return at;
}

static void all_are(const unsigned char *at, unsigned char mark)
{
	for (int i = 0; i < PAGES * PAGE; i++)
		same(at[i], mark);
}

// Whether the line VmFlags of the mapping at `at` has `flag`.
static bool flagged(const void *at, const char *flag)
{
	FILE *maps = fopen("/proc/self/smaps", "r");
	bool here = false, found = false;
	char line[512];

	must(maps);
	while (fgets(line, sizeof(line), maps)) {
		unsigned long start, end;

		if (sscanf(line, "%lx-%lx ", &start, &end) == 2)
			here = (unsigned long)at >= start && (unsigned long)at < end;
		else if (here && strncmp(line, "VmFlags:", 8) == 0)
			found = strstr(line, flag);
	}
	fclose(maps);
	return found;
}

static void numbers_differ(void)
{
	unsigned char mine[16], its[16];
	int ends[2], status;
	pid_t child;

	must(pipe(ends) == 0);
	child = fork();
	must(child >= 0);
	if (child == 0) {
		must(getrandom(its, sizeof(its), 0) == sizeof(its));
		must(write(ends[1], its, sizeof(its)) == sizeof(its));
		_exit(0);
	}
	must(getrandom(mine, sizeof(mine), 0) == sizeof(mine));
	must(read(ends[0], its, sizeof(its)) == sizeof(its));
	must(waitpid(child, &status, 0) == child && status == 0);
	must(close(ends[0]) == 0 && close(ends[1]) == 0);
	if (memcmp(mine, its, sizeof(mine)) == 0)
		fail("parent and child drew the same random numbers");
}

int main(void)
{
	unsigned char *wiped = room(1, MADV_WIPEONFORK), *gone = room(2, MADV_DONTFORK);
	unsigned char *locked = room(3, 0), *secret = room(4, MADV_DONTDUMP), byte;
	int status;
	pid_t child;

	must(mlock(locked, PAGES * PAGE) == 0);
	must(getrandom(&byte, 1, 0) == 1);
	numbers_differ();
	ready();
	work_until_told();
	for (int i = 0; i < 5; i++)
		numbers_differ();
	child = fork();
	must(child >= 0);
	if (child == 0) {
		all_are(wiped, 0);
		all_are(locked, 3);
		must(msync(gone, PAGE, MS_ASYNC) < 0 && errno == ENOMEM);
		_exit(0);
	}
	must(waitpid(child, &status, 0) == child);
	same(status, 0);
	all_are(wiped, 1);
	all_are(gone, 2);
	all_are(secret, 4);
	if (!flagged(locked, " lo") || !flagged(secret, " dd"))
		fail("memory that was locked or kept out of cores is not any more");
	passed();
}
