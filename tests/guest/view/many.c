// SPDX-License-Identifier: MIT OR Apache-2.0
//
// many COUNT   has so many children, which have ended and are still there, until told

#include "guest.h"
#include <sys/wait.h>

int main(int argc, char **argv)
{
	int count = argc > 1 ? atoi(argv[1]) : 10;

	for (int i = 0; i < count; i++) {
		pid_t pid = fork();

		must(pid >= 0);
		if (!pid)
			_exit(0);
	}
	ready();
	tell_wait();
	while (wait(NULL) > 0)
		;
	passed();
}
