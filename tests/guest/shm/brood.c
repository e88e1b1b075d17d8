// SPDX-License-Identifier: MIT OR Apache-2.0
/* A family shares anonymous memory, while its members fork and exit. Some grandchildren outlive their parents for a moment. */
#include "guest.h"

#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/wait.h>

int main(void)
{
	atomic_long *ended = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	long begun = 0;
	pid_t child;

	must(ended != MAP_FAILED);
	ready();
	for (; !told(); begun += 2) {
		must((child = fork()) >= 0);
		if (!child) {
			must((child = fork()) >= 0);
			nap(child ? 0 : 150);
			++*ended;
			_exit(0);
		}
		same(waitpid(child, NULL, 0), child);
		nap(100);
	}
	for (int i = 0; i < 1000 && *ended != begun; i++)
		nap(20);
	same(*ended, begun);
	passed();
}
