// SPDX-License-Identifier: MIT OR Apache-2.0
/* nfs KIND: leaves something in the cache of its NFS client. */
#include "guest.h"
#include <glob.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>

/* Writes more than the server has room for, which only fsync(2) tells. */
static void late_error(void)
{
	static char data[2 << 20];
	int fd = creat("/small/late", 0600);

	same(write(fd, data, sizeof(data)), sizeof(data));
	ready();
	work_until_told();
	must(fsync(fd) < 0 && errno == ENOSPC);
	must(ftruncate(fd, 0) == 0);
}

/* Writes through a mapping that outlives its descriptor. */
static void unmapped(void)
{
	const char *path = "/nfs/user/unmapped";
	int fd = open(path, O_RDWR | O_CREAT, 0600);
	char *p, got[3];

	same(write(fd, "old", 3), 3);
	p = mmap(NULL, 3, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	must(p != MAP_FAILED && close(fd) == 0);
	must(munmap(memcpy(p, "new", 3), 3) == 0);
	ready();
	work_until_told();
	same(read(open(path, O_RDONLY), got, 3), 3);
	must(memcmp(got, "new", 3) == 0);
}

/* Appends a line each time that it is told. From the third on, to the log as it has opened it after its move. */
static void append(void)
{
	int fd = open("/nfs/user/appended", O_WRONLY | O_CREAT | O_TRUNC | O_APPEND, 0600);

	ready();
	for (int i = 0; i < 4; i++) {
		work_until_told();
		/* An open brings a delegation. This one does so while the page with the first line is still cached. */
		if (i == 1)
			must(close(open("/nfs/user/appended", O_RDWR | O_APPEND)) == 0);
		if (i == 2)
			must(close(fd) == 0 && (fd = open("/nfs/user/appended", O_WRONLY | O_APPEND)) >= 0);
		must(dprintf(fd, "job %d\n", i) > 0);
		say("wrote %d", i);
	}
	tell_wait();
	must(close(fd) == 0);
}

static dev_t device_of(int fd, const char *path)
{
	struct stat s;

	must(fstatat(fd, path, &s, AT_EMPTY_PATH) == 0);
	return s.st_dev;
}

/* Knows a log by its device, as `tail -F` does. So does a child. */
static void followed(void)
{
	const char *path = "/nfs/user/followed";
	int fd = open(path, O_RDONLY | O_CREAT, 0600), status;
	const dev_t known = device_of(fd, "");

	ready();
	work_until_told();
	same(device_of(fd, ""), known);
	same(device_of(AT_FDCWD, path), known);
	must(device_of(AT_FDCWD, "/small") != known);
	if (fork() == 0)
		_exit(device_of(AT_FDCWD, path) != known);
	must(wait(&status) > 0 && status == 0);
}

/* Looks at two names, changes them when it is told, and looks again when it is told once more. */
static void names(void)
{
	char directory[] = "/nfs/user/namesXXXXXX";
	struct stat s;
	glob_t all;
	int locked;

	must(mkdtemp(directory) && chdir(directory) == 0 && mknod("old", 0600, 0) == 0);
	must(stat("new", &s) < 0 && stat("old", &s) == 0 && glob("*", 0, NULL, &all) == 0);
	ready();
	work_until_told();
	must(mknod("new", 0600, 0) == 0 && truncate("old", 7) == 0);
	/* This one stays on the host, which has another number for the device. */
	locked = creat("../names-locked", 0600);
	must(lockf(locked, F_LOCK, 0) == 0);
	say("changed");
	work_until_told();
	must(stat("new", &s) == 0 && stat("old", &s) == 0);
	same(s.st_size, 7);
	must(glob("*", 0, NULL, &all) == 0);
	same(all.gl_pathc, 2);
	same(device_of(locked, ""), s.st_dev);
}

static int create_dated(const char *path)
{
	int fd = creat(path, 0600);

	must(write(fd, "x", 1) == 1 && futimens(fd, (struct timespec[]){ { 5, 0 }, { 6, 0 } }) == 0);
	return fd;
}

static time_t time_of(int fd)
{
	struct stat s;

	must(fstat(fd, &s) == 0);
	return s.st_mtime;
}

/* Sets the times of files that it has written, as `cp -p` does. The locked one stays, and to open it recalls a delegation. */
static void dated(void)
{
	const char *path = "/nfs/user/dated-locked";
	int dirty = create_dated("/nfs/user/dated"), synced = create_dated("/nfs/user/dated-synced"), locked = create_dated(path);

	must(fsync(synced) == 0 && time_of(synced) == 6 && lockf(locked, F_LOCK, 0) == 0);
	ready();
	work_until_told();
	same(time_of(synced), 6);
	same(time_of(dirty), 6);
	same(time_of(open(path, O_RDONLY)), 6);
	same(time_of(locked), 6);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "late-error", late_error }, { "unmapped", unmapped }, { "append", append }, { "followed", followed },
		{ "names", names }, { "dated", dated }, {},
	};

	run_kind(argc, argv, kinds);
	fail("no such kind");
}
