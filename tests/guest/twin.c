// SPDX-License-Identifier: MIT OR Apache-2.0
//
// twin PATIENCE <PROGRAMS
//
// Runs programs of system calls, which twin/README.md describes. An empty line ends each. This process is the conductor:
// it gives each line to its actor, and asks ssid for the moves. It prints
//
//	LINE NODE NODE RESULT		for each line: where it began, where it ended, and what it returned
//	end HOW				for each program: well, badly, died or hung
//
// At `move drain`, `move park` and `move edge`, the result is `waits`: the test moves all actors, and then sends the signal WAKE.
// A wait in a program fails after PATIENCE seconds.

#include "guest.h"
#include <ctype.h>
#include <dirent.h>
#include <ftw.h>
#include <linux/fs.h>
#include <linux/futex.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stddef.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sem.h>
#include <sys/shm.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <termios.h>

#include "twin/arguments.h"
#include "twin/builtins.h"
#include "twin/actor.h"

// The time that a call gets to fall asleep.
#define SETTLE_MS 10
#define MOVE_SECONDS 120

static enum progress progress[ACTORS];
// A pidfd of the root of the family.
static int root_fd, home_fd;
// The process that stores the conductor, and the signal with which the two take turns.
static pid_t storer;
static sigset_t wake;
#define WAKE 60

// Reads the next program. Returns the number of its lines.
static int read_program(void)
{
	static char text[MAX_LINES * 128];
	char *at = text;
	int count = 0;

	for (; fgets(at, text + sizeof(text) - at, stdin) && *at != '\n'; count++) {
		char *begin = at + strspn(at, " "), *colon = begin + strcspn(begin, ": ");

		at = strchr(at, '\n');
		if (!at || count == MAX_LINES)
			fail("a program is too long, or its last line has no end");
		*at++ = 0;
		lines[count].actor = -1;
		if (colon[0] == ':' && colon[1] == ' ') {
			*colon = 0;
			lines[count].actor = actor_named(begin);
			if (lines[count].actor < 0)
				fail("there is no actor %s", begin);
			begin = colon + 2;
		}
		lines[count].text = begin;
		lines[count].is_started = strncmp(begin, "start ", 6) == 0;
	}
	return count;
}

// Prints reports until an actor is idle, or has got as far as `enough`. Returns NULL, or why it never will.
static const char *wait_for(int actor, enum progress enough)
{
	const ssize_t head = offsetof(struct report, text);

	while (progress[actor] != IDLE && progress[actor] != enough) {
		struct pollfd events[] = { { reports[0], POLLIN, 0 }, { root_fd, POLLIN, 0 } };

		if (poll(events, 2, 3 * patience * 1000) == 0)
			return "hung";
		if (!(events[0].revents & POLLIN))
			return "died";
		same(read(reports[0], &report, head), head);
		same(read(reports[0], report.text, report.length), report.length);
		if (report.progress == BAD_LINE)
			fail("%.*s", report.length, report.text);
		fwrite(report.text, 1, report.length, stdout);
		progress[report.actor] = report.progress;
		learn_pids(report.pids);
		if (root_fd < 0 && pids[ROOT])
			root_fd = syscall(SYS_pidfd_open, pids[ROOT], 0);
	}
	return NULL;
}

// Calls ssid, and returns its answer. To start ssictl would take longer than a move.
static const char *ask(const char *method, const char *parameters)
{
	struct sockaddr_un address = { AF_UNIX, "/run/ssid/io.unum.Cluster" };
	struct timeval limit = { MOVE_SECONDS, 0 };
	int fd = socket(AF_UNIX, SOCK_STREAM, 0);
	static char answer[4096];
	ssize_t length = 0, n;

	must(connect(fd, (struct sockaddr *)&address, sizeof(address)) == 0);
	must(setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof(limit)) == 0);
	dprintf(fd, "{\"method\":\"io.unum.Cluster.%s\",\"parameters\":{%s}}%c", method, parameters, 0);
	do {
		n = read(fd, answer + length, sizeof(answer) - length);
		length += n;
	} while (n > 0 && answer[length - 1]);
	close(fd);
	return n > 0 ? answer : "no answer";
}

static void move_to(int number, const char *target)
{
	// An edge node takes no pidfd.
	bool closes = strcmp(target, "edge") == 0;
	char parameters[64];

	if (target[0] == 'n') {
		snprintf(parameters, sizeof(parameters), "\"pid\":%d,\"to\":\"%s\"", pids[ROOT], target);
		printf("%d - - %s\n", number, ask("Migrate", parameters));
		return;
	}
	if (closes)
		must(close(root_fd) == 0 && close(home_fd) == 0);
	if (!storer)
		printf("%d - - waits\n", number);
	fflush(stdout);
	must(!storer || sigqueue(storer, WAKE, (union sigval){ number }) == 0);
	must(TEMP_FAILURE_RETRY(sigwaitinfo(&wake, NULL)) == WAKE);
	if (closes) {
		home_fd = syscall(SYS_pidfd_open, pids[HOME], 0);
		root_fd = syscall(SYS_pidfd_open, pids[ROOT], 0);
	}
}

