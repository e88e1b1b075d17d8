// SPDX-License-Identifier: MIT OR Apache-2.0
/* paging KIND: forks, shares and rearranges memory of which most is still on another node. */
#include "stamps.h"
#include <alloca.h>
#include <linux/io_uring.h>
#include <pthread.h>
#include <sys/resource.h>
#include <sys/syscall.h>

/* Each call fetches at most its own range. */
static void ranges(void)
{
	char *p = stamped(32 * MIB), *moved;
	unsigned char is_in;

	ready();
	work_until_told();
	must(madvise(p, 32 * MIB, MADV_DONTDUMP) == 0 && madvise(p + MIB, MIB, MADV_DONTNEED) == 0);
	must(mprotect(p, 32 * MIB, PROT_READ) == 0 && mprotect(p, 32 * MIB, PROT_READ | PROT_WRITE) == 0);
	/* It grows where pages were that have not arrived. */
	must(munmap(p + 5 * MIB, MIB) == 0 && mremap(p + 4 * MIB, MIB, 2 * MIB, 0) == p + 4 * MIB);
	moved = mremap(p + 8 * MIB, MIB, 2 * MIB, MREMAP_MAYMOVE | MREMAP_FIXED, p + 20 * MIB);
	must(moved == p + 20 * MIB && mincore(p + 12 * MIB, PAGE, &is_in) == 0 && is_in & 1);
	must(rollup("Anonymous:") < 8 * MIB);
	/* This waits for all pages. */
	must(munlockall() == 0);
	check(p, MIB, 1);
	check(p + MIB, MIB, 0);
	check(p + 2 * MIB, 3 * MIB, 1 + 2 * MIB / PAGE);
	check(p + 5 * MIB, MIB, 0);
	check(moved, MIB, 1 + 8 * MIB / PAGE);
	check(moved + MIB, MIB, 0);
	check(p + 22 * MIB, 10 * MIB, 1 + 22 * MIB / PAGE);
}

/* A fork fetches nothing. Child and grandchild get the pages as they were, and share them. */
static void forks(void)
{
	char *p = stamped(16 * MIB), byte;
	int changed[2];

	ready();
	work_until_told();
	must(pipe(changed) == 0 && madvise(p + 15 * MIB, MIB, MADV_WIPEONFORK) == 0);
	if (fork() == 0) {
		must(read(changed[0], &byte, 1) == 1);
		if (fork() == 0) {
			check(p, 20 * PAGE, 1);
			must(rollup("Anonymous:") < 4 * MIB && munlockall() == 0 && rollup("Pss_Anon:") < 8 * MIB);
		} else {
			reap(-1);
		}
		check(p, 15 * MIB, 1);
		check(p + 15 * MIB, MIB, 0);
		stamp(p, 16 * MIB, 900000);
		_exit(0);
	}
	stamp(p, 8 * PAGE, 500000);
	must(madvise(p + 8 * PAGE, 8 * PAGE, MADV_DONTNEED) == 0 && write(changed[1], "", 1) == 1);
	reap(-1);
	check(p, 8 * PAGE, 500000);
	check(p + 8 * PAGE, 8 * PAGE, 0);
	check(p + 16 * PAGE, 16 * MIB - 16 * PAGE, 17);
}

static pid_t parent;

/* Creates a file if it gets the right pages when its parent has ended. */
static int outlive(void *pages)
{
	char *p = pages, path[64];

	while (getppid() == parent)
		nap(10);
	check(p + 15 * MIB, MIB, 1 + 15 * MIB / PAGE);
	check(p, 16 * MIB, 1);
	snprintf(path, sizeof(path), "/tmp/orphan.%d", parent);
	return creat(path, 0600) < 0;
}

static void leave_child(int flags)
{
	char *p = stamped(16 * MIB);

	parent = getpid();
	ready();
	work_until_told();
	must(clone(outlive, map(NULL, MIB, 3) + MIB, flags | SIGCHLD, p) > 0);
}

