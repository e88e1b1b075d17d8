// SPDX-License-Identifier: MIT OR Apache-2.0
//
// family          a family with all kinds of parents, sessions and process groups: each member watches its own until
//                    the second word, then the root checks how each has ended
// family zombie   a parent with a zombie, and with a second thread if "thread" follows, that gets no SIGCHLD until told
// family pipes    a ring of processes that pass a number on through pipes, and each adds one
// family storm    descendants that start others and end all the time
// family full     a pipe and a FIFO with 1 MiB each, which a child reads when told
// family reaper   a subreaper: its child ends at the first word and leaves an orphan, both are reaped at the second
// family left     waits in every way for children that it has left at home after the first word, and for a new one
// family endless  descendants that fork and end at once, so that others live at each look, until told

#include "guest.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/wait.h>

/* What a process sees of its place. The root's session and group are those of its own parent. */
struct place {
	pid_t parent, session, group;
};

static pid_t root;
static volatile sig_atomic_t ended;

static void count(int signal)
{
	(void)signal;
	ended++;
}

static struct place look(void)
{
	struct place now = { getppid(), getsid(0), getpgid(0) };

	if (now.session == getsid(root))
		now.session = 0;
	if (now.group == getpgid(root))
		now.group = 0;
	return now;
}

static void watch(const struct place *then)
{
	struct place now = look();

	same(now.parent, then->parent);
	same(now.session, then->session);
	same(now.group, then->group);
}

/* Watches its place until the second word. */
static void watch_until_end(void)
{
	struct place then = look();

	for (int words = 0; words < 2; words += told()) {
		watch(&then);
		nap(20);
	}
}

__attribute__((noreturn)) static void stay(int status)
{
	watch_until_end();
	_exit(status);
}

static void *also(void *unused)
{
	while (true)
		pause();
	return unused;
}

static pid_t child(void)
{
	pid_t pid = fork();

	must(pid >= 0);
	return pid;
}

static void reap(pid_t pid, int status)
{
	int found;
	pid_t who = waitpid(pid, &found, 0);

	must(who > 0 && (pid == -1 || who == pid));
	if (found != status)
		fail("%d ended with status %#x, not %#x", pid, found, status);
}

static void places(void)
{
	pid_t gone, early, killed, all[9];
	int n = 0;

	root = getpid();
	must(signal(SIGCHLD, count) != SIG_ERR);
	must(prctl(PR_SET_CHILD_SUBREAPER, 1) == 0);

	// A pipeline whose first process has ended.
	gone = child();
	if (gone == 0) {
		nap(300);
		_exit(0);
	}
	must(setpgid(gone, gone) == 0);
	for (int k = 0; k < 2; k++) {
		all[n] = child();
		if (all[n++] == 0) {
			must(setpgid(0, gone) == 0);
			stay(10 + k);
		}
		// On a busy machine the child may come too late, when the group has ended.
		must(setpgid(all[n - 1], gone) == 0);
	}
	nap(200);
	reap(gone, 0);
	all[n] = child();
	if (all[n++] == 0) {
		must(setpgid(0, 0) == 0);
		stay(12);
	}
	// A daemon: the leader of its session has ended.
	gone = child();
	if (gone == 0) {
		must(setsid() > 0);
		if (child() == 0) {
			// Until its parent has ended.
			while (getppid() != root)
				nap(5);
			stay(13);
		}
		_exit(0);
	}
	reap(gone, 0);
	// A session with a member that was born before it, and one that was born in it.
	all[n] = child();
	if (all[n++] == 0) {
		pid_t before = child(), in;

		if (before == 0)
			stay(1);
		must(setsid() > 0);
		in = child();
		if (in == 0)
			stay(2);
		watch_until_end();
		reap(before, 1 << 8);
		reap(in, 2 << 8);
		_exit(14);
	}
	all[n] = child();
	if (all[n++] == 0) {
		pthread_t thread;

		must(pthread_create(&thread, NULL, also, NULL) == 0);
		stay(15);
	}
	early = child();
	if (early == 0)
		_exit(3);
	killed = child();
	if (killed == 0) {
		raise(SIGTERM);
		_exit(1);
	}
	nap(500);
	ended = 0;
	ready();
	for (work(); !told(); work()) {
		same(ended, 0);
		nap(50);
	}
	reap(early, 3 << 8);
	reap(killed, SIGTERM);
	while (!told())
		nap(20);
	for (int k = 0; k < n; k++)
		reap(all[k], (10 + k + (k > 2)) << 8);
	// The root has adopted the daemon.
	reap(-1, 13 << 8);
}

static void zombie(bool has_thread)
{
	pthread_t thread;
	siginfo_t info;
	pid_t pid = child();

	if (pid == 0)
		_exit(3);
	must(waitid(P_PID, pid, &info, WEXITED | WNOWAIT) == 0);
	must(signal(SIGCHLD, count) != SIG_ERR);
	must(!has_thread || pthread_create(&thread, NULL, also, NULL) == 0);
	ready();
	for (work(); !told(); work()) {
		same(ended, 0);
		nap(50);
	}
	same(ended, 0);
	reap(pid, 3 << 8);
}

