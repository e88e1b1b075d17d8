// SPDX-License-Identifier: MIT OR Apache-2.0
//
// relations KIND: a descendant asks for moves, and changes or checks its relations in between.
#include "guest.h"
#include <signal.h>
#include <sys/prctl.h>
#include <sys/wait.h>

static void move(void)
{
	static int moves;

	say("MOVE%d %d", moves++, getpid());
	tell_wait();
}

static void reap(int want)
{
	int status;

	must(wait(&status) > 0);
	same(status, want);
}

static pid_t sleeper(void)
{
	const pid_t pid = fork();

	must(pid >= 0);
	if (!pid)
		_exit(sleep(120));
	return pid;
}

/* It asks on one host for a signal at the end of its parent, and gets it on the next. */
static void parent(void)
{
	int signal;

	must(prctl(PR_SET_CHILD_SUBREAPER, 1) == 0);
	if (fork()) {
		reap(SIGTERM);
		return reap(SIGUSR2);
	}
	if (fork())
		_exit(wait(NULL) < 0);
	move();
	must(prctl(PR_SET_PDEATHSIG, SIGUSR2) == 0);
	move();
	must(prctl(PR_GET_PDEATHSIG, &signal) == 0);
	same(signal, SIGUSR2);
	must(kill(getppid(), SIGTERM) == 0);
	sleep(20);
	fail("it has outlived its parent");
}

static void session(void)
{
	if (fork())
		return reap(PASSED << 8);
	move();
	same(setsid(), getpid());
	same(getsid(0), getpid());
	must(setsid() == -1 && errno == EPERM);
	move();
	same(getsid(0), getpid());
}

/* It returns to a host where it has got a child, and has left an orphan. */
static void comes_back(void)
{
	pid_t child, orphan;
	int ends[2];

	move();
	must(pipe(ends) == 0);
	if (!fork()) {
		same(dup2(ends[1], 0), 0);
		close_range(1, ~0u, 0);
		if (!(orphan = fork()))
			_exit(close(0) ?: (int)sleep(120));
		_exit(write(0, &orphan, sizeof(orphan)) < 0);
	}
	reap(0);
	close(ends[1]);
	must(read(ends[0], &orphan, sizeof(orphan)) > 0 && read(ends[0], &child, 1) == 0);
	child = sleeper();
	move();
	move();
	same(getpgid(child), getpgrp());
	must(kill(child, SIGTERM) == 0 && kill(orphan, SIGTERM) == 0);
	reap(SIGTERM);
}

/* The leader of a job ends on the host, where it has started a worker. */
static void group(void)
{
	const pid_t leader = fork();

	if (!leader) {
		must(setpgid(0, 0) == 0);
		move();
		sleeper();
		_exit(0);
	}
	reap(0);
	must(kill(-leader, 0) == 0 && kill(-leader, SIGKILL) == 0);
	for (int tries = 0; kill(-leader, 0) == 0; nap(50))
		must(tries++ < 400);
	same(errno, ESRCH);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "parent", parent },
		{ "session", session },
		{ "return", comes_back },
		{ "group", group },
		{ 0 },
	};

	run_kind(argc, argv, kinds);
	fail("no such kind");
}