/* Ends like a program that becomes a daemon. */
static void orphan(void)
{
	leave_child(0);
}

/* Ends while a child shares its memory, as during posix_spawn(3) in another thread. */
static void sharer(void)
{
	leave_child(CLONE_VM);
}

/* Waits for a child that never touches its pages. */
static void idle(void)
{
	stamped(16 * MIB);
	ready();
	work_until_told();
	if (fork() == 0) {
		say("CHILD %d", getpid());
		pause();
	}
	pause();
}

/* Dumps core in /tmp, with a text in a page that it has not touched there. */
static void core(void)
{
	char *p = stamped(4 * MIB);

	sprintf(p + 3 * MIB, "core of %d", getpid());
	must(chdir("/tmp") == 0 && setrlimit(RLIMIT_CORE, &(struct rlimit){ 64 * MIB, 64 * MIB }) == 0);
	ready();
	work_until_told();
	if (fork() == 0)
		abort();
	must(wait(NULL) > 0);
}

/* Four processes share 16 MiB, but for a few pages each. They still do in the end. */
static void share(bool is_torn)
{
	char *p = stamped(16 * MIB);
	pthread_barrier_t *all = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	pthread_barrierattr_t shared = {};
	size_t own, huge;
	int me = 3;

	must(!pthread_barrierattr_setpshared(&shared, PTHREAD_PROCESS_SHARED) && !pthread_barrier_init(all, &shared, 4));
	while (me > 0 && fork() != 0)
		me--;
	stamp(p + me * 7 * PAGE, 9 * PAGE, 100000 * (me + 1));
	for (size_t at = MIB; is_torn && me > 0 && at < 16 * MIB; at += HUGE)
		stamp(p + at, PAGE, 1 + at / PAGE);
	pthread_barrier_wait(all);
	own = rollup("Pss_Anon:");
	huge = rollup("AnonHugePages:");
	pthread_barrier_wait(all);
	if (me == 0) {
		say("HUGE %zu", huge / HUGE);
		ready();
		work_until_told();
	}
	pthread_barrier_wait(all);
	check(p + 9 * MIB, 16 * PAGE, 1 + 9 * MIB / PAGE);
	must(munlockall() == 0);
	pthread_barrier_wait(all);
	if (rollup("Pss_Anon:") > own * 115 / 100 || (!is_torn && rollup("AnonHugePages:") < huge))
		fail("its share was %zu with %zu huge, and is %zu with %zu", own, huge, rollup("Pss_Anon:"), rollup("AnonHugePages:"));
	for (int turn = 0; turn < 4; turn++) {
		pthread_barrier_wait(all);
		if (turn != me)
			continue;
		check(p, me * 7 * PAGE, 1);
		check(p + me * 7 * PAGE, 9 * PAGE, 100000 * (me + 1));
		check(p + (me * 7 + 9) * PAGE, 16 * MIB - (me * 7 + 9) * PAGE, me * 7 + 10);
		stamp(p, 16 * MIB, 900000);
	}
	if (me > 0)
		_exit(0);
	for (int k = 0; k < 3; k++)
		reap(-1);
}

/* It keeps its huge pages. */
static void pool(void)
{
	share(false);
}

/* The children have written to each huge page of their parent. */
static void torn(void)
{
	share(true);
}

/* Has more stack than an image has room for, and lets it grow further. */
static void stack(void)
{
	char *p;

	must(setrlimit(RLIMIT_STACK, &(struct rlimit){ 100 * MIB, RLIM_INFINITY }) == 0);
	stamp(p = alloca(52 * MIB), 52 * MIB, 1);
	ready();
	work_until_told();
	fill(alloca(MIB), MIB, 1);
	check(p, 52 * MIB, 1);
}

/* Waits for all of its 48 MiB at once. */
static void freed(void)
{
	char *p = stamped(48 * MIB);

	ready();
	work_until_told();
	must(munlockall() == 0);
	check(p, 48 * MIB, 1);
}