#define RING 4

static void pipes(void)
{
	int ends[RING][2];
	uint64_t number = 0;

	root = getpid();
	for (int k = 0; k < RING; k++)
		must(pipe(ends[k]) == 0);
	for (int k = 1; k < RING; k++) {
		pid_t pid = child();

		if (pid)
			continue;
		for (int i = 0; i < RING; i++) {
			if (i != k - 1)
				close(ends[i][0]);
			if (i != k)
				close(ends[i][1]);
		}
		while (read(ends[k - 1][0], &number, sizeof(number)) == sizeof(number)) {
			number++;
			must(write(ends[k][1], &number, sizeof(number)) == sizeof(number));
		}
		_exit(k);
	}
	for (int k = 0; k < RING - 1; k++)
		close(ends[k][k ? 1 : 0]);
	for (int k = 1; k < RING - 1; k++)
		close(ends[k][0]);
	close(ends[RING - 1][1]);
	ready();
	for (uint64_t round = 0; !told(); round++) {
		same(number, round * RING);
		number++;
		must(write(ends[0][1], &number, sizeof(number)) == sizeof(number));
		must(read(ends[RING - 1][0], &number, sizeof(number)) == sizeof(number));
		work();
	}
	close(ends[0][1]);
	for (int k = 1; k < RING; k++) {
		int status, sum = 0;

		must(wait(&status) > 0);
		sum += WEXITSTATUS(status);
		must(WIFEXITED(status) && sum >= 1 && sum < RING);
	}
}

/* Starts children that do the same, one level deeper, until the end comes. */
static int grow(int depth)
{
	int born = 0;

	while (depth == 3 ? born < 2 : !told()) {
		pid_t pid = child();

		if (pid == 0) {
			if (depth < 3)
				_exit(grow(depth + 1) & 0x7f);
			nap(3);
			_exit(9);
		}
		int status;

		must(waitpid(pid, &status, 0) == pid);
		must(WIFEXITED(status));
		if (depth == 3)
			same(WEXITSTATUS(status), 9);
		born++;
		if (depth == 2 && born == 3)
			break;
	}
	return born;
}

#define FULL (1 << 20)

static void full(void)
{
	static char data[FULL + 1];
	int ends[2][2];
	char path[64];
	pid_t reader;

	must(pipe(ends[0]) == 0);
	snprintf(path, sizeof(path), "/tmp/full.%d", getpid());
	must(mkfifo(path, 0600) == 0);
	must((ends[1][0] = open(path, O_RDONLY | O_NONBLOCK)) >= 0 && (ends[1][1] = open(path, O_WRONLY)) >= 0);
	must(fcntl(ends[1][0], F_SETFL, 0) == 0 && unlink(path) == 0);
	for (int k = 0; k < 2; k++) {
		same(fcntl(ends[k][1], F_SETPIPE_SZ, FULL), FULL);
		fill(data, FULL, k);
		same(write(ends[k][1], data, FULL), FULL);
	}
	reader = child();
	for (int k = 0; k < 2; k++)
		must(close(ends[k][reader ? 0 : 1]) == 0);
	if (reader == 0) {
		tell_wait();
		for (int k = 0; k < 2; k++) {
			size_t done = 0;
			ssize_t n;

			while ((n = read(ends[k][0], data + done, sizeof(data) - done)) > 0)
				done += n;
			must(n == 0);
			same(done, FULL);
			check_fill(k ? "the FIFO" : "the pipe", data, FULL, k);
		}
		_exit(0);
	}
	ready();
	work_until_told();
	same(fcntl(ends[0][1], F_GETPIPE_SZ), FULL);
	must(close(ends[0][1]) == 0 && close(ends[1][1]) == 0);
	reap(reader, 0);
}

static void reaper(void)
{
	pid_t service;

	root = getpid();
	must(signal(SIGCHLD, count) != SIG_ERR);
	must(prctl(PR_SET_CHILD_SUBREAPER, 1) == 0);
	service = child();
	if (service == 0) {
		service = getpid();
		if (child() == 0) {
			while (getppid() == service)
				nap(20);
			same(getppid(), root);
			say("ADOPTED");
			_exit(21);
		}
		ready();
		tell_wait();
		_exit(20);
	}
	work_until_told();
	while (!ended)
		nap(20);
	say("HEARD");
	work_until_told();
	reap(service, 20 << 8);
	reap(-1, 21 << 8);
}

/* A child that ends with `code` some time after SIGUSR1, which the caller blocks. Its parent is asleep by then. */
static pid_t sleeper(int code)
{
	pid_t pid = child();
	sigset_t set;

	if (pid)
		return pid;
	must(prctl(PR_SET_PDEATHSIG, SIGKILL) == 0);
	sigemptyset(&set);
	sigaddset(&set, SIGUSR1);
	while (sigwaitinfo(&set, NULL) < 0)
		;
	work();
	nap(300);
	_exit(code);
}

