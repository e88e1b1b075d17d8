/* SPDX-License-Identifier: MIT OR Apache-2.0 */
/* PROGRAM KIND FILE RANK: one of two programs that share a file in memory. Each may run on another machine. */
#ifndef PAIR_H
#define PAIR_H

#include "guest.h"

#include <stdatomic.h>
#include <sys/mman.h>

#define PAGE 4096L
#define SHARED_BYTES (300 * PAGE)

#define await(condition)                                                                           \
	for (const int64_t until = now_ms(CLOCK_MONOTONIC) + 30000; !(condition); nap(2))          \
		if (now_ms(CLOCK_MONOTONIC) > until)                                               \
			fail("%s:%d: never %s", __FILE_NAME__, __LINE__, #condition)

static int rank, fd;
static const char *path;
/* The file from its second page on. */
static void *shared;

/* Waits for the other program, without a futex. */
static void meet(void)
{
	atomic_int *arrived = shared - PAGE;
	const int both = ((*arrived)++ | 1) + 1;

	await(*arrived >= both);
}

static void remove_file(void)
{
	must(!unlink(path));
}

__attribute__((noreturn)) static void run_pair(int argc, char **argv, const struct kind *kinds)
{
	must(argc == 4);
	path = argv[2];
	rank = atoi(argv[3]);
	await((fd = open(path, O_RDWR | (rank ? 0 : O_CREAT | O_EXCL), 0600)) >= 0);
	must(!ftruncate(fd, SHARED_BYTES));
	must((shared = mmap(NULL, SHARED_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0)) != MAP_FAILED);
	shared += PAGE;
	meet();
	must(rank || !atexit(remove_file));
	run_kind(2, argv, kinds);
	fail("no such kind");
}

#endif
