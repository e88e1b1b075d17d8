// SPDX-License-Identifier: MIT OR Apache-2.0
/* paging KIND: forks, shares and rearranges memory of which most is still on another node. */
#include "guest.h"
#include <alloca.h>
#include <linux/io_uring.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>

#define PAGE 4096ul
#define MIB (1ul << 20)
#define HUGE (2 * MIB)

/* Two words of each page say which it is. Stamp 0 stands for zeros. */
static void stamp(char *p, size_t bytes, uint64_t first)
{
	for (size_t at = 0; at < bytes; at += PAGE)
		*(uint64_t *)(p + at) = *(uint64_t *)(p + at + PAGE - 8) = first + at / PAGE;
}

static void check(const char *p, size_t bytes, uint64_t first)
{
	for (size_t at = 0; at < bytes; at += PAGE) {
		same(*(uint64_t *)(p + at), first ? first + at / PAGE : 0);
		same(*(uint64_t *)(p + at + PAGE - 8), first ? first + at / PAGE : 0);
	}
}

static char *map(void *at, size_t bytes, int prot)
{
	char *p = mmap(at, bytes, prot, MAP_PRIVATE | MAP_ANONYMOUS | (at ? MAP_FIXED : 0), -1, 0);

	must(p != MAP_FAILED);
	return p;
}

static char *stamped(size_t bytes)
{
	char *p = map(NULL, bytes + 2 * HUGE, PROT_NONE);

	p = map(p + HUGE - (size_t)p % HUGE, bytes, PROT_READ | PROT_WRITE);
	stamp(p, bytes, 1);
	return p;
}

/* A line of smaps_rollup, in bytes. */
static size_t rollup(const char *name)
{
	char text[4096] = "";
	int fd = open("/proc/self/smaps_rollup", O_RDONLY);

	must(read(fd, text, sizeof(text) - 1) > 0 && close(fd) == 0 && strstr(text, name));
	return strtoul(strstr(text, name) + strlen(name), NULL, 10) << 10;
}

static void reap(pid_t child)
{
	int status;

	must(waitpid(child, &status, 0) > 0);
	same(status, 0);
}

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

/* Advice through io_uring. */
static void advise(char *p, int advice)
{
	char *ring;
	struct io_uring_params a = {};
	struct io_uring_sqe *sqe;
	int fd;

	must((fd = syscall(SYS_io_uring_setup, 1, &a)) >= 0);
	ring = mmap(NULL, PAGE, 3, MAP_SHARED, fd, IORING_OFF_SQ_RING);
	sqe = mmap(NULL, PAGE, 3, MAP_SHARED, fd, IORING_OFF_SQES);
	must(ring != MAP_FAILED && sqe != MAP_FAILED);
	*sqe = (struct io_uring_sqe){ .opcode = IORING_OP_MADVISE, .addr = (size_t)p, .len = MIB, .fadvise_advice = advice };
	__atomic_store_n((unsigned int *)(ring + a.sq_off.tail), 1, __ATOMIC_RELEASE);
	same(syscall(SYS_io_uring_enter, fd, 1, 1, IORING_ENTER_GETEVENTS, NULL, 0), 1);
	same(((struct io_uring_cqe *)(ring + a.cq_off.cqes))->res, 0);
}

static void uring(void)
{
	char *p = stamped(4 * MIB);

	ready();
	work_until_told();
	advise(p, MADV_WIPEONFORK);
	advise(p + MIB, MADV_DONTNEED);
	if (fork() == 0) {
		check(p, 2 * MIB, 0);
		_exit(0);
	}
	reap(-1);
	check(p, MIB, 1);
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

#define STORM_PAGES 3072
static volatile bool is_over;

/* Makes random calls on 12 MiB, and compares each page with a model. So do its children. */
static void churn(char *p, uint64_t *model, unsigned int seed, int steps)
{
	pid_t child = 0;

	while (steps < 0 ? !is_over : steps-- > 0) {
		size_t n = 1 + rand_r(&seed) % (rand_r(&seed) % 16 ? 8 : 600);
		size_t at = rand_r(&seed) % (STORM_PAGES - n), to = rand_r(&seed) % STORM_PAGES;
		int what = rand_r(&seed) % 24;

		if (what == 0 || what == 1) {
			must(what ? !madvise(p + at * PAGE, n * PAGE, MADV_DONTNEED) : !!map(p + at * PAGE, n * PAGE, 3));
			memset(model + at, 0, n * sizeof(*model));
		} else if (what == 2) {
			/* Only this thread maps anything at fixed addresses here, and the others map nothing. */
			if (to == at)
				continue;
			must(mremap(p + at * PAGE, PAGE, PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, p + to * PAGE) != MAP_FAILED);
			map(p + at * PAGE, PAGE, 3);
			model[to] = model[at];
			model[at] = 0;
		} else if (what == 3) {
			must(!mprotect(p + at * PAGE, n * PAGE, PROT_NONE) && !mprotect(p + at * PAGE, n * PAGE, 3));
		} else if (what == 4) {
			must(madvise(p + at * PAGE, n * PAGE, MADV_PAGEOUT) == 0);
		} else if (what == 5 && (steps < 0 || steps > 8)) {
			if (child)
				reap(child);
			must((child = fork()) >= 0);
			if (child == 0) {
				churn(p, model, seed * 7 + 1, steps < 0 ? 16 : 8);
				_exit(0);
			}
		} else if (what == 6) {
			at &= ~511ul;
			map(p + at * PAGE, HUGE, 3);
			for (size_t k = at; k < at + 512; k++)
				stamp(p + k * PAGE, PAGE, model[k] = 1ul + rand_r(&seed));
		} else {
			for (size_t k = at; k < at + n; k++) {
				check(p + k * PAGE, PAGE, model[k]);
				if (what < 12)
					stamp(p + k * PAGE, PAGE, model[k] = 1ul + rand_r(&seed));
			}
		}
		nap(10);
	}
	for (size_t k = 0; k < STORM_PAGES; k += is_over ? 1 : 97)
		check(p + k * PAGE, PAGE, model[k]);
	if (child)
		reap(child);
}

static void *churner(void *p)
{
	uint64_t model[STORM_PAGES];

	for (size_t k = 0; k < STORM_PAGES; k++)
		model[k] = k + 1;
	churn(p, model, gettid(), -1);
	return NULL;
}

static void storm(void)
{
	char *parts[2] = { stamped(STORM_PAGES * PAGE), stamped(STORM_PAGES * PAGE) };
	pthread_t threads[2];

	for (int k = 0; k < 2; k++)
		must(pthread_create(&threads[k], NULL, churner, parts[k]) == 0);
	ready();
	work_until_told();
	is_over = true;
	for (int k = 0; k < 2; k++)
		must(pthread_join(threads[k], NULL) == 0);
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
		{ "pool", pool },     { "stack", stack }, { "freed", freed },	{ "storm", storm }, { "clean", clean },
		{ "regrow", regrow }, { "uring", uring }, { "collapse", collapse }, { "fork32", fork32 }, { "early", early },
		{ "sharer", sharer }, { "withheld", withheld }, { "guarded", guarded }, { "pagemap", pagemap },
		{ "locked", locked }, { "zeros", zeros }, { "split", split }, { "torn", torn }, {}
	};

	run_kind(argc, argv, kinds);
	fail("no such kind");
}
