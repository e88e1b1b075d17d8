// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Counts the signals for a process group in four members: the leader, which stays, the root of a family, its child, and a child
// that is born after the first word. After each further word, two of them signal the group. Each says how often it has got Ctrl-C.
#include "guest.h"
#include <signal.h>
#include <sys/wait.h>

static volatile sig_atomic_t counts[NSIG];

static void count(int sig)
{
	counts[sig]++;
}

static void member(const char *name, int sends)
{
	int words = 0, interrupts = 0, queued = 0;

	for (; !counts[SIGTERM]; nap(50)) {
		if (sends && told())
			must(kill(words++ % 2 ? -getpgrp() : 0, SIGRTMIN) == 0);
		while (interrupts < counts[SIGINT])
			say("%s: INT %d.", name, ++interrupts);
		while (queued < counts[SIGRTMIN])
			say("%s: RT %d.", name, ++queued);
	}
	say("%s: END %d %d %d.", name, counts[SIGINT], counts[SIGRTMIN], counts[SIGCONT]);
	while (wait(NULL) > 0)
		;
	exit(PASSED);
}

int main(void)
{
	signal(SIGINT, count);
	signal(SIGTERM, count);
	signal(SIGCONT, count);
	signal(SIGRTMIN, count);
	signal(SIGTTOU, SIG_IGN);
	must((getpgrp() == getpid() || setpgid(0, 0) == 0) && tcsetpgrp(0, getpid()) == 0);
	if (fork()) {
		tell_wait();
		member("leader", true);
	}
	if (!fork())
		member("old", false);
	say("ROOT %d", getpid());
	tell_wait();
	if (!fork())
		member("new", true);
	say("BORN");
	member("root", false);
}
