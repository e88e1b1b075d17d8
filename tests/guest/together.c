// SPDX-License-Identifier: MIT OR Apache-2.0
//
// together KIND    a parent and its child use the same thing, and each finds what the other has done to it
//
// Kinds: tables

#include "guest.h"
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>

static void reap(pid_t child)
{
	int status;

	must(child > 0 && waitpid(child, &status, 0) == child);
	same(status, PASSED << 8);
}

static void *open_more(void *go)
{
	char byte;

	must(read(*(int *)go, &byte, 1) == 1);
	must(dup2(open("/dev/zero", O_RDONLY), 50) == 50 && chdir("/usr") == 0);
	return NULL;
}

/* One child shares the open files, and another one the working directory. A second thread of the parent has both. */
static void tables(void)
{
	int to_files[2], to_directory[2], to_thread[2];
	pid_t files, directory;
	char text[16];
	pthread_t thread;

	must(pipe(to_files) == 0 && pipe(to_directory) == 0 && pipe(to_thread) == 0 && chdir("/") == 0);
	if ((files = syscall(SYS_clone, CLONE_FILES | SIGCHLD, NULL, NULL, NULL, 0)) == 0) {
		must(read(to_files[0], text, 1) == 1);
		must(read(50, text, 1) == 1 && text[0] == 0 && dup2(50, 51) == 51);
		must(getcwd(text, sizeof(text)) && strcmp(text, "/") == 0);
		_exit(PASSED);
	}
	if ((directory = syscall(SYS_clone, CLONE_FS | SIGCHLD, NULL, NULL, NULL, 0)) == 0) {
		must(read(to_directory[0], text, 1) == 1);
		must(getcwd(text, sizeof(text)) && strcmp(text, "/usr") == 0);
		must(fcntl(50, F_GETFD) < 0);
		umask(0123);
		_exit(PASSED);
	}
	must(pthread_create(&thread, NULL, open_more, to_thread) == 0);
	ready();
	work_until_told();
	must(write(to_thread[1], "x", 1) == 1 && pthread_join(thread, NULL) == 0);
	must(write(to_files[1], "x", 1) == 1 && write(to_directory[1], "x", 1) == 1);
	reap(files);
	reap(directory);
	must(fcntl(51, F_GETFD) == 0);
	same(umask(022), 0123);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "tables", tables },
		{},
	};

	run_kind(argc, argv, kinds);
	fail("together %s: no such test", argv[1]);
}
