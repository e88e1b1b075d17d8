// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Processes with seccomp filters. Each line of input ends a step.

#include "guest.h"

#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/syscall.h>
#include <sys/user.h>
#include <sys/wait.h>

/* Adds a filter of `length` instructions. */
static void forbid(int number, unsigned int action, int flags, int length)
{
	static struct sock_filter code[BPF_MAXINSNS];
	struct sock_fprog program = { length, code };

	for (int i = 0; i < length; i++)
		code[i] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0);
	code[length - 3] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, number, 0, 1);
	code[length - 2] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, action);
	code[length - 1] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
	same(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program), 0);
}

static bool step(void)
{
	char line;

	return write(1, "READY\n", 6) == 6 && read(0, &line, 1) == 1;
}

/* All filters give an error for the same call, and the newest one wins. */
static int newest(void)
{
	return syscall(SYS_getpriority, 0, 0) < 0 ? errno : 0;
}

static int wake[2];

static void *waits(void *unused)
{
	char none;

	(void)unused;
	same(read(wake[0], &none, 1), 1);
	return (void *)(long)newest();
}

/* Adds a filter, a thread and a child on each node. Calls that a move needs would kill it. */
static void kept(void)
{
	const int deadly[] = { SYS_close_range, SYS_rt_sigreturn, SYS_prctl, SYS_arch_prctl, SYS_personality };
	int error = 100, status;

	for (size_t i = 0; i < sizeof(deadly) / sizeof(*deadly); i++)
		forbid(deadly[i], SECCOMP_RET_KILL_PROCESS, i ? 0 : SECCOMP_FILTER_FLAG_LOG, i ? 4 : BPF_MAXINSNS);
	for (bool more = true; more; error += 2) {
		pthread_t thread;
		pid_t child;
		void *seen;

		forbid(SYS_getpriority, SECCOMP_RET_ERRNO | error, 0, 4);
		must((child = fork()) >= 0);
		if (!child) {
			same((long)waits(NULL), error);
			syscall(SYS_personality, -1);
			_exit(FAILED);
		}
		same(pthread_create(&thread, NULL, waits, NULL), 0);
		more = step();
		same(newest(), error);
		/* This fails unless the threads still share their filters. */
		forbid(SYS_getpriority, SECCOMP_RET_ERRNO | (error + 1), SECCOMP_FILTER_FLAG_TSYNC, 4);
		same(write(wake[1], "ab", 2), 2);
		same(pthread_join(thread, &seen), 0);
		same((long)seen, error + 1);
		same(waitpid(child, &status, 0), child);
		same(WTERMSIG(status), SIGSYS);
	}
}

/* A debugger has a deputy make a call that the module has not ordered. It gets the answer of the filter. */
static void debug(pid_t deputy)
{
	struct user_regs_struct before, regs;
	char path[32];
	int memory;

	must(ptrace(PTRACE_SEIZE, deputy, 0, 0) == 0 && ptrace(PTRACE_INTERRUPT, deputy, 0, 0) == 0);
	must(waitpid(deputy, NULL, __WALL) == deputy && ptrace(PTRACE_GETREGS, deputy, 0, &before) == 0);
	/* Nor can it change the code, or the arguments of ordered calls behind the park page. */
	sprintf(path, "/proc/%d/mem", deputy);
	must((memory = open(path, O_RDWR)) >= 0);
	must(pwrite(memory, "", 1, before.rip - 3) < 0 && pwrite(memory, "", 1, before.rip + 4096) < 0);
	regs = before;
	regs.rip -= 2;
	regs.rax = SYS_getpriority;
	regs.rdi = regs.rsi = 0;
	must(ptrace(PTRACE_SETREGS, deputy, 0, &regs) == 0);
	for (int stop = 0; stop < 2; stop++)
		must(ptrace(PTRACE_SYSCALL, deputy, 0, 0) == 0 && waitpid(deputy, NULL, __WALL) == deputy);
	must(ptrace(PTRACE_GETREGS, deputy, 0, &regs) == 0 && ptrace(PTRACE_SETREGS, deputy, 0, &before) == 0);
	must(ptrace(PTRACE_DETACH, deputy, 0, 0) == 0);
	same((long)regs.rax, -100);
}

static void refused(const char *kind)
{
	pthread_t thread;

	if (strcmp(kind, "strict") == 0) {
		must(prctl(PR_SET_SECCOMP, SECCOMP_MODE_STRICT) == 0);
		step();
		syscall(SYS_exit, PASSED);
	} else if (strcmp(kind, "threads") == 0) {
		same(pthread_create(&thread, NULL, waits, NULL), 0);
		forbid(SYS_getpriority, SECCOMP_RET_ERRNO, 0, 4);
	} else if (strcmp(kind, "gettimeofday") == 0) {
		forbid(SYS_gettimeofday, SECCOMP_RET_KILL_PROCESS, 0, 4);
	} else {
		forbid(strcmp(kind, "clock_gettime") ? SYS_restart_syscall : SYS_clock_gettime, SECCOMP_RET_KILL_PROCESS, 0, 4);
	}
	step();
}

int main(int argc, char **argv)
{
	must(argc > 1 && pipe(wake) == 0 && prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
	if (argc > 2)
		debug(atoi(argv[2]));
	else if (strcmp(argv[1], "kept") == 0)
		kept();
	else
		refused(argv[1]);
	return PASSED;
}
