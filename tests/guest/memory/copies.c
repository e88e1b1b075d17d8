// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Mapped and open files stay the same files, whatever has happened to their names: copies KIND DIRECTORY.
// It checks them each time that it is told, and says CHECKED. It ends when it is killed.
#include "guest.h"

#include <asm/prctl.h>
#include <poll.h>
#include <pthread.h>
#include <pwd.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <sys/xattr.h>

#define PAGE 4096
#define SIZE (40 * PAGE)
#define ACL "system.posix_acl_access"
#define FAR (5ll << 30)

static unsigned char buffer[SIZE];
// The mode 0750, of which a user has the middle part, and the group nothing.
static const int acl[] = { 2, 0x70001, -1, 0x50002, 4711, 0x4, -1, 0x50010, -1, 0x20, -1 };

static bool next_round(void)
{
	static int rounds;

	must(chdir("/") == 0);
	if (rounds++)
		say("CHECKED %d", rounds - 1);
	else
		ready();
	work_until_told();
	return true;
}

// Installs a file as dpkg does, with a pattern after a hole of `offset` bytes, and opens it for reading.
static int install(const char *name, off_t offset, int seed)
{
	int fd = creat("new", 0600);

	fill(buffer, SIZE, seed);
	must(pwrite(fd, buffer, SIZE, offset) == SIZE && !close(fd) && !rename("new", name));
	must((fd = open(name, O_RDONLY)) >= 0);
	return fd;
}

static unsigned char *map(int fd, size_t length, int flags, off_t offset)
{
	void *at = mmap(NULL, length, PROT_READ | (flags == MAP_PRIVATE ? PROT_WRITE : 0), flags, fd, offset);

	must(at != MAP_FAILED && !close(fd));
	return at;
}

static void check_again(const char *what, unsigned char *at, int seed)
{
	must(madvise(at, SIZE, MADV_DONTNEED) == 0);
	check_fill(what, at, SIZE, seed);
}

static void install_self(char **argv)
{
	int from = open("/proc/self/exe", O_RDONLY), to = creat("copies", 0700);

	must(fsetxattr(to, ACL, acl, sizeof(acl), 0) == 0);
	must(sendfile(to, from, NULL, 1 << 30) > 0 && !fchmod(to, 04750) && !close(from) && !close(to));
	execl("./copies", "copies", "upgraded", argv[2], NULL);
}

static void upgraded(void)
{
	unsigned char *library = map(install("library", 0, 1), SIZE, MAP_PRIVATE, 0);
	unsigned char *local = map(install("local", 0, 2), SIZE, MAP_SHARED, 0);
	unsigned char *large = map(install("large", FAR, 3), SIZE, MAP_SHARED, FAR);
	unsigned char *part = map(install("part", 0, 4), PAGE, MAP_PRIVATE, 0);
	unsigned char *zeros = map(open("/dev/zero", O_RDWR), SIZE, MAP_PRIVATE, 0), *late = NULL;
	int archive = install("archive", 0, 5), status;
	struct stat before, now;

	must(!stat("/proc/self/exe", &before) && !unlink("part"));
	must(!close(install("library", 0, 8)) && !close(install("copies", 0, 9)));
	fill(zeros, SIZE, 6);
	must(chdir("/") == 0);
	// The members of a family get one copy.
	if (!fork())
		pause();
	for (fill(library, PAGE, 7); next_round(); fill(library, PAGE, 7)) {
		check_fill("a private page", library, PAGE, 7);
		check_again("a replaced file", library, 1);
		check_again("a local file", local, 2);
		must(mprotect(local, SIZE, PROT_WRITE) && errno == EACCES);
		check_again("a large file", large, 3);
		must((part = mremap(part, PAGE, SIZE, MREMAP_MAYMOVE)) != MAP_FAILED);
		check_again("the rest of a deleted file", part, 4);
		must(munmap(part + PAGE, SIZE - PAGE) == 0);
		late = late ?: map(archive, SIZE, MAP_PRIVATE, 0);
		check_again("a file that was mapped later", late, 5);
		check_fill("/dev/zero", zeros, SIZE, 6);
		must(stat("/proc/self/exe", &now) == 0);
		same(now.st_size, before.st_size);
		same(now.st_mtime, before.st_mtime);
		must(getxattr("/proc/self/exe", ACL, buffer, SIZE) == sizeof(acl) && !memcmp(buffer, acl, sizeof(acl)));
		if (!fork())
			_exit(execl("/proc/self/exe", "copies", NULL));
		must(wait(&status) > 0);
		same(status, 42 << 8);
	}
}

