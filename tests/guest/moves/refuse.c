// SPDX-License-Identifier: MIT OR Apache-2.0
//
// refuse KIND: has something that keeps a process from moving, and goes on as if nobody had asked: it computes until
// told, and what it has still works then.
//
// Kinds: filter seccomp dispatch traced shared-mapping shared-memory shared-files vfork-child vfork-parent io-uring
// io-uring-rules key aio landlock async scheduling sysv-memory sysv-undo sysv-semaphore sysv-queue sysv-inherited sysv-unused
// mount-space uts-space missing-directory missing-opened watches watched-writer guard-pages zerocopy tls packet sctp
// discipline dnotify

#include "guest.h"
#include <linux/aio_abi.h>
#include <linux/filter.h>
#include <linux/io_uring.h>
#include <linux/keyctl.h>
#include <linux/landlock.h>
#include <linux/seccomp.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <signal.h>
#include <sys/inotify.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/sem.h>
#include <sys/shm.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <sys/wait.h>

#ifndef MADV_GUARD_INSTALL
#define MADV_GUARD_INSTALL 102
#endif
#define PAGE 4096ul

static pid_t helper;

static void stop_helper(void)
{
	int status;

	must(kill(helper, SIGKILL) == 0);
	must(waitpid(helper, &status, 0) == helper);
	same(status, SIGKILL);
}

// A process that shares something with this one, and sleeps.
static void share(int flags)
{
	helper = syscall(SYS_clone, flags | SIGCHLD, NULL, NULL, NULL, 0);
	must(helper >= 0);
	if (helper == 0)
		for (;;)
			pause();
}

static int sleep_in_stack(void *unused)
{
	(void)unused;
	while (syscall(SYS_pause))
		;
	return 0;
}

// Memory that nobody uses yet.
static char *reserve(size_t length)
{
	char *at = mmap(NULL, length, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);

	must(at != MAP_FAILED);
	return at;
}

static void until_told(void)
{
	ready();
	work_until_told();
}

