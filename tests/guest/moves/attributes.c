// SPDX-License-Identifier: MIT OR Apache-2.0
/* attributes: has files that move, and gives them attributes and contents that a new file would not have. */
#include "guest.h"
#include <linux/fs.h>
#include <linux/sockios.h>
#include <pty.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/timerfd.h>
#include <sys/xattr.h>

static int piped[2], stream[2], packets[2], memory, deleted, timer, master, slave;
static char data[8192];

/* The owner, the user 77, the group, the mask and the others. */
static const unsigned acl[] = { 2, 0x60001, -1, 0x40002, 77, 0x40004, -1, 0x40010, -1, 0x20, -1 };

static bool is_option(int name)
{
	/* The others tell about the machine or the peer, create something, or make the pair stay. */
	static const int others[] = { SO_COOKIE, SO_NETNS_COOKIE, SO_PEERPIDFD, SO_PEERGROUPS, SO_PEERSEC, SO_PASSCRED, SO_PASSSEC,
				      SO_PASSPIDFD, SO_TIMESTAMP_OLD, SO_TIMESTAMPNS_OLD, SO_TIMESTAMP_NEW, SO_TIMESTAMPNS_NEW };

	for (size_t i = 0; i < sizeof(others) / sizeof(*others); i++)
		if (name == others[i])
			return false;
	return true;
}

static void describe(FILE *to, int fd)
{
	int flags = 0, unsent = 0;
	struct stat s;

	must(fstat(fd, &s) == 0);
	ioctl(fd, FS_IOC_GETFLAGS, &flags);
	ioctl(fd, SIOCOUTQ, &unsent);
	fprintf(to, "%d: mode %o, times %ld %ld %ld.%ld, flags %o %x, unsent %d, xattrs %zd %zd\n", fd, s.st_mode, s.st_atime,
		s.st_mtime, s.st_ctime, s.st_ctim.tv_nsec, fcntl(fd, F_GETFL), flags, unsent, fgetxattr(fd, "user.a", NULL, 0),
		fgetxattr(fd, "system.posix_acl_access", NULL, 0));
	fprintf(to, "%d: %ld blocks\n", fd, s.st_blocks);
	for (int name = 1; name < 128; name++) {
		long value = 0;

		if (is_option(name) && getsockopt(fd, SOL_SOCKET, name, &value, &(socklen_t){ sizeof(value) }) == 0)
			fprintf(to, "%d: option %d is %lx\n", fd, name, value);
	}
}

static char *description(void)
{
	const int all[] = { piped[0], stream[0], stream[1], memory, deleted };
	size_t length;
	char *text;
	FILE *to = open_memstream(&text, &length);

	for (size_t i = 0; i < sizeof(all) / sizeof(*all); i++)
		describe(to, all[i]);
	must(fclose(to) == 0);
	return text;
}

static void mark(int fd)
{
	must(fchmod(fd, 0640) == 0 && futimens(fd, (struct timespec[]){ { 5, 0 }, { 6, 0 } }) == 0);
}

static void create(void)
{
	char name[] = "/tmp/attributesXXXXXX";

	must(pipe2(piped, O_NONBLOCK) == 0);
	while (write(piped[1], data, 3000) > 0)
		;
	must(socketpair(AF_UNIX, SOCK_STREAM, 0, stream) == 0);
	for (int i = 0; i < 5; i++)
		same(write(stream[1], data, 3000), 3000);
	same(read(stream[0], data, 2900), 2900);
	for (int option = 1; option < 128; option++)
		if (is_option(option))
			setsockopt(stream[0], SOL_SOCKET, option, (int[]){ 1, 1 }, 2 * sizeof(int));
	must(socketpair(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK, 0, packets) == 0);
	must(write(packets[1], "", 0) == 0 && recv(packets[0], data, 1, MSG_PEEK) == 0);
	memory = memfd_create("attributes", 0);
	must(pwrite(memory, "x", 1, 8192) == 1 && fcntl(memory, F_SETFL, O_NOATIME) == 0);
	must(fsetxattr(memory, "user.a", "abc", 3, 0) == 0 && ioctl(memory, FS_IOC_SETFLAGS, &(int){ FS_NODUMP_FL }) == 0);
	deleted = mkostemp(name, O_SYNC);
	must(unlink(name) == 0 && write(deleted, "x", 1) == 1 && fallocate(deleted, 0, 0, 20000) == 0);
	must(fsetxattr(deleted, "system.posix_acl_access", acl, sizeof(acl), 0) == 0);
	timer = timerfd_create(CLOCK_MONOTONIC, 0);
	must(timerfd_settime(timer, 0, &(struct itimerspec){ .it_interval.tv_sec = 7 }, NULL) == 0);
	must(openpty(&master, &slave, NULL, NULL, NULL) == 0);
	same(write(master, "one\ntwo\4\4typo", 13), 13);
	mark(piped[0]);
	mark(stream[0]);
	mark(memory);
}

int main(void)
{
	struct itimerspec period;
	char *before, *after;

	create();
	before = description();
	ready();
	work_until_told();
	for (after = description(); before && after;) {
		const char *was = strsep(&before, "\n"), *is = strsep(&after, "\n");

		if (strcmp(was, is) != 0)
			fail("%s; was %s", is, was);
	}
	same(write(piped[1], data, 3000), -1);
	same(write(piped[1], data, 1000), 1000);
	same(read(packets[0], data, 1), 0);
	same(lseek(memory, 0, SEEK_DATA), 8192);
	same(copy_file_range(deleted, &(off_t){ 0 }, open("/tmp", O_TMPFILE | O_RDWR, 0600), NULL, 1, 0), 1);
	must(timerfd_gettime(timer, &period) == 0 && period.it_interval.tv_sec == 7);
	same(write(master, "\25kept\n", 6), 6);
	same(read(slave, data, 99), 4);
	same(read(slave, data, 99), 3);
	same(read(slave, data, 99), 0);
	same(read(slave, data, 99), 5);
	passed();
}