/* A child frees its own copy. Reclaim must keep the parent's. Needs no swap. */
static void child_frees(char *p)
{
	pid_t child = fork();

	must(child >= 0);
	if (child == 0)
		_exit(madvise(p, MIB, MADV_FREE) != 0);
	reap(child);
	must(madvise(p, MIB, MADV_PAGEOUT) == 0);
	check(p, MIB, 1);
}

/* The pages arrive in a read-only mapping. */
static void clean(void)
{
	char *p = stamped(MIB);

	ready();
	work_until_told();
	must(mprotect(p, MIB, PROT_READ) == 0 && munlockall() == 0);
	must(mprotect(p, MIB, PROT_READ | PROT_WRITE) == 0);
	check(p, MIB, 1);
	child_frees(p);
}

/* A stack grows back over pages that were unmapped before they arrived. */
static void regrow(void)
{
	char *p = map(NULL, 16 * MIB, PROT_NONE) + 8 * MIB;

	must(mmap(p, 4 * MIB, 3, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED | MAP_GROWSDOWN, -1, 0) == p);
	stamp(p, 4 * MIB, 1);
	stamp(map(p - MIB, MIB, 3), MIB, 1);
	ready();
	work_until_told();
	must(munmap(p - MIB, 2 * MIB) == 0);
	/* Another mapping replaces the next part, and leaves again. */
	char *other = map(NULL, MIB, 3);

	must(mremap(other, MIB, MIB, MREMAP_MAYMOVE | MREMAP_FIXED, p + MIB) == p + MIB);
	must(mremap(p + MIB, MIB, MIB, MREMAP_MAYMOVE | MREMAP_FIXED, other) == other);
	check(p - MIB, PAGE, 0);
	must(munlockall() == 0);
	check(p - MIB, 3 * MIB, 0);
}

/* The stack of a child grows over pages that it has not inherited. */
static void withheld(void)
{
	char *p = map(NULL, 16 * MIB, PROT_NONE) + 8 * MIB;

	must(mmap(p, 4 * MIB, 3, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED | MAP_GROWSDOWN, -1, 0) == p);
	stamp(p, 4 * MIB, 1);
	ready();
	work_until_told();
	must(madvise(p, MIB, MADV_DONTFORK) == 0);
	if (fork() == 0) {
		check(p, MIB, 0);
		_exit(0);
	}
	reap(-1);
}

/* A mapping with guard pages is still one. */
static void guarded(void)
{
	const int guard_install = 102;
	char *p = stamped(MIB);

	/* Stacks of threads, which together are larger than the machine. */
	for (int k = 0; k < 8; k++) {
		char *stack = map(NULL, 128 * MIB, 3);

		must(madvise(stack, PAGE, guard_install) == 0);
		stack[MIB] = 1;
	}
	must(madvise(p, MIB, MADV_DONTDUMP) == 0);
	must(madvise(p, PAGE, guard_install) == 0 && madvise(p + 9 * PAGE, PAGE, guard_install) == 0);
	ready();
	work_until_told();
	must((p = mremap(p, MIB, 2 * MIB, MREMAP_MAYMOVE)) != MAP_FAILED);
	must(access(p, F_OK) < 0 && errno == EFAULT && access(p + 9 * PAGE, F_OK) < 0 && errno == EFAULT);
	check(p + PAGE, 8 * PAGE, 2);
	check(p + 10 * PAGE, MIB - 10 * PAGE, 11);
	check(p + MIB, MIB, 0);
}

static void pagemap(void)
{
	char *p = stamped(MIB);
	uint64_t entry;

	ready();
	work_until_told();
	same(pread(open("/proc/self/pagemap", O_RDONLY), &entry, 8, ((size_t)p / PAGE + 99) * 8), 8);
	same(entry >> 63, 1);
}

