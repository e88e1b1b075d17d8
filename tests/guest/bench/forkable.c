// SPDX-License-Identifier: MIT OR Apache-2.0
//
// forkable MIB: has MIB of random memory. Prints the microseconds of a fork. At each SIGUSR1 it changes every hundredth page.

#include "guest.h"
#include <signal.h>
#include <sys/wait.h>

int main(int argc, char **argv)
{
	must(argc == 2);
	size_t words = ((size_t)atoi(argv[1]) << 20) / 8;
	volatile uint64_t *memory = malloc(words * 8);
	uint64_t random = 88172645463325252u;
	struct timespec begun, ended;
	sigset_t set;

	must(memory && sigemptyset(&set) == 0 && sigaddset(&set, SIGUSR1) == 0 && sigprocmask(SIG_BLOCK, &set, NULL) == 0);
	for (size_t i = 0; i < words; i++)
		memory[i] = random = random * 6364136223846793005u + 1;
	for (int i = 0; i < 3; i++) {
		clock_gettime(CLOCK_MONOTONIC, &begun);
		if (fork() == 0)
			_exit(0);
		clock_gettime(CLOCK_MONOTONIC, &ended);
		wait(NULL);
	}
	say("%ld", (ended.tv_sec - begun.tv_sec) * 1000000 + (ended.tv_nsec - begun.tv_nsec) / 1000);
	close_range(0, ~0u, 0);
	for (;;)
		if (sigwaitinfo(&set, NULL) == SIGUSR1)
			for (size_t i = 0; i < words; i += 100 * 512)
				memory[i]++;
}
