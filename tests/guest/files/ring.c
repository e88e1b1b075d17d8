// SPDX-License-Identifier: MIT OR Apache-2.0
// Uses io_uring. Kinds: idle worker family steady, and pending files descriptor, which give that up when they are first told.
#include "guest.h"
#include <linux/io_uring.h>
#include <netinet/in.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>

struct ring {
	int fd;
	struct io_uring_params p;
	char *sq, *cq;
	struct io_uring_sqe *entries;
	uint64_t queued, reaped;
};

#define SQ(r, field) ((_Atomic unsigned int *)((r)->sq + (r)->p.sq_off.field))
#define CQ(r, field) ((_Atomic unsigned int *)((r)->cq + (r)->p.cq_off.field))
#define NOP ((struct io_uring_sqe){ .opcode = IORING_OP_NOP })

static void *map(int fd, size_t bytes, off_t offset)
{
	void *at = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_POPULATE, fd, offset);

	must(at != MAP_FAILED);
	return at;
}

static struct ring create(unsigned int entries, unsigned int flags)
{
	struct ring r = { .p = { .flags = flags, .cq_entries = 8 * entries } };

	must((r.fd = syscall(SYS_io_uring_setup, entries, &r.p)) >= 0);
	r.sq = map(r.fd, r.p.sq_off.array + 4 * entries, IORING_OFF_SQ_RING);
	r.cq = map(r.fd, r.p.cq_off.cqes + r.p.cq_entries * sizeof(struct io_uring_cqe), IORING_OFF_CQ_RING);
	r.entries = map(r.fd, entries * sizeof(*r.entries), IORING_OFF_SQES);
	for (unsigned int i = 0; r.p.sq_off.array && i < entries; i++)
		SQ(&r, array)[i] = i;
	return r;
}

static void queue(struct ring *r, struct io_uring_sqe entry)
{
	entry.user_data = r->queued++;
	r->entries[*SQ(r, tail) & *SQ(r, ring_mask)] = entry;
	++*SQ(r, tail);
}

static void submit(struct ring *r, int awaited)
{
	same(syscall(SYS_io_uring_enter, r->fd, 1, awaited, IORING_ENTER_GETEVENTS, NULL, 0), 1);
}

static int reap(struct ring *r)
{
	struct io_uring_cqe done;

	must(*CQ(r, head) != *CQ(r, tail));
	done = ((struct io_uring_cqe *)CQ(r, cqes))[*CQ(r, head) & *CQ(r, ring_mask)];
	++*CQ(r, head);
	same(done.user_data, r->reaped++);
	return done.res;
}

static int run(struct ring *r, struct io_uring_sqe entry)
{
	queue(r, entry);
	submit(r, 1);
	return reap(r);
}

/* One ring has an unread completion and an entry that is not submitted. The other one is used as libuv does it. */
static void idle(void)
{
	struct ring r = create(4, IORING_SETUP_CQSIZE), control = create(256, IORING_SETUP_NO_SQARRAY);
	struct epoll_event event = { .events = EPOLLIN };
	int epoll = epoll_create1(0);
	struct io_uring_sqe watch = { .opcode = IORING_OP_EPOLL_CTL, .fd = epoll, .off = r.fd, .addr = (uintptr_t)&event };

	for (int i = 0; i < 37; i++)
		same(run(&r, NOP), 0);
	queue(&r, NOP);
	submit(&r, 1);
	queue(&r, NOP);
	ready();
	for (watch.len = EPOLL_CTL_ADD; !told(); watch.len = EPOLL_CTL_MOD) {
		same(run(&control, watch), 0);
		same(epoll_wait(epoll, &event, 1, 0), 1);
		work();
		nap(20);
	}
	same(reap(&r), 0);
	submit(&r, 1);
	same(reap(&r), 0);
	same(*CQ(&r, tail), 39);
}

/* The kernel has started a thread for it, on each machine. */
static void worker(void)
{
	struct ring r = create(4, 0);

	for (int i = 0; i == 0 || !told(); i++) {
		same(run(&r, (struct io_uring_sqe){ .opcode = IORING_OP_NOP, .flags = IOSQE_ASYNC }), 0);
		if (i == 0)
			ready();
		work();
		nap(100);
	}
}