/* The call must not fault locked pages in one by one, with the lock that their installer needs. */
static void locked(void)
{
	char *p = stamped(2 * MIB);
	struct rusage before, after;

	must(mlock(p, 2 * MIB) == 0 && mprotect(p, 2 * MIB, PROT_READ) == 0);
	ready();
	work_until_told();
	must(getrusage(RUSAGE_SELF, &before) == 0 && syscall(SYS_pkey_mprotect, p, 2 * MIB, 3, -1) == 0);
	must(getrusage(RUSAGE_SELF, &after) == 0);
	if (after.ru_nvcsw - before.ru_nvcsw > 200)
		fail("it has waited %ld times", after.ru_nvcsw - before.ru_nvcsw);
	check(p, 2 * MIB, 1);
}

/* Has read 32 GiB of zeros in huge pages. To send these page by page takes minutes. */
static void zeros(void)
{
	const size_t bytes = 32ul << 30;
	char *p = mmap(NULL, bytes, 3, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);

	must(p != MAP_FAILED);
	for (size_t at = 0; at < bytes; at += HUGE)
		check(p + at, PAGE, 0);
	stamp(p + bytes / 2 + PAGE, PAGE, 1);
	ready();
	work_until_told();
	must(munlockall() == 0);
	check(p + bytes / 2, PAGE, 0);
	check(p + bytes / 2 + PAGE, PAGE, 1);
}

/* Advice on 2 MiB through io_uring. */
static int advise(char *p, int advice)
{
	char *ring;
	struct io_uring_params a = {};
	struct io_uring_sqe *sqe;
	int fd;

	must((fd = syscall(SYS_io_uring_setup, 1, &a)) >= 0);
	ring = mmap(NULL, PAGE, 3, MAP_SHARED, fd, IORING_OFF_SQ_RING);
	sqe = mmap(NULL, PAGE, 3, MAP_SHARED, fd, IORING_OFF_SQES);
	must(ring != MAP_FAILED && sqe != MAP_FAILED);
	*sqe = (struct io_uring_sqe){ .opcode = IORING_OP_MADVISE, .addr = (size_t)p, .len = HUGE, .fadvise_advice = advice };
	__atomic_store_n((unsigned int *)(ring + a.sq_off.tail), 1, __ATOMIC_RELEASE);
	same(syscall(SYS_io_uring_enter, fd, 1, 1, IORING_ENTER_GETEVENTS, NULL, 0), 1);
	return ((struct io_uring_cqe *)(ring + a.cq_off.cqes))->res;
}

/* Like the system call, it fetches only its range. */
static void uring(void)
{
	char *p = stamped(16 * MIB);

	ready();
	work_until_told();
	same(advise(p + 4 * HUGE, MADV_RANDOM), 0);
	same(advise(p, MADV_WIPEONFORK), 0);
	same(advise(p + HUGE, MADV_DONTNEED), 0);
	must(rollup("Anonymous:") < 2 * HUGE);
	if (fork() == 0) {
		check(p, 2 * HUGE, 0);
		_exit(0);
	}
	reap(-1);
	must(munlockall() == 0);
	check(p, HUGE, 1);
	check(p + HUGE, HUGE, 0);
	check(p + 2 * HUGE, 6 * HUGE, 1 + 2 * HUGE / PAGE);
}