static void must_be_interrupted(void)
{
	struct itimerval often = { { 0, 200000 }, { 0, 200000 } }, never = { 0 };

	must(setitimer(ITIMER_REAL, &often, NULL) == 0);
	must(wait(NULL) == -1 && errno == EINTR);
	must(setitimer(ITIMER_REAL, &never, NULL) == 0);
}

static void left(void)
{
	struct sigaction interrupts = { .sa_handler = count };
	pid_t first, second, leader, last, local;
	struct rusage one, all;
	siginfo_t info;
	sigset_t set;
	int status;

	sigemptyset(&set);
	sigaddset(&set, SIGUSR1);
	must(sigprocmask(SIG_BLOCK, &set, NULL) == 0);
	must(sigaction(SIGALRM, &interrupts, NULL) == 0);
	first = sleeper(1);
	second = sleeper(2);
	leader = sleeper(3);
	last = sleeper(4);
	must(setpgid(leader, leader) == 0);
	must(prctl(PR_SET_PDEATHSIG, SIGTERM) == 0);
	ready();
	tell_wait();

	// Its parent has stayed, too.
	must(prctl(PR_GET_PDEATHSIG, &status) == 0);
	same(status, SIGTERM);
	must(prctl(PR_SET_PDEATHSIG, 0) == 0 && prctl(PR_GET_PDEATHSIG, &status) == 0);
	same(status, 0);

	same(waitpid(-1, &status, WNOHANG), 0);
	same(waitpid(0, &status, WNOHANG), 0);
	must(waitpid(-1, &status, WNOHANG | __WCLONE) == -1 && errno == ECHILD);
	must_be_interrupted();

	must(kill(first, SIGSTOP) == 0);
	same(waitpid(first, &status, WUNTRACED), first);
	must(WIFSTOPPED(status) && WSTOPSIG(status) == SIGSTOP);
	same(waitpid(first, &status, WUNTRACED | WNOHANG), 0);
	must(kill(first, SIGCONT) == 0);
	same(waitpid(first, &status, WCONTINUED), first);
	must(WIFCONTINUED(status));
	must(kill(first, SIGUSR1) == 0);
	must(waitid(P_PID, first, &info, WEXITED | WNOWAIT) == 0);
	must(info.si_pid == first && info.si_code == CLD_EXITED && info.si_status == 1);
	same(wait4(first, &status, 0, &one), first);
	same(status, 1 << 8);
	must(getrusage(RUSAGE_CHILDREN, &all) == 0);
	must(timerisset(&one.ru_utime) || timerisset(&one.ru_stime));
	must(timerisset(&all.ru_utime) || timerisset(&all.ru_stime));
	must(waitpid(first, &status, 0) == -1 && errno == ECHILD);

	must(kill(leader, SIGKILL) == 0);
	same(waitpid(-leader, &status, 0), leader);
	same(status, SIGKILL);

	// Children on both nodes.
	local = sleeper(5);
	must_be_interrupted();
	must(kill(second, SIGUSR1) == 0);
	reap(-1, 2 << 8);
	must(kill(local, SIGUSR1) == 0);
	reap(-1, 5 << 8);

	// It is moved on during this call, and the test ends the child.
	say("WAITS");
	same(wait(&status), last);
	same(status, 4 << 8);
	must(wait(NULL) == -1 && errno == ECHILD);
}

#define CHAINS 2

static void endless(void)
{
	int alive[2], status, finished = 0;

	must(prctl(PR_SET_CHILD_SUBREAPER, 1) == 0);
	must(pipe(alive) == 0);
	for (int k = 0; k < CHAINS; k++) {
		// The chain also ends if the root is killed.
		struct pollfd end = { .fd = alive[0] };

		if (child())
			continue;
		close(alive[1]);
		while (poll(&end, 1, 0) <= 0)
			if (child())
				_exit(0);
		_exit(7);
	}
	ready();
	for (int reaped = 1; !told(); reaped++) {
		reap(-1, 0);
		if (reaped % 20 == 0)
			say("REAPED %d", reaped);
	}
	close(alive[1]);
	// No chain was lost, and none runs twice.
	while (wait(&status) > 0) {
		must(status == 0 || status == 7 << 8);
		finished += status != 0;
	}
	same(finished, CHAINS);
}

int main(int argc, char **argv)
{
	const char *what = argc > 1 ? argv[1] : "";

	if (strcmp(what, "pipes") == 0) {
		pipes();
	} else if (strcmp(what, "zombie") == 0) {
		zombie(argc > 2);
	} else if (strcmp(what, "storm") == 0) {
		ready();
		grow(1);
	} else if (strcmp(what, "full") == 0) {
		full();
	} else if (strcmp(what, "reaper") == 0) {
		reaper();
	} else if (strcmp(what, "left") == 0) {
		left();
	} else if (strcmp(what, "endless") == 0) {
		endless();
	} else {
		places();
	}
	passed();
}
