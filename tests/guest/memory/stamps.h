// SPDX-License-Identifier: MIT OR Apache-2.0
/* Memory whose pages can be told apart. */
#include "guest.h"
#include <sys/mman.h>
#include <sys/wait.h>

#define PAGE 4096ul
#define MIB (1ul << 20)
#define HUGE (2 * MIB)

/* Two words of each page say which it is. Stamp 0 stands for zeros. */
static inline void stamp(char *p, size_t bytes, uint64_t first)
{
	for (size_t at = 0; at < bytes; at += PAGE)
		*(uint64_t *)(p + at) = *(uint64_t *)(p + at + PAGE - 8) = first + at / PAGE;
}

static inline void check(const char *p, size_t bytes, uint64_t first)
{
	for (size_t at = 0; at < bytes; at += PAGE) {
		same(*(uint64_t *)(p + at), first ? first + at / PAGE : 0);
		same(*(uint64_t *)(p + at + PAGE - 8), first ? first + at / PAGE : 0);
	}
}

static inline char *map(void *at, size_t bytes, int prot)
{
	char *p = mmap(at, bytes, prot, MAP_PRIVATE | MAP_ANONYMOUS | (at ? MAP_FIXED : 0), -1, 0);

	must(p != MAP_FAILED);
	return p;
}

static inline char *stamped(size_t bytes)
{
	char *p = map(NULL, bytes + 2 * HUGE, PROT_NONE);

	p = map(p + HUGE - (size_t)p % HUGE, bytes, PROT_READ | PROT_WRITE);
	stamp(p, bytes, 1);
	return p;
}

/* A line of smaps_rollup, in bytes. */
static inline size_t rollup(const char *name)
{
	char text[4096] = "";
	int fd = open("/proc/self/smaps_rollup", O_RDONLY);

	must(read(fd, text, sizeof(text) - 1) > 0 && close(fd) == 0 && strstr(text, name));
	return strtoul(strstr(text, name) + strlen(name), NULL, 10) << 10;
}

static inline void reap(pid_t child)
{
	int status;

	must(waitpid(child, &status, 0) > 0);
	same(status, 0);
}