int main(int argc, char **argv)
{
	const char *kind = argc > 1 ? argv[1] : "";
	int status;

	// Nothing that a helper inherits may outlive the test.
	if (strcmp(kind, "zerocopy") == 0) {
		must(setsockopt(socket(AF_INET, SOCK_STREAM, 0), SOL_SOCKET, SO_ZEROCOPY, &(int){ 1 }, sizeof(int)) == 0);
		until_told();
	} else if (strcmp(kind, "tls") == 0) {
		struct sockaddr_in name = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
		int fd = socket(AF_INET, SOCK_STREAM, 0);

		// A connection to itself.
		must(bind(fd, (struct sockaddr *)&name, sizeof(name)) == 0);
		must(getsockname(fd, (struct sockaddr *)&name, &(socklen_t){ sizeof(name) }) == 0);
		must(connect(fd, (struct sockaddr *)&name, sizeof(name)) == 0);
		must(setsockopt(fd, IPPROTO_TCP, TCP_ULP, "tls", 4) == 0);
		until_told();
	} else if (strcmp(kind, "discipline") == 0) {
		const int master = posix_openpt(O_RDWR | O_NOCTTY), n_null = 27;

		must(unlockpt(master) == 0 && ioctl(open(ptsname(master), O_RDWR | O_NOCTTY), TIOCSETD, &n_null) == 0);
		until_told();
	} else if (strcmp(kind, "packet") == 0) {
		must(socket(AF_PACKET, SOCK_RAW, 0) >= 0);
		until_told();
	} else if (strcmp(kind, "sctp") == 0) {
		must(socket(AF_INET, SOCK_STREAM, IPPROTO_SCTP) >= 0);
		until_told();
	} else if (strcmp(kind, "seccomp") == 0) {
		struct sock_filter allow = BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
		struct sock_fprog program = { 1, &allow };

		must(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
		must(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program) >= 0);
		until_told();
		same(prctl(PR_GET_SECCOMP), SECCOMP_MODE_FILTER);
	} else if (strcmp(kind, "dispatch") == 0) {
		static char selector = SYSCALL_DISPATCH_FILTER_ALLOW;

		must(prctl(PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_ON, 0, 0, &selector) == 0);
		until_told();
	} else if (strcmp(kind, "io-uring-rules") == 0) {
		/* struct io_uring_task_restriction with one rule. */
		struct {
			uint16_t flags, count;
			uint32_t reserved[3];
			struct io_uring_restriction rule;
		} rules = { .count = 1, .rule = { .opcode = IORING_RESTRICTION_SQE_OP, .sqe_op = IORING_OP_NOP } };

		must(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
		must(syscall(SYS_io_uring_register, -1, IORING_REGISTER_RESTRICTIONS, &rules, 1) == 0);
		until_told();
	} else if (strcmp(kind, "key") == 0) {
		must(syscall(SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, NULL) > 0);
		must(syscall(SYS_add_key, "user", "ticket", "x", 1, KEY_SPEC_SESSION_KEYRING) > 0);
		until_told();
	} else if (strcmp(kind, "landlock") == 0) {
		struct landlock_ruleset_attr rules = { .handled_access_fs = LANDLOCK_ACCESS_FS_READ_FILE };
		int fd = syscall(SYS_landlock_create_ruleset, &rules, sizeof(rules), 0);
		struct landlock_path_beneath_attr rule = { LANDLOCK_ACCESS_FS_READ_FILE, open("/usr", O_PATH) };

		must(fd >= 0 && prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
		must(syscall(SYS_landlock_add_rule, fd, LANDLOCK_RULE_PATH_BENEATH, &rule, 0) == 0 && close(rule.parent_fd) == 0);
		must(syscall(SYS_landlock_restrict_self, fd, 0) == 0 && close(fd) == 0);
		until_told();
		must(open("/etc/passwd", O_RDONLY) < 0 && errno == EACCES);
	} else if (strcmp(kind, "traced") == 0) {
		int started[2];
		char byte;

		must(pipe(started) == 0);
		must((helper = fork()) >= 0);
		if (helper == 0) {
			must(ptrace(PTRACE_SEIZE, getppid(), NULL, NULL) == 0);
			must(write(started[1], "x", 1) == 1);
			for (;;)
				if (waitpid(getppid(), &status, __WALL) > 0)
					ptrace(PTRACE_CONT, getppid(), NULL, (void *)0);
		}
		must(read(started[0], &byte, 1) == 1 && close(started[0]) == 0 && close(started[1]) == 0);
		until_told();
		stop_helper();
	} else if (strcmp(kind, "shared-mapping") == 0) {
		int *shared = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);

		must(shared != MAP_FAILED);
		*shared = 5;
		share(0);
		until_told();
		same(*shared, 5);
		stop_helper();
	} else if (strcmp(kind, "shared-memory") == 0) {
		static char stack[65536] __attribute__((aligned(16)));

		helper = clone(sleep_in_stack, stack + sizeof(stack), CLONE_VM | SIGCHLD, NULL);
		must(helper > 0);
		until_told();
		stop_helper();
	} else if (strcmp(kind, "shared-files") == 0) {
		share(CLONE_FILES);
		until_told();
		stop_helper();
	} else if (strcmp(kind, "vfork-child") == 0) {
		if (vfork() == 0) {
			// It may only do what does not disturb its parent: it is the one that is looked at.
			say("CHILD %d", (int)syscall(SYS_getpid));
			until_told();
			_exit(46);
		}
		must(wait(&status) > 0);
		same(WEXITSTATUS(status), 46);
	} else if (strcmp(kind, "vfork-parent") == 0) {
		if (vfork() == 0) {
			until_told();
			_exit(46);
		}
		must(wait(&status) > 0);
		same(WEXITSTATUS(status), 46);
	} else if (strcmp(kind, "io-uring") == 0) {
		struct io_uring_params params = { .flags = IORING_SETUP_SQPOLL };

		must(syscall(SYS_io_uring_setup, 4, &params) >= 0);
		until_told();
	} else if (strcmp(kind, "aio") == 0) {
		struct iocb wait = { .aio_lio_opcode = IOCB_CMD_POLL, .aio_fildes = syscall(SYS_eventfd2, 0, 0), .aio_buf = 1 }, *list = &wait;
		aio_context_t context = 0;

		must(syscall(SYS_io_setup, 4, &context) == 0);
		must(syscall(SYS_io_submit, context, 1, &list) == 1);
		until_told();
		must(syscall(SYS_io_destroy, context) == 0);
	} else if (strcmp(kind, "async") == 0) {
		// A socket that stays at home.
		int fd = socket(AF_INET, SOCK_DGRAM, 0);

		must(fd >= 0 && fcntl(fd, F_SETFL, O_ASYNC) == 0);
		until_told();
		must(fcntl(fd, F_GETFL) & O_ASYNC);
	} else if (strcmp(kind, "scheduling") == 0) {
		struct sched_param param = { .sched_priority = 1 };

		// A real-time program that computes without end starves others; this one only waits.
		must(sched_setscheduler(0, SCHED_FIFO, &param) == 0);
		ready();
		tell_wait();
		same(sched_getscheduler(0), SCHED_FIFO);
	} else if (strcmp(kind, "sysv-unattached") == 0) {
		int id = shmget(IPC_PRIVATE, 4096, 0600);
		int *at;

		must(id >= 0);
		until_told();
		at = shmat(id, NULL, 0);
		must(at != (void *)-1 && shmctl(id, IPC_RMID, NULL) == 0);
	} else if (strcmp(kind, "shared-name") == 0) {
		/* Its parent, which stays, can write to the memory. */
		char name[32];
		int fd;

		snprintf(name, sizeof(name), "/kept.%d", getpid());
		fd = shm_open(name, O_RDWR | O_CREAT | O_EXCL, 0600);
		must(fd >= 0 && ftruncate(fd, 4096) == 0);
		if (fork() == 0) {
			int *at = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);

			must(at != MAP_FAILED && close(fd) == 0);
			say("CHILD %d", getpid());
			until_told();
			same(*at, 5);
			_exit(46);
		}
		must(pwrite(fd, &(int){ 5 }, sizeof(int), 0) == sizeof(int));
		must(wait(&status) > 0);
		same(WEXITSTATUS(status), 46);
		must(shm_unlink(name) == 0);
	} else if (strcmp(kind, "sysv-undo") == 0) {
		int id = semget(IPC_PRIVATE, 1, 0600);
		struct sembuf up = { 0, 1, SEM_UNDO };

		must(id >= 0 && semop(id, &up, 1) == 0);
		share(0);
		until_told();
		stop_helper();
		same(semctl(id, 0, GETVAL), 1);
		must(semctl(id, 0, IPC_RMID) == 0);
	} else if (strcmp(kind, "sysv-semaphore") == 0) {
		// Another program has used one of the set.
		int id = semget(IPC_PRIVATE, 3, 0600);
		struct sembuf up = { 2, 1, 0 };

		must(id >= 0 && semop(id, &up, 1) == 0 && (helper = vfork()) >= 0);
		if (helper == 0) {
			semop(id, &(struct sembuf){ 0, 1, 0 }, 1);
			execlp("sleep", "sleep", "1000", NULL);
			_exit(FAILED);
		}
		until_told();
		stop_helper();
		same(semctl(id, 2, GETVAL), 1);
		must(semctl(id, 0, IPC_RMID) == 0);
	} else if (strcmp(kind, "sysv-queue") == 0) {
		int id = msgget(IPC_PRIVATE, 0600);
		struct {
			long type;
			char text[8];
		} message = { 5, "letter" }, got;

		must(id >= 0 && msgsnd(id, &message, sizeof(message.text), 0) == 0);
		share(0);
		until_told();
		stop_helper();
		same(msgrcv(id, &got, sizeof(got.text), 5, IPC_NOWAIT), (int)sizeof(got.text));
		must(msgctl(id, IPC_RMID, NULL) == 0);
	} else if (strcmp(kind, "sysv-inherited") == 0) {
		int id = msgget(IPC_PRIVATE, 0600);
		struct {
			long type;
			char text[8];
		} message = { 5, "letter" };

		must(id >= 0 && msgsnd(id, &message, sizeof(message.text), 0) == 0);
		if (fork() == 0) {
			say("CHILD %d", getpid());
			until_told();
			same(msgrcv(id, &message, sizeof(message.text), 5, IPC_NOWAIT), (int)sizeof(message.text));
			_exit(46);
		}
		must(wait(&status) > 0);
		same(WEXITSTATUS(status), 46);
		must(msgctl(id, IPC_RMID, NULL) == 0);
	} else if (strcmp(kind, "sysv-unused") == 0) {
		// The child has the ID from its parent, and nobody has used it yet.
		int id = semget(IPC_PRIVATE, 1, 0600);

		if (fork() == 0) {
			say("CHILD %d", getpid());
			until_told();
			must(semop(id, &(struct sembuf){ 0, 1, 0 }, 1) == 0);
			_exit(46);
		}
		must(wait(&status) > 0);
		same(WEXITSTATUS(status), 46);
		same(semctl(id, 0, GETVAL), 1);
		must(semctl(id, 0, IPC_RMID) == 0);
	} else if (strcmp(kind, "mount-space") == 0) {
		must(unshare(CLONE_NEWNS) == 0);
		until_told();
	} else if (strcmp(kind, "uts-space") == 0) {
		must(unshare(CLONE_NEWUTS) == 0);
		until_told();
	} else if (strcmp(kind, "missing-directory") == 0) {
		char path[] = "/tmp/only-here-XXXXXX", where[PATH_MAX];

		must(mkdtemp(path) && chdir(path) == 0);
		until_told();
		must(getcwd(where, sizeof(where)) && strcmp(where, path) == 0);
		must(chdir("/") == 0 && rmdir(path) == 0);
	} else if (strcmp(kind, "missing-opened") == 0) {
		char path[] = "/tmp/only-here-XXXXXX";
		int fd;

		must(mkdtemp(path) && (fd = open(path, O_RDONLY | O_DIRECTORY)) >= 0);
		until_told();
		must(mkdirat(fd, "in", 0700) == 0 && unlinkat(fd, "in", AT_REMOVEDIR) == 0);
		must(close(fd) == 0 && rmdir(path) == 0);
	} else if (strcmp(kind, "watches") == 0) {
		// Of a directory that all nodes share, and of one that they do not.
		int fd = inotify_init1(0);
		char path[64], event[sizeof(struct inotify_event) + NAME_MAX + 1];

		must(fd >= 0 && inotify_add_watch(fd, "/home/user", IN_DELETE) > 0);
		must(inotify_add_watch(fd, "/var/tmp", IN_DELETE_SELF) > 0);
		until_told();
		snprintf(path, sizeof(path), "/home/user/seen.%d", getpid());
		must(close(open(path, O_WRONLY | O_CREAT, 0600)) == 0 && unlink(path) == 0);
		must(read(fd, event, sizeof(event)) > 0);
	} else if (strcmp(kind, "dnotify") == 0) {
		char path[] = "/var/tmp/noticed-XXXXXX";
		int fd = open("/var/tmp", O_RDONLY);
		sigset_t set = { 0 };

		must(sigaddset(&set, SIGIO) == 0 && sigprocmask(SIG_BLOCK, &set, NULL) == 0);
		must(fd >= 0 && fcntl(fd, F_NOTIFY, DN_CREATE | DN_MULTISHOT) == 0);
		until_told();
		must(close(mkstemp(path)) == 0 && unlink(path) == 0);
		same(sigtimedwait(&set, NULL, &(struct timespec){ 0 }), SIGIO);
	} else if (strcmp(kind, "watched-writer") == 0) {
		// With this mode, another node cannot open the file for writing.
		char path[] = "/home/user/watched-XXXXXX";
		int fd = inotify_init1(IN_NONBLOCK), file = mkstemp(path);
		struct inotify_event event;

		must(fd >= 0 && file >= 0 && fchmod(file, 0400) == 0);
		must(inotify_add_watch(fd, path, IN_MODIFY) > 0);
		until_told();
		must(write(file, "x", 1) == 1 && read(fd, &event, sizeof(event)) > 0);
		must(close(file) == 0 && unlink(path) == 0);
	} else if (strcmp(kind, "guard-pages") == 0) {
		// Every second page of 2 GiB.
		enum { COUNT = 1 << 18, AT_ONCE = 1 << 10 };
		static struct iovec guards[AT_ONCE];
		char *at = reserve(2 * COUNT * PAGE);
		int self = syscall(SYS_pidfd_open, getpid(), 0);

		must(self >= 0);
		for (size_t i = 0; i < COUNT; i += AT_ONCE) {
			for (size_t k = 0; k < AT_ONCE; k++)
				guards[k] = (struct iovec){ at + 2 * (i + k) * PAGE, PAGE };
			same(process_madvise(self, guards, AT_ONCE, MADV_GUARD_INSTALL, 0), AT_ONCE * PAGE);
		}
		must(close(self) == 0);
		until_told();
		same(at[PAGE], 0);
	} else {
		fail("refuse %s: no such test", kind);
	}
	passed();
}
