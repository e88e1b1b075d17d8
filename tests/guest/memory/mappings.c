// SPDX-License-Identifier: MIT OR Apache-2.0
//
// What mappings keep besides their contents: mappings KIND [FILE].
#include "guest.h"

#include <linux/mempolicy.h>
#include <sys/mman.h>
#include <sys/syscall.h>

#define PAGE 4096
#define SIZE (16 * PAGE)
#define READ_WRITE (PROT_READ | PROT_WRITE)

static const char *file;

static char *map(int fd, int prot, int flags)
{
	char *at = mmap(NULL, SIZE, prot, flags | (fd < 0 ? MAP_ANONYMOUS : 0), fd, 0);

	must(at != MAP_FAILED);
	if (prot & PROT_WRITE)
		*at = 'x';
	return at;
}

static int sized(int fd)
{
	must(fd >= 0 && ftruncate(fd, SIZE) == 0);
	return fd;
}

static char *flags_of(void *at)
{
	FILE *maps = fopen("/proc/self/smaps", "r");
	bool is_it = false;
	void *start, *end;
	char line[512];

	while (maps && fgets(line, sizeof(line), maps)) {
		if (sscanf(line, "%p-%p ", &start, &end) == 2)
			is_it = start <= at && at < end;
		else if (is_it && strncmp(line, "VmFlags", 7) == 0 && fclose(maps) == 0)
			return strdup(line);
	}
	fail("nothing is mapped at %p", at);
}

static void flags(void)
{
	char path[32], *at[5], *before[5];

	snprintf(path, sizeof(path), "/proc/self/fd/%d", sized(memfd_create("view", 0)));
	at[0] = map(-1, READ_WRITE, MAP_PRIVATE | MAP_LOCKED);
	at[1] = map(-1, READ_WRITE, MAP_SHARED | MAP_LOCKED);
	at[2] = map(open(path, O_RDONLY), PROT_READ, MAP_SHARED);
	must(mprotect(at[3] = map(-1, READ_WRITE, MAP_PRIVATE), SIZE, PROT_READ) == 0);
	must(mlock2(at[4] = map(-1, READ_WRITE, MAP_PRIVATE), SIZE, MLOCK_ONFAULT) == 0);
	for (int i = 0; i < 5; i++)
		before[i] = flags_of(at[i]);
	ready();
	work_until_told();
	must(msync(at[0], SIZE, MS_INVALIDATE) && errno == EBUSY);
	for (int i = 0; i < 5; i++)
		if (strcmp(flags_of(at[i]), before[i]) != 0)
			fail("mapping %d has %s and had %s", i, flags_of(at[i]), before[i]);
}

static void unlocked(void)
{
	char *at = map(-1, READ_WRITE, MAP_PRIVATE | MAP_LOCKED);

	ready();
	work_until_told();
	must(munlock(at, SIZE) == 0 && madvise(at, SIZE, MADV_DONTNEED) == 0);
}

// A private mapping shows what is written to its file, and loses its own pages with the end of the file.
static void written(void)
{
	int fd = sized(file ? open(file, O_RDWR | O_CREAT | O_TRUNC, 0600) : memfd_create("written", 0));
	char *at = map(fd, READ_WRITE, MAP_PRIVATE);

	at[SIZE - 1] = 'x';
	ready();
	work_until_told();
	must(ftruncate(fd, PAGE) == 0 && pwrite(sized(fd), "y", 1, PAGE) == 1);
	same(at[0], 'x');
	same(at[PAGE], 'y');
	same(at[SIZE - 1], 0);
}

// Nobody can write to the first file any more. The second is open for writing, but deleted.
static void plugins(void)
{
	const char *path = "/var/tmp/plugin";
	char *at[3];
	int fd, writer;

	for (int i = 0; i < 2; i++) {
		at[i] = map(fd = sized(open(path, O_RDWR | O_CREAT, 0600)), PROT_READ, MAP_PRIVATE);
		must(write(fd, "x", 1) == 1 && close(fd) == 0);
	}
	must(unlink(path) == 0);
	writer = sized(open(path, O_RDWR | O_CREAT, 0600));
	at[2] = map(fd = open(path, O_RDONLY), PROT_READ, MAP_PRIVATE);
	must(close(fd) == 0 && unlink(path) == 0);
	ready();
	work_until_told();
	must(write(writer, "x", 1) == 1);
	for (int i = 0; i < 3; i++)
		same(*at[i], 'x');
}

static void tail(void)
{
	int fd = sized(memfd_create("tail", 0));
	char *at = map(fd, READ_WRITE, MAP_SHARED);

	must(ftruncate(fd, 100) == 0);
	at[200] = 'y';
	ready();
	work_until_told();
	same(at[200], 'y');
	same(lseek(fd, 0, SEEK_END), 100);
}

static void policies(void)
{
	char *bound = map(-1, READ_WRITE, MAP_PRIVATE), *local = map(-1, READ_WRITE, MAP_SHARED);
	unsigned long nodes = 5;
	int mode;

	must(syscall(SYS_set_mempolicy, MPOL_INTERLEAVE | MPOL_F_STATIC_NODES, &nodes, 64) == 0);
	must(syscall(SYS_mbind, bound, SIZE, MPOL_BIND, &nodes, 64, 0) == 0);
	must(syscall(SYS_mbind, local, SIZE, MPOL_LOCAL, NULL, 0, 0) == 0);
	ready();
	work_until_told();
	must(syscall(SYS_get_mempolicy, &mode, &nodes, 64, NULL, 0) == 0);
	same(mode, MPOL_INTERLEAVE | MPOL_F_STATIC_NODES);
	same(nodes, 5);
	must(syscall(SYS_get_mempolicy, &mode, NULL, 0, bound, MPOL_F_ADDR) == 0);
	same(mode, MPOL_BIND);
	must(syscall(SYS_get_mempolicy, &mode, NULL, 0, local, MPOL_F_ADDR) == 0);
	same(mode, MPOL_LOCAL);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "flags", flags },
		{ "unlocked", unlocked },
		{ "written", written },
		{ "plugins", plugins },
		{ "tail", tail },
		{ "policies", policies },
		{},
	};

	must(argc >= 2);
	file = argv[2];
	run_kind(2, argv, kinds);
	fail("no such kind");
}
