// SPDX-License-Identifier: MIT OR Apache-2.0
//
// sigio async          a pipe and a socket send signals when they have data
// sigio lease PATH     has a lease on a file. When told, it waits until somebody wants the file, gives it up, and takes it again

#include "guest.h"
#include <signal.h>
#include <sys/socket.h>

static sigset_t wanted;

/* Waits for the signal about a descriptor. */
static void signalled(int fd, int code)
{
	siginfo_t info;

	same(sigtimedwait(&wanted, &info, &(struct timespec){ 60, 0 }), SIGRTMIN);
	same(info.si_fd, fd);
	same(info.si_code, code);
}

static void no_signal(void)
{
	same(sigtimedwait(&wanted, NULL, &(struct timespec){ 0, 0 }), -1);
}

static void async(void)
{
	int ends[2][2];

	must(pipe(ends[0]) == 0 && socketpair(AF_UNIX, SOCK_STREAM, 0, ends[1]) == 0);
	for (int i = 0; i < 2; i++) {
		must(fcntl(ends[i][0], F_SETOWN, getpid()) == 0 && fcntl(ends[i][0], F_SETSIG, SIGRTMIN) == 0);
		must(fcntl(ends[i][0], F_SETFL, O_ASYNC) == 0);
	}
	ready();
	work_until_told();
	no_signal();
	for (int i = 0; i < 2; i++) {
		same(fcntl(ends[i][0], F_GETOWN), getpid());
		must(fcntl(ends[i][0], F_GETFL) & O_ASYNC && write(ends[i][1], "x", 1) == 1);
		signalled(ends[i][0], POLL_IN);
	}
	no_signal();
}

static void lease(const char *path)
{
	int fd = open(path, O_RDONLY | O_CREAT, 0666);

	must(dup2(fd, 20) == 20 && close(fd) == 0);
	must(fcntl(20, F_SETSIG, SIGRTMIN) == 0 && fcntl(20, F_SETLEASE, F_WRLCK) == 0);
	ready();
	work_until_told();
	no_signal();
	same(fcntl(20, F_GETLEASE), F_WRLCK);
	say("WAITING");
	/* First a reader, and then a writer. */
	signalled(20, POLL_MSG);
	same(fcntl(20, F_GETLEASE), F_RDLCK);
	must(fcntl(20, F_SETLEASE, F_RDLCK) == 0);
	signalled(20, POLL_MSG);
	same(fcntl(20, F_GETLEASE), F_UNLCK);
	must(fcntl(20, F_SETLEASE, F_UNLCK) == 0);
	work_until_told();
	must(fcntl(20, F_SETLEASE, F_RDLCK) == 0);
	say("TAKEN");
	work_until_told();
	same(fcntl(20, F_GETLEASE), F_RDLCK);
}

int main(int argc, char **argv)
{
	sigemptyset(&wanted);
	sigaddset(&wanted, SIGRTMIN);
	must(sigprocmask(SIG_BLOCK, &wanted, NULL) == 0);
	if (argc == 3 && strcmp(argv[1], "lease") == 0)
		lease(argv[2]);
	else
		async();
	passed();
}