// Runs all lines but the first. Returns NULL, or why the program did not get to its end.
static const char *conduct(int count)
{
	const char *trouble = NULL;

	for (int from = 1, to; from < count && !trouble; from = to) {
		bool is_started = lines[from].is_started;
		int actor = lines[from].actor;
		struct order order;

		to = from + 1;
		if (actor < 0) {
			if (strncmp(lines[from].text, "move ", 5) == 0 && pids[ROOT])
				move_to(from, lines[from].text + 5);
			else if (lines[from].text[0] != '#')
				fail("this line cannot run: %s", lines[from].text);
			continue;
		}
		if (!pids[actor])
			return "died";
		while (to < count && lines[to].actor == actor && lines[to].is_started == is_started)
			to++;
		trouble = wait_for(actor, IDLE);
		if (trouble)
			break;
		order = (struct order){ .from = from, .to = to };
		memcpy(order.pids, pids, sizeof(pids));
		same(write(orders[actor][1], &order, sizeof(order)), sizeof(order));
		progress[actor] = ORDERED;
		trouble = wait_for(actor, is_started ? RUNNING : IDLE);
		if (is_started)
			nap(SETTLE_MS);
	}
	for (int actor = 0; actor < ACTORS && !trouble; actor++)
		trouble = wait_for(actor, IDLE);
	return trouble;
}

static int remove_one(const char *path, const struct stat *, int, struct FTW *)
{
	// NFS may still have a deleted file under another name.
	remove(path);
	return 0;
}

static const char *run_program(int count)
{
	const char *trouble;
	int status;

	if (strncmp(lines[0].text, "in /", 4) != 0)
		fail("a program begins with `in DIRECTORY`");
	snprintf(directory, sizeof(directory), "%s/twin-XXXXXX", lines[0].text + 3);
	must(mkdtemp(directory) && pipe(reports) == 0);
	for (int i = 0; i < ACTORS; i++) {
		must(pipe(orders[i]) == 0);
		progress[i] = IDLE;
		pids[i] = 0;
	}
	pids[HOME] = fork();
	if (pids[HOME] == 0) {
		sigprocmask(SIG_UNBLOCK, &wake, NULL);
		be_home();
	}
	home_fd = syscall(SYS_pidfd_open, pids[HOME], 0);
	must(home_fd >= 0);
	root_fd = -1;

	trouble = conduct(count);
	for (int i = 0; i < ACTORS && !trouble; i++)
		close(orders[i][1]);
	if (!trouble && poll(&(struct pollfd){ home_fd, POLLIN, 0 }, 1, 3 * patience * 1000) == 0)
		trouble = "hung";
	for (int i = ACTORS - 1; i >= 0 && trouble; i--)
		if (pids[i])
			kill(pids[i], SIGKILL);
	close_range(3, ~0u, 0);
	// Its files stay: a task that hangs in the kernel may hold their locks.
	if (trouble)
		return trouble;
	must(waitpid(pids[HOME], &status, 0) > 0);
	nftw(directory, remove_one, 8, FTW_DEPTH | FTW_PHYS);
	return status ? "badly" : "well";
}

static const char *store(pid_t conductor, bool ends)
{
	char parameters[64];
	const char *answer;

	sprintf(parameters, "\"pid\":%d", conductor);
	answer = ask(ends ? "Suspend" : "Checkpoint", parameters);
	if (!strstr(answer, "\"image\":{"))
		return answer;
	sprintf(parameters, "\"image\":\"%d\"", conductor);
	if (ends) {
		waitpid(conductor, NULL, 0);
		return ask("Restart", parameters);
	}
	answer = strdup(answer);
	ask("RemoveImage", parameters);
	return answer;
}

// A stored program loses its pipes to others. So a child is the conductor, is stored with all actors, and prints to a file.
static void run_stored(int count)
{
	struct timespec limit = { MOVE_SECONDS, 0 };
	char path[] = "/var/tmp/twin-XXXXXX";
	siginfo_t info;
	pid_t conductor;
	FILE *file;

	must(close(mkstemp(path)) == 0);
	storer = getpid();
	conductor = fork();
	if (conductor == 0) {
		must(dup2(open("/dev/null", O_RDONLY), 0) == 0 && dup2(open(path, O_WRONLY), 1) == 1 && dup2(1, 2) == 2);
		close_range(3, ~0u, 0);
		printf("end %s\n", run_program(count));
		fflush(stdout);
		_exit(sigqueue(storer, WAKE, (union sigval){ 0 }));
	}
	while (sigtimedwait(&wake, &info, &limit) == WAKE && info.si_int) {
		printf("%d - - %s\n", info.si_int, store(conductor, strcmp(lines[info.si_int].text, "move suspend") == 0));
		if (kill(conductor, WAKE) != 0)
			break;
	}
	file = fopen(path, "r");
	must(file && unlink(path) == 0);
	for (int c; (c = getc(file)) != EOF;)
		putchar(c);
	fclose(file);
	if (info.si_int)
		puts("end died");
}

static bool is_stored(int count)
{
	while (count--)
		if (strcmp(lines[count].text, "move suspend") == 0 || strcmp(lines[count].text, "move checkpoint") == 0)
			return true;
	return false;
}

int main(int argc, char **argv)
{
	if (argc != 2 || (patience = atoi(argv[1])) <= 0)
		fail("usage: twin PATIENCE <PROGRAMS");
	close_range(3, ~0u, 0);
	sigaddset(&wake, WAKE);
	sigprocmask(SIG_BLOCK, &wake, NULL);
	for (int count; (count = read_program());) {
		if (is_stored(count))
			run_stored(count);
		else
			printf("end %s\n", run_program(count));
		fflush(stdout);
	}
	return 0;
}
