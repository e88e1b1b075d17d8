// SPDX-License-Identifier: MIT OR Apache-2.0
// Holds descriptors that have no data.
#include "guest.h"
#include <netinet/in.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>

static char *link_of(int fd)
{
	static char link[64];

	sprintf(link, "/proc/self/fd/%d", fd);
	return link;
}

static void must_be_deleted(int fd)
{
	char names[256];
	struct stat s;

	must(fstat(fd, &s) == 0);
	same(s.st_nlink, 0);
	same(s.st_mode, S_IFDIR | 02770);
	same(s.st_mtime, 1000);
	same(s.st_uid, getuid());
	must(syscall(SYS_getdents64, fd, names, sizeof(names)) < 0 && errno == ENOENT);
	must(openat(fd, "new", O_CREAT | O_WRONLY, 0600) < 0 && errno == ENOENT);
}

/* It works in a deleted directory whose parent is deleted, too. The name of a third one is in use again. */
static void deleted(void)
{
	char top[] = "/var/tmp/deleted-XXXXXX", reused[] = "/tmp/deleted-XXXXXX", before[99] = "";
	const struct timespec times[] = { { .tv_sec = 1000 }, { .tv_sec = 1000 } };
	int inner, old;

	umask(027);
	must(mkdtemp(top) && !chdir(top) && !mkdir("inner", 0750) && !chdir("inner"));
	must((inner = open(".", O_RDONLY)) >= 0 && !rmdir("../inner") && !rmdir(top));
	must(mkdtemp(reused) && (old = open(reused, O_RDONLY)) >= 0);
	must(!rmdir(reused) && !mkdir(reused, 0700) && readlink(link_of(inner), before, 98) > 0);
	must(!fchmod(inner, 02770) && !futimens(inner, times) && !fchmod(old, 02770) && !futimens(old, times));
	ready();
	for (bool is_last = false; !is_last; work(), nap(20)) {
		char now[99] = "", cwd[99] = "";

		is_last = told();
		must_be_deleted(inner);
		must_be_deleted(old);
		must(readlink(link_of(inner), now, 98) > 0 && !strcmp(now, before));
		must(readlink("/proc/self/cwd", cwd, 98) > 0 && !strcmp(cwd, before));
		must(!getcwd(cwd, 98) && errno == ENOENT && access(top, F_OK) < 0);
		must(!access("../../../tmp", F_OK));
		same(umask(027), 027);
	}
	must(!rmdir(reused));
}

/* The descriptor leads to the same file everywhere, and gives no access that its user lacks. */
static void path(void)
{
	char name[] = "/var/tmp/path-XXXXXX", text[9];
	int fd = mkstemp(name), secret = open("/var/tmp/handles-secret", O_PATH), again;
	struct stat before, now;

	must(secret >= 0 && write(fd, "text", 4) == 4 && !close(fd));
	must((fd = open(name, O_PATH)) >= 0 && !fstat(fd, &before));
	ready();
	for (bool is_last = false; !is_last; work(), nap(20)) {
		is_last = told();
		same(fcntl(fd, F_GETFL), O_PATH);
		must(!fstat(fd, &now) && now.st_ino == before.st_ino && now.st_size == 4);
		must(read(fd, text, 1) < 0 && errno == EBADF);
		must(fchmod(fd, 0) < 0 && errno == EBADF);
		must((again = open(link_of(fd), O_RDONLY)) >= 0);
		must(read(again, text, 9) == 4 && !close(again) && !close(dup(fd)));
		must(open(link_of(secret), O_RDONLY) < 0 && errno == EACCES);
		must(truncate(link_of(secret), 1 << 20) < 0 && errno == EACCES);
		must(chmod(link_of(secret), 0640) < 0 && errno == EPERM);
		/* The deputy does the read. The proof of where this runs needs it to be nearly idle. */
		for (int i = 0; i < 12; i++)
			work();
	}
	must(!unlink(name));
}

/* The kernel has another layout of this option for 32-bit programs. */
static void layout(void)
{
	int fd = socket(AF_INET, SOCK_STREAM, 0);
	struct cmsghdr got[4];

	must(!setsockopt(fd, SOL_IP, IP_RECVTTL, &(int){ 1 }, sizeof(int)));
	ready();
	work_until_told();
	must(!getsockopt(fd, SOL_IP, IP_PKTOPTIONS, got, &(socklen_t){ sizeof(got) }));
	same(got->cmsg_len, CMSG_LEN(sizeof(int)));
}

/* Only root may use the last two clocks. */
static void clocks(void)
{
	const int all[] = { CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_REALTIME_ALARM, CLOCK_BOOTTIME_ALARM };
	const int base[] = { CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_REALTIME, CLOCK_BOOTTIME };
	int64_t began = now_ms(CLOCK_BOOTTIME);
	int slow[5], fast[5];
	struct itimerspec t;
	uint64_t ticks;

	for (int i = 0; i < 5; i++) {
		t = (struct itimerspec){ .it_value = { now_ms(base[i]) / 1000 + 9000 } };
		must((slow[i] = timerfd_create(all[i], 0)) >= 0 && !timerfd_settime(slow[i], TFD_TIMER_ABSTIME, &t, NULL));
		t = (struct itimerspec){ { 0, 50000000 }, { 0, 1 } };
		must((fast[i] = timerfd_create(all[i], 0)) >= 0 && !timerfd_settime(fast[i], 0, &t, NULL));
	}
	ready();
	for (bool is_last = false; !is_last; work()) {
		is_last = told();
		for (int i = 0; i < 5; i++) {
			must(read(fast[i], &ticks, 8) == 8 && !timerfd_gettime(slow[i], &t));
			must(t.it_value.tv_sec < 9005 && t.it_value.tv_sec > 8995 - (now_ms(CLOCK_BOOTTIME) - began) / 1000);
		}
	}
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "deleted", deleted },
		{ "path", path },
		{ "layout", layout },
		{ "clocks", clocks },
		{},
	};

	run_kind(argc, argv, kinds);
	fail("unknown kind %s", argv[1]);
}
