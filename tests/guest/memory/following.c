// SPDX-License-Identifier: MIT OR Apache-2.0
//
// following KIND    large shared memory that is first used after READY, in one way for each piece of it
//
// Kinds: mappings descriptors outsider needed
// After the first word each uses the memory and says USED. After the second one it looks at the result.

#include "guest.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/shm.h>
#include <sys/stat.h>
#include <sys/wait.h>

#define PAGE 4096ul
#define MIB (1ul << 20)
/* Larger than what an image takes. Data is only at the beginning, in the middle and at the end. */
#define BYTES (6 * MIB)
#define PART (16 * PAGE)
#define MIDDLE (BYTES / 2)
#define END (BYTES - PART)
#define BOTH (PROT_READ | PROT_WRITE)
#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25
#endif

static unsigned char *map(int fd, int flags)
{
	void *at = mmap(NULL, BYTES, BOTH, flags | (fd < 0 ? MAP_ANONYMOUS : 0), fd, 0);

	must(at != MAP_FAILED);
	return at;
}

static unsigned char *filled(unsigned char *at)
{
	fill(at, PART, 1);
	fill(at + MIDDLE, PART, 2);
	fill(at + END, PART, 3);
	return at;
}

static void check(const char *what, const unsigned char *at)
{
	check_fill(what, at, PART, 1);
	check_zero(what, at + PART, PAGE);
	check_fill(what, at + MIDDLE, PART, 2);
	check_fill(what, at + END, PART, 3);
}

struct file {
	int fd;
	unsigned char *at;
};

static struct file file_of(int fd)
{
	must(fd >= 0 && ftruncate(fd, BYTES) == 0);
	return (struct file){ fd, filled(map(fd, MAP_SHARED)) };
}

static unsigned char *segment(int *id, size_t bytes)
{
	void *at = shmat(*id = shmget(IPC_PRIVATE, bytes, 0600), NULL, 0);

	must(at != (void *)-1 && shmctl(*id, IPC_RMID, NULL) == 0);
	return filled(at);
}

static void reap(pid_t child)
{
	int status;

	must(child > 0 && waitpid(child, &status, 0) == child);
	same(status, PASSED << 8);
}

static void wait_for_use(void)
{
	ready();
	work_until_told();
}

static void used(void)
{
	say("USED");
	work_until_told();
}

/* Two processes count in each page of a part at once. No page may replace one in which they have counted. */
static void count(unsigned char *at)
{
	for (size_t i = 0; i < PART; i += PAGE)
		__atomic_fetch_add(at + i, 1, __ATOMIC_SEQ_CST);
}

static void mappings(void)
{
	unsigned char *all[7], *attached[2], *at, resident[BYTES / PAGE], text[PAGE];
	int go[2], ids[2];
	struct shmid_ds about;
	pid_t child, late;

	for (int i = 0; i < 7; i++)
		all[i] = filled(map(-1, MAP_SHARED));
	/* The rest of its last page belongs to it, too. */
	attached[0] = segment(&ids[0], BYTES - 100);
	attached[1] = segment(&ids[1], BYTES);
	must(pipe(go) == 0 && (child = fork()) >= 0);
	if (child == 0) {
		must(read(go[0], text, 1) == 1);
		count(all[0] + MIDDLE);
		check("a segment in the child", attached[0]);
		execlp("sh", "sh", "-c", "exit 33", NULL);
		fail("no shell");
	}
	wait_for_use();
	must(write(go[1], "x", 1) == 1);
	count(all[0] + MIDDLE);
	reap(child);
	if ((late = fork()) == 0) {
		check_fill("after a fork", all[0] + END, PART, 3);
		memset(all[0] + END, 9, PART);
		_exit(PASSED);
	}
	reap(late);
	/* The kernel touches a page first, and one mapping becomes three. */
	must(write(go[1], all[0] + PAGE, PAGE) == PAGE && read(go[0], all[0] + 2 * PAGE, 5) == 5);
	must(mprotect(all[0] + 4 * PAGE, PAGE, PROT_READ) == 0 && munmap(all[0] + MIB, PAGE) == 0);
	same(all[0][4 * PAGE], pattern(4 * PAGE, 1));

	must((at = mremap(all[1], BYTES, BYTES, MREMAP_MAYMOVE | MREMAP_FIXED, map(-1, MAP_PRIVATE))) != MAP_FAILED);
	check("moved", at);
	must(madvise(all[2] + MIDDLE, PAGE, MADV_REMOVE) == 0);
	must(mincore(all[3], BYTES, resident) == 0 && resident[MIDDLE / PAGE] & 1);
	/* Not all kernels have huge pages for it. */
	madvise(all[4], BYTES, MADV_COLLAPSE);
	check("collapsed", all[4]);
	must(mlock(all[5], PART) == 0 && munlock(all[5], PART) == 0);
	check("locked", all[5]);
	/* Nobody needs this one. */
	must(munmap(all[6], BYTES) == 0);
	must((at = shmat(ids[1], NULL, 0)) != (void *)-1);
	check("attached again", at);
	must(shmdt(at) == 0 && shmdt(attached[0]) == 0);
	must(shmctl(ids[1], IPC_STAT, &about) == 0 && about.shm_nattch == 1 && shmctl(ids[0], IPC_STAT, &about) < 0);
	used();
	for (size_t i = 0; i < PART; i += PAGE) {
		same(all[0][MIDDLE + i], (pattern(i, 2) + 2) & 0xff);
		same(all[0][END + i], 9);
	}
	must(memcmp(all[0] + 2 * PAGE, all[0] + PAGE, 5) == 0);
	same(all[0][2 * PAGE + 5], pattern(2 * PAGE + 5, 1));
	same(all[0][9 * PAGE], pattern(9 * PAGE, 1));
	check_zero("removed", all[2] + MIDDLE, PAGE);
	same(all[2][MIDDLE + PAGE], pattern(PAGE, 2));
	check("attached", attached[1]);
}