static void large(void)
{
	unsigned char *at = map(install("large", FAR, 1), SIZE, MAP_PRIVATE, FAR);

	while (next_round())
		check_again("a large file", at, 1);
}

static void *pause_at(void *page)
{
	long r;

	// The C library cannot be used without the thread's own variables.
	__asm__ volatile("syscall" : "=a"(r) : "a"(SYS_arch_prctl), "D"(ARCH_SET_FS), "S"(page) : "rcx", "r11");
	for (;;)
		__asm__ volatile("syscall" : "=a"(r) : "a"(SYS_pause) : "rcx", "r11");
	return NULL;
}

// Uses only the first page of the file "data". A register of a thread points to the last one.
static void first_page(void)
{
	unsigned char *at = map(open("data", O_RDONLY), SIZE, MAP_PRIVATE, 0);
	pthread_t thread;

	must(madvise(at, SIZE, MADV_RANDOM) == 0);
	fill(at, PAGE, 1);
	must(pthread_create(&thread, NULL, pause_at, at + SIZE - PAGE) == 0);
	while (next_round())
		check_fill("the first page", at, PAGE, 1);
}

// Reads on in three files. Three others cannot be copied.
static void reads(void)
{
	int fds[] = { install("local", 0, 1), install("replaced", 0, 1), install("equal", 0, 1) };

	must(!close(install("replaced", 0, 2)) && !flock(install("locked", 0, 3), LOCK_SH));
	must(install("written", 0, 4) >= 0 && open("written", O_WRONLY) >= 0);
	must(open("/sys/kernel/uevent_seqnum", O_RDONLY) >= 0);
	for (int at = 0; at == 0 || next_round(); at++) {
		for (int i = 0; i < 3; i++) {
			must(read(fds[i], buffer, 1) == 1 && write(fds[i], buffer, 1) < 0);
			same(buffer[0], pattern(at, 1));
		}
	}
}

// Holds what the client of sssd holds, and reports what it would find. The C library is the client of nscd.
static void accounts(void)
{
	struct sockaddr_un address = { AF_UNIX, "/var/lib/sss/pipes/nss" };
	struct pollfd line = { socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0), POLLIN, 0 };
	int fd = open("/var/lib/sss/mc/passwd", O_RDONLY);
	unsigned char *cache = map(dup(fd), PAGE, MAP_SHARED, 0);
	struct stat now;

	must(connect(line.fd, (struct sockaddr *)&address, sizeof(address)) == 0);
	do {
		struct passwd *root = getpwuid(0);

		must(root && !fstat(fd, &now) && poll(&line, 1, 0) >= 0);
		say("name %s, links %d, cache %d, reset %d", root->pw_name, (int)now.st_nlink, cache[0],
		    !!(line.revents & POLLERR));
	} while (next_round());
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "upgraded", upgraded }, { "large", large },	    { "first-page", first_page },
		{ "reads", reads },	  { "accounts", accounts }, {},
	};

	if (argc == 1)
		return 42;
	mkdir(argv[2], 0700);
	must(chdir(argv[2]) == 0);
	if (strcmp(argv[1], "install") == 0)
		install_self(argv);
	run_kind(2, argv, kinds);
	fail("cannot run %s", argv[1]);
}