/* MADV_COLLAPSE through io_uring, when only shared memory is still missing. */
static void uring_shared(void)
{
	char *p = stamped(8 * MIB);

	must(mmap(p, 8 * MIB, 3, MAP_SHARED | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == p);
	stamp(p, 8 * MIB, 1);
	ready();
	work_until_told();
	must(munlockall() == 0);
	/* Its own pager ends. */
	nap(500);
	must(advise(p, 25) != -EINVAL);
	check(p, 8 * MIB, 1);
}

/* MADV_COLLAPSE of a range with holes. */
static void collapse(void)
{
	char *p = stamped(4 * MIB);

	must(madvise(p + MIB, MIB, MADV_DONTNEED) == 0 && madvise(p, 4 * MIB, MADV_NOHUGEPAGE) == 0);
	ready();
	work_until_told();
	must(madvise(p, 4 * MIB, MADV_HUGEPAGE) == 0);
	must(madvise(p, HUGE, 25) == 0 || errno != EINVAL);
	check(p, MIB, 1);
	check(p + MIB, MIB, 0);
}

/* A fork by the 32-bit entry. */
static void fork32(void)
{
	char *p = stamped(4 * MIB);
	int child = 2;

	ready();
	work_until_told();
	__asm__ volatile("int $0x80" : "+a"(child) : : "memory", "r8", "r9", "r10", "r11");
	if (child == 0) {
		check(p, 4 * MIB, 1);
		_exit(0);
	}
	must(child > 0);
	reap(child);
}

/* Its arguments are in a large stack that 25 kin share. */
static void early(void)
{
	static char name[16 * PAGE], path[4096];
	int go[2];

	memset(name, 'x', sizeof(name) - 1);
	if (strcmp(program_invocation_name, name) != 0) {
		must(readlink("/proc/self/exe", path, sizeof(path) - 1) > 0);
		must(execl(path, name, "early", NULL) == 0);
	}
	*(volatile char *)alloca(2 * MIB) = 1;
	stamped(6 * MIB);
	must(pipe(go) == 0);
	for (int k = 0; k < 24; k++) {
		if (fork() == 0) {
			must(close(go[1]) == 0 && read(go[0], path, 1) == 0 && munlockall() == 0);
			same(strlen(program_invocation_name), sizeof(name) - 1);
			_exit(0);
		}
	}
	ready();
	work_until_told();
	close(go[1]);
	for (int k = 0; k < 24; k++)
		reap(-1);
}

/* A fault does not wait for a whole huge page, which is one again when all has arrived. */
static void split(void)
{
	char *p = stamped(8 * HUGE);
	size_t huge = rollup("AnonHugePages:");
	struct rusage before, after;

	must(huge >= 6 * HUGE);
	ready();
	work_until_told();
	getrusage(RUSAGE_SELF, &before);
	for (size_t at = 9 * PAGE; at < 8 * HUGE; at += MIB / 2)
		check(p + at, PAGE, 1 + at / PAGE);
	getrusage(RUSAGE_SELF, &after);
	must(after.ru_minflt + after.ru_majflt - before.ru_minflt - before.ru_majflt >= 32);
	/* Half of them get other addresses. */
	char *moved = stamped(4 * HUGE);

	must(mremap(p, 4 * HUGE, 4 * HUGE, MREMAP_MAYMOVE | MREMAP_FIXED, moved) == moved);
	/* That waits for all pages. */
	must(read(open("/proc/self/smaps", O_RDONLY), &before, 1) == 1);
	for (int k = 0; k < 50 && rollup("AnonHugePages:") < huge; k++)
		nap(100);
	same(rollup("AnonHugePages:"), huge);
	check(moved, 4 * HUGE, 1);
	check(p + 4 * HUGE, 4 * HUGE, 1 + 4 * HUGE / PAGE);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "ranges", ranges }, { "forks", forks }, { "orphan", orphan }, { "idle", idle },   { "core", core },
		{ "pool", pool },     { "stack", stack }, { "freed", freed },	{ "clean", clean },
		{ "regrow", regrow }, { "uring", uring }, { "collapse", collapse }, { "fork32", fork32 }, { "early", early },
		{ "sharer", sharer }, { "withheld", withheld }, { "guarded", guarded }, { "pagemap", pagemap },
		{ "locked", locked }, { "zeros", zeros }, { "split", split }, { "torn", torn }, { "uring-shared", uring_shared }, {}
	};

	run_kind(argc, argv, kinds);
	fail("no such kind");
}