static int open_again(int fd, int flags)
{
	char path[32];

	snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
	must((fd = open(path, flags)) >= 0);
	return fd;
}

static void check_read(const char *what, int fd)
{
	static unsigned char data[PART];

	same(pread(fd, data, PART, MIDDLE), PART);
	check_fill(what, data, PART, 2);
}

static void descriptors(void)
{
	enum { READ, WRITE, FROM, TO, CUT, PUNCH, SEEK, MAP, OPEN, TWICE, CLOSED, ALL };
	struct file all[ALL];
	unsigned char data[PAGE];
	int through[2], twice;

	for (int i = 0; i < ALL; i++)
		all[i] = file_of(memfd_create("following", 0));
	twice = open_again(all[TWICE].fd, O_RDONLY);
	must(munmap(all[READ].at, BYTES) == 0 && close(all[CLOSED].fd) == 0 && pipe(through) == 0);
	wait_for_use();
	check_read("read", all[READ].fd);
	same(pwrite(all[WRITE].fd, "new", 3, MIDDLE + 1), 3);
	same(splice(all[FROM].fd, &(loff_t){ MIDDLE }, through[1], NULL, PAGE, 0), PAGE);
	same(read(through[0], data, PAGE), PAGE);
	check_fill("spliced", data, PAGE, 2);
	must(write(through[1], "new", 3) == 3 && splice(through[0], NULL, all[TO].fd, &(loff_t){ MIDDLE + 1 }, 3, 0) == 3);
	must(ftruncate(all[CUT].fd, MIDDLE + 5) == 0 && ftruncate(all[CUT].fd, BYTES) == 0);
	must(fallocate(all[PUNCH].fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, MIDDLE + 5, MIDDLE) == 0);
	same(lseek(all[SEEK].fd, MIDDLE, SEEK_DATA), MIDDLE);
	check("mapped again", map(all[MAP].fd, MAP_PRIVATE));
	check_read("opened again", open_again(all[OPEN].fd, O_RDONLY));
	check_read("open twice", twice);
	used();
	for (int i = WRITE; i <= TO; i += TO - WRITE) {
		must(memcmp(all[i].at + MIDDLE + 1, "new", 3) == 0);
		same(all[i].at[MIDDLE], pattern(0, 2));
		same(all[i].at[MIDDLE + 4], pattern(4, 2));
	}
	for (int i = CUT; i <= PUNCH; i++) {
		check_fill("what is left", all[i].at + MIDDLE, 5, 2);
		check_zero("what is gone", all[i].at + MIDDLE + 5, PART);
		check_zero("the end", all[i].at + END, PART);
	}
	check("closed", all[CLOSED].at);
}

/* Another process finds the memory by its name. This one forks after the first word, and touches it after the second one. */
static void outsider(void)
{
	char name[32];
	struct file file;

	snprintf(name, sizeof(name), "/following.%d", getpid());
	file = file_of(shm_open(name, O_RDWR | O_CREAT | O_EXCL, 0600));
	wait_for_use();
	if (fork() == 0)
		_exit(0);
	must(wait(NULL) > 0);
	used();
	check("named", file.at);
	must(shm_unlink(name) == 0);
}

/* Memory with a private mapping, with a locked one, and with seals. */
static void needed(void)
{
	struct file shown = file_of(memfd_create("shown", 0)), sealed = file_of(memfd_create("sealed", MFD_ALLOW_SEALING));
	unsigned char *private = map(shown.fd, MAP_PRIVATE), *locked = filled(map(-1, MAP_SHARED));

	private[MIB] = 5;
	must(mlock(locked, PART) == 0 && fcntl(sealed.fd, F_ADD_SEALS, F_SEAL_SHRINK) == 0);
	wait_for_use();
	used();
	check("private", private);
	same(private[MIB] + shown.at[MIB], 5);
	check("locked", locked);
	check("sealed", sealed.at);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "mappings", mappings },
		{ "descriptors", descriptors },
		{ "outsider", outsider },
		{ "needed", needed },
		{},
	};

	run_kind(argc, argv, kinds);
	fail("following %s: no such test", argv[1]);
}
