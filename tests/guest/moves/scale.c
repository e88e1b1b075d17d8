// SPDX-License-Identifier: MIT OR Apache-2.0
//
// scale KIND COUNT    has so many of a kind, and each knows its number
//   threads        with the main thread
//   members        processes, with the first one; every second one leads a session
//   descriptors    with the first three; an open file has up to 8 of them
//   events         eventfds, all in one epoll file
//   sockets        UDP sockets with ports
//   mappings       beside those of the program; every 16th has data and advice

#include "guest.h"
#include <netinet/in.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>

#define PAGE 4096l
#define FIRST_FD 3

static long count;
static sem_t started, *may_end;

static void stay(void)
{
	ready();
	work_until_told();
}

static void *thread(void *number)
{
	static __thread void *volatile own;
	pid_t tid = gettid();

	own = number;
	must(sem_post(&started) == 0 && sem_wait(&may_end[(long)number]) == 0);
	same(gettid(), tid);
	return own;
}

static void threads(void)
{
	pthread_t *all = calloc(count, sizeof(*all));
	pthread_attr_t small;
	void *number;

	may_end = calloc(count, sizeof(*may_end));
	must(all && may_end && sem_init(&started, 0, 0) == 0);
	must(pthread_attr_init(&small) == 0 && pthread_attr_setstacksize(&small, 16 * PAGE) == 0);
	for (long k = 1; k < count; k++) {
		must(sem_init(&may_end[k], 0, 0) == 0);
		must(pthread_create(&all[k], &small, thread, (void *)k) == 0 && sem_wait(&started) == 0);
	}
	stay();
	// They end one by one: thousands of runnable tasks on an emulated CPU stall RCU, also without a move.
	for (long k = 1; k < count; k++) {
		must(sem_post(&may_end[k]) == 0 && pthread_join(all[k], &number) == 0);
		same(number, k);
	}
}

static void members(void)
{
	pid_t *all = calloc(count, sizeof(*all)), session = getpid();
	int up[2], down[2], status;
	char byte;

	must(all && pipe(up) == 0 && pipe(down) == 0);
	for (long k = 1; k < count; k++) {
		must((all[k] = fork()) >= 0);
		if (all[k] == 0) {
			must(k % 2 || (session = setsid()) > 0);
			must(close(down[1]) == 0 && write(up[1], "", 1) == 1 && read(down[0], &byte, 1) >= 0);
			same(k % 2 ? getppid() : getsid(0), session);
			_exit(2 + k % 250);
		}
		must(read(up[0], &byte, 1) == 1);
	}
	stay();
	for (long left = count - 1; left; left--) {
		pid_t ended;
		long k = 1;

		// The last one reads the end of the file, unless a move has leaked a write end.
		must(left > 1 ? write(down[1], "", 1) == 1 : close(down[1]) == 0);
		must((ended = wait(&status)) > 0);
		while (all[k] != ended)
			must(++k < count);
		same(status, (2 + k % 250) << 8);
	}
}

static void descriptors(void)
{
	for (int fd = FIRST_FD; fd < count; fd++)
		same(fd == FIRST_FD || fd % 8 == 0 ? open("/dev/null", fd / 8 % 3 | O_CLOEXEC) : dup(fd - 1), fd);
	stay();
	for (int fd = FIRST_FD; fd < count; fd++) {
		same(fcntl(fd, F_GETFL) & O_ACCMODE, fd / 8 % 3);
		same(fcntl(fd, F_GETFD), fd == FIRST_FD || fd % 8 == 0);
	}
}

static void events(void)
{
	int epoll = epoll_create1(0);
	struct epoll_event event = { .events = EPOLLIN };
	eventfd_t value;

	for (long k = 1; k <= count; k++) {
		event.data.fd = eventfd(k, EFD_NONBLOCK);
		must(epoll_ctl(epoll, EPOLL_CTL_ADD, event.data.fd, &event) == 0);
	}
	stay();
	for (long k = 1; k <= count; k++) {
		must(epoll_wait(epoll, &event, 1, 0) == 1 && eventfd_read(event.data.fd, &value) == 0);
		same(value, event.data.fd - epoll);
	}
}

static void sockets(void)
{
	struct sockaddr_in *all = calloc(count, sizeof(*all)), now;
	socklen_t size = sizeof(now);

	must(all);
	for (int k = 0; k < count; k++) {
		all[k] = (struct sockaddr_in){ .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
		same(socket(AF_INET, SOCK_DGRAM, 0), FIRST_FD + k);
		must(bind(FIRST_FD + k, &all[k], size) == 0 && getsockname(FIRST_FD + k, &all[k], &size) == 0);
	}
	stay();
	for (int k = 0; k < count; k++) {
		must(getsockname(FIRST_FD + k, &now, &size) == 0);
		same(now.sin_port, all[k].sin_port);
		// Nothing else keeps the port.
		must(close(FIRST_FD + k) == 0 && bind(socket(AF_INET, SOCK_DGRAM, 0), &now, size) == 0);
	}
}

static void mappings(void)
{
	char *base = mmap(NULL, count * PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	must(base != MAP_FAILED);
	for (long k = 1; k < count; k += 2)
		must(mprotect(base + k * PAGE, PAGE, PROT_READ | PROT_WRITE) == 0);
	for (long k = 1; k < count; k += 16) {
		must(madvise(base + k * PAGE, PAGE, MADV_DONTDUMP) == 0);
		*(long *)(base + k * PAGE) = k;
	}
	stay();
	for (long k = 1; k < count; k += 16) {
		same(*(long *)(base + k * PAGE), k);
		must(access(base + (k - 1) * PAGE, F_OK) == -1 && errno == EFAULT);
	}
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "threads", threads }, { "members", members }, { "descriptors", descriptors },
		{ "events", events }, { "sockets", sockets }, { "mappings", mappings }, { 0 },
	};
	struct rlimit files;

	must(argc == 3 && close_range(FIRST_FD, ~0u, 0) == 0 && getrlimit(RLIMIT_NOFILE, &files) == 0);
	count = atol(argv[2]);
	if (getuid() == 0 && files.rlim_max < (rlim_t)count + 8)
		files.rlim_max = count + 8;
	files.rlim_cur = files.rlim_max;
	must(setrlimit(RLIMIT_NOFILE, &files) == 0);
	run_kind(2, argv, kinds);
	fail("no such kind");
}
