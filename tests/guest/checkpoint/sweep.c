// SPDX-License-Identifier: MIT OR Apache-2.0
//
// sweep MIB [WORD...]: has MIB of random memory, and ten times a second checks and changes every hundredth page.
//
//   small      has no huge pages
//   stack      has that memory on its stack
//   filtered   has a seccomp filter
//   workers    forks three children, which keep the memory as it was
//   churn      also discards and protects pages, has the kernel write to them, and forks
//
//   SIGUSR1    checks all pages, and says "checked COUNT MS", with the longest time between the ends of two sweeps since the last check
//   SIGUSR2    says "idle" and stops sweeping; or goes on, and says "slept COUNT" with how often the first sweep has waited
//   SIGHUP     changes all pages but for the first 32nd, and says "rewritten"

#include "guest.h"
#include <alloca.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>

#define PAGE 4096ul
#define WORDS (PAGE / 8)

static uint64_t (*memory)[WORDS];
static size_t pages;
// The first word of each page; 0 for one that has only zeros. Their sum is on the stack, so that no older memory is right as a whole.
static uint64_t *versions;

static uint64_t word(size_t page, size_t k)
{
	return (page * WORDS + k) * 6364136223846793005u;
}

static void check(size_t page, size_t words)
{
	for (size_t k = 0; k < words; k++)
		if (memory[page][k] != (k && versions[page] ? word(page, k) : versions[page]))
			fail("word %zu of page %zu in version %llu is %#llx", k, page, (unsigned long long)versions[page],
			     (unsigned long long)memory[page][k]);
}

static void change(size_t page, uint64_t *sum)
{
	for (size_t k = 1; k < WORDS && !versions[page]; k++)
		memory[page][k] = word(page, k);
	memory[page][0] = ++versions[page];
	++*sum;
}

static void check_all(uint64_t sum)
{
	for (size_t page = 0; page < pages; page++) {
		check(page, WORDS);
		sum -= versions[page];
	}
	same(sum, 0);
}

static void reap(pid_t child)
{
	int status;

	must(waitpid(child, &status, 0) == child);
	same(status, 0);
}

static void churn(uint64_t *sum)
{
	size_t page = random() % pages;
	int ends[2];
	pid_t child;

	check(page, WORDS);
	switch (random() % 100) {
	case 0 ... 29:
		must(madvise(memory[page], PAGE, MADV_DONTNEED) == 0);
		*sum -= versions[page];
		versions[page] = 0;
		break;
	case 30 ... 59:
		change(page, sum);
		versions[page]++, ++*sum;
		must(pipe(ends) == 0 && write(ends[1], &versions[page], 8) == 8 && read(ends[0], memory[page], 8) == 8);
		must(close(ends[0]) == 0 && close(ends[1]) == 0);
		break;
	case 60 ... 79:
		change(page, sum);
		must(mprotect(memory[page], PAGE, PROT_READ) == 0 && mprotect(memory[page], PAGE, PROT_READ | PROT_WRITE) == 0);
		break;
	case 80:
		must((child = fork()) >= 0);
		if (child == 0) {
			check(random() % pages, WORDS);
			_exit(0);
		}
		reap(child);
		break;
	default:
		change(page, sum);
	}
}

static bool has(char **words, const char *one)
{
	return *words && (strcmp(*words, one) == 0 || has(words + 1, one));
}

static long sleeps(void)
{
	struct rusage usage;

	must(getrusage(RUSAGE_SELF, &usage) == 0);
	return usage.ru_nvcsw;
}

int main(int argc, char **argv)
{
	struct sock_filter allow = BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
	uint64_t sum = 0;
	int64_t longest = 0, last;
	pid_t workers[3] = { 0 };
	bool is_idle = false, has_woken = false;
	sigset_t set;

	must(argc > 1 && sigemptyset(&set) == 0);
	must(!sigaddset(&set, SIGUSR1) && !sigaddset(&set, SIGUSR2) && !sigaddset(&set, SIGHUP) && !sigprocmask(SIG_BLOCK, &set, NULL));
	pages = ((size_t)atoi(argv[1]) << 20) / PAGE;
	memory = mmap(NULL, pages * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	if (has(argv, "stack"))
		memory = (void *)((uintptr_t)alloca((pages + 1) * PAGE) / PAGE * PAGE + PAGE);
	must(memory != MAP_FAILED && (versions = calloc(pages, 8)));
	must(has(argv, "stack") || madvise(memory, pages * PAGE, has(argv, "small") ? MADV_NOHUGEPAGE : MADV_HUGEPAGE) == 0);
	for (size_t page = 0; page < pages; page++)
		change(page, &sum);
	if (has(argv, "filtered"))
		must(!prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) && !prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){ 1, &allow }));
	for (int k = 0; k < 3 && has(argv, "workers"); k++) {
		must((workers[k] = fork()) >= 0);
		if (workers[k] == 0) {
			while (sigwaitinfo(&set, NULL) != SIGUSR1)
				;
			check_all(sum);
			_exit(0);
		}
	}
	ready();
	last = now_ms(CLOCK_REALTIME);
	for (int checks = 0;;) {
		long before = sleeps();

		for (size_t page = 0; page < pages && !is_idle; page += 100) {
			check(page, 2);
			change(page, &sum);
		}
		if (has_woken)
			say("slept %ld", sleeps() - before);
		has_woken = false;
		for (int k = 0; k < 8 && !is_idle && has(argv, "churn"); k++)
			churn(&sum);
		if (now_ms(CLOCK_REALTIME) - last > longest)
			longest = now_ms(CLOCK_REALTIME) - last;
		last = now_ms(CLOCK_REALTIME);
		switch (sigtimedwait(&set, NULL, &(struct timespec){ .tv_nsec = 100 * 1000 * 1000 })) {
		case SIGUSR1:
			for (int k = 0; k < 3 && workers[k]; k++) {
				must(kill(workers[k], SIGUSR1) == 0);
				reap(workers[k]);
			}
			workers[0] = 0;
			check_all(sum);
			say("checked %d %lld", ++checks, (long long)longest);
			longest = 0, last = now_ms(CLOCK_REALTIME);
			break;
		case SIGUSR2:
			if ((is_idle = !is_idle))
				say("idle");
			has_woken = !is_idle;
			break;
		case SIGHUP:
			for (size_t page = pages / 32; page < pages; page++)
				change(page, &sum);
			say("rewritten");
		}
	}
}