/* It is inside io_uring_enter(2) most of the time. */
static void steady(void)
{
	struct ring r = create(4, 0);

	ready();
	while (!told())
		for (int i = 0; i < 1000; i++)
			same(run(&r, NOP), 0);
}

/* Its requests reach a file and a socket that stay at home. */
static void forwarded(void)
{
	char name[] = "/var/tmp/ring-XXXXXX";
	int fds[] = { mkstemp(name), socket(AF_INET, SOCK_DGRAM, 0) }, got;
	struct sockaddr_in self = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	struct ring r = create(4, 0);

	must(!bind(fds[1], (void *)&self, sizeof(self)) && !getsockname(fds[1], (void *)&self, &(socklen_t){ sizeof(self) }));
	must(!connect(fds[1], (void *)&self, sizeof(self)));
	ready();
	work_until_told();
	for (int i = 0; i < 2; i++) {
		struct io_uring_sqe entry = { .opcode = i ? IORING_OP_SEND : IORING_OP_WRITE, .fd = fds[i], .addr = (uintptr_t)&fds[i], .len = 4 };

		same(run(&r, entry), 4);
		entry.opcode = i ? IORING_OP_RECV : IORING_OP_READ;
		entry.addr = (uintptr_t)&got;
		same(run(&r, entry), 4);
		same(got, fds[i]);
	}
}

static void family(void)
{
	struct ring r = create(4, 0);
	int status;

	if (fork() == 0) {
		idle();
		queue(&r, NOP);
		submit(&r, 1);
		_exit(0);
	}
	close(r.fd);
	work_until_told();
	must(wait(&status) > 0 && status == 0);
	same(reap(&r), 0);
}

static void go_on(struct ring *r)
{
	say("IDLE");
	work_until_told();
	same(run(r, NOP), 0);
}

static void pending(void)
{
	struct ring r = create(4, 0);
	int ends[2];
	char byte;

	must(pipe(ends) == 0);
	queue(&r, (struct io_uring_sqe){ .opcode = IORING_OP_READ, .fd = ends[0], .addr = (uintptr_t)&byte, .len = 1 });
	submit(&r, 0);
	ready();
	tell_wait();
	same(write(ends[1], "x", 1), 1);
	same(reap(&r), 1);
	go_on(&r);
}

static void files(void)
{
	struct ring r = create(4, 0);

	must(syscall(SYS_io_uring_register, r.fd, IORING_REGISTER_FILES, &(int){ 1 }, 1) == 0);
	ready();
	tell_wait();
	must(syscall(SYS_io_uring_register, r.fd, IORING_UNREGISTER_FILES, NULL, 0) == 0);
	go_on(&r);
}

static void descriptor(void)
{
	struct ring r = create(4, 0);

	must(syscall(SYS_io_uring_register, r.fd, IORING_REGISTER_RING_FDS, &(struct io_uring_rsrc_update){ .data = r.fd }, 1) == 1);
	ready();
	tell_wait();
	must(syscall(SYS_io_uring_register, r.fd, IORING_UNREGISTER_RING_FDS, &(struct io_uring_rsrc_update){}, 1) == 1);
	go_on(&r);
}

/* A process that has left the family has only mapped the ring. */
static void outsider(void)
{
	struct ring r = create(4, 0);
	int ends[2];
	char byte;

	must(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
	if (fork() == 0)
		_exit(close(r.fd) || close(ends[0]) || (fork() == 0 && read(ends[1], &byte, 1)));
	must(wait(NULL) > 0 && !close(ends[1]));
	ready();
	tell_wait();
	must(!shutdown(ends[0], SHUT_WR) && !read(ends[0], &byte, 1) && !close(ends[0]));
	go_on(&r);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "idle", idle }, { "worker", worker }, { "steady", steady }, { "family", family },
		{ "pending", pending }, { "files", files }, { "descriptor", descriptor },
		{ "forwarded", forwarded }, { "outsider", outsider }, {},
	};

	run_kind(argc, argv, kinds);
	fail("unknown kind %s", argv[1]);
}
