// SPDX-License-Identifier: MIT OR Apache-2.0
/* missing KIND: uses pages that it has not touched since it said READY. */
#include "guest.h"
#include <linux/futex.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>

#define PAGE 4096

static char *anonymous(size_t bytes)
{
	char *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	must(p != MAP_FAILED);
	return memset(p, 'x', bytes);
}

static long futex(int *word, int op, int value, int *other, int third)
{
	long r = syscall(SYS_futex, word, op | FUTEX_PRIVATE_FLAG, value, NULL, other, third);

	return r < 0 ? -errno : r;
}

/* Calls for which the kernel makes a page fault that it does not repeat. Each is the first to use its page. */
static void calls(void)
{
	char *all = anonymous(8 * 64 * PAGE), byte;
	int *words[7], near = 0;

	for (int i = 0; i < 7; i++) {
		words[i] = (int *)(all + (i + 1) * 64 * PAGE);
		*words[i] = 0;
	}
	*words[2] = gettid();
	ready();
	work_until_told();
	same(futex(words[0], FUTEX_LOCK_PI, 0, NULL, 0), 0);
	same(*words[0], gettid());
	same(futex(words[1], FUTEX_TRYLOCK_PI, 0, NULL, 0), 0);
	same(futex(words[2], FUTEX_UNLOCK_PI, 0, NULL, 0), 0);
	same(futex(&near, FUTEX_WAKE_OP, 1, words[3], FUTEX_OP(FUTEX_OP_ADD, 5, FUTEX_OP_CMP_EQ, 0)), 0);
	same(*words[3], 5);
	same(futex(&near, FUTEX_CMP_REQUEUE_PI, 1, words[4], 0), 0);
	same(futex(words[5], FUTEX_WAIT, 1, NULL, 0), -EAGAIN);
	same(pread(open("/proc/self/mem", O_RDONLY), &byte, 1, (off_t)(words[6] + 1)), 1);
	same(byte, 'x');
}

/* Waits for all of its 32 MiB at once. They cannot be compressed, so the network shows how many have arrived. */
static void all(void)
{
	const size_t bytes = 32 << 20;
	char *p = anonymous(bytes);
	uint64_t noise = 1;

	for (size_t i = 0; i < bytes; i += sizeof(noise))
		if (i % PAGE)
			*(uint64_t *)(p + i) = noise = noise * 6364136223846793005u + 1;
	ready();
	work_until_told();
	must(munlockall() == 0);
	for (size_t i = 0; i < bytes; i += PAGE)
		same(p[i], 'x');
}

/* Changes the first page of a mapped file, and never reads the others. */
static void unread(void)
{
	const size_t bytes = 1 << 20;
	int fd = open("/mnt/unread/file", O_RDONLY);
	char *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE, fd, 0);

	must(p != MAP_FAILED && close(fd) == 0 && madvise(p, bytes, MADV_RANDOM) == 0);
	*p = 'y';
	ready();
	work_until_told();
	must(munlockall() == 0);
	same(*p, 'y');
}

/* Has as much address space as AddressSanitizer reserves, with pages at the edges of the page tables of each level. */
static void sparse(void)
{
	const size_t bytes = 14ul << 40, top = 1ul << 39;
	const size_t edges[] = { 64 * PAGE, 200 * PAGE, 2 << 20, 6 << 20, 3ul << 30, 9 * top };
	char *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	char *before = p + top - (size_t)p % top - 1, *behind = before + 1 + 12 * top;

	must(p != MAP_FAILED);
	for (size_t i = 0; i < sizeof(edges) / sizeof(*edges); i++)
		before[edges[i]] = behind[edges[i]] = 'x';
	p[0] = p[bytes - 1] = 'x';
	ready();
	work_until_told();
	/* This waits until the source has pushed all that it finds. */
	must(munlockall() == 0);
	for (size_t i = 0; i < sizeof(edges) / sizeof(*edges); i++) {
		same(before[edges[i]], 'x');
		same(behind[edges[i]], 'x');
	}
	same(p[0], 'x');
	same(p[bytes - 1], 'x');
}

/* Treats a new mapping as NumPy and realloc(3) do. That does not fetch its old 32 MiB. */
static void unrelated(void)
{
	const size_t bytes = 32 << 20;
	char *old = anonymous(bytes), *new;
	size_t resident;

	ready();
	work_until_told();
	new = anonymous(2 * PAGE);
	must(madvise(new, PAGE, MADV_DONTNEED) == 0);
	new = mremap(new, 2 * PAGE, 64 * PAGE, MREMAP_MAYMOVE);
	must(new != MAP_FAILED && mlock(new, PAGE) == 0 && munlock(new, PAGE) == 0);
	same(new[0], 0);
	same(new[PAGE], 'x');
	must(fscanf(fopen("/proc/self/statm", "r"), "%*u %zu", &resident) == 1);
	must(resident * PAGE < bytes / 2);
	/* A range that begins in a new mapping, and ends in the old one. */
	must(mmap(old, PAGE, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == old);
	must(madvise(old, PAGE + 1, MADV_DONTNEED) == 0);
	same(old[PAGE], 0);
	same(old[2 * PAGE], 'x');
}

/* Uses 4 MiB of new pages from the top down, as a stack does. That must not take a request each. */
static void down(void)
{
	const size_t bytes = 6 << 20;
	char *p = anonymous(bytes);
	struct rusage before, after;

	must(madvise(p + PAGE, bytes - 2 * PAGE, MADV_DONTNEED) == 0);
	ready();
	work_until_told();
	must(getrusage(RUSAGE_SELF, &before) == 0);
	for (size_t at = bytes - PAGE; at > bytes / 3; at -= PAGE)
		same(p[at - 1]++, 0);
	must(getrusage(RUSAGE_SELF, &after) == 0);
	if (after.ru_nvcsw - before.ru_nvcsw > 100)
		fail("it has waited %ld times", after.ru_nvcsw - before.ru_nvcsw);
	same(p[0], 'x');
	same(p[bytes - 1], 'x');
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "calls", calls }, { "all", all }, { "unread", unread }, { "sparse", sparse }, { "unrelated", unrelated },
		{ "down", down }, {}
	};

	run_kind(argc, argv, kinds);
	fail("no such kind");
}
