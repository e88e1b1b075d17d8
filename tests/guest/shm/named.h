/* SPDX-License-Identifier: MIT OR Apache-2.0 */
/* The memory of named.c, and the checks that one process can do with it. */
#ifndef NAMED_H
#define NAMED_H

#include "guest.h"

#include <pthread.h>
#include <semaphore.h>
#include <sys/mman.h>
#include <sys/shm.h>
#include <sys/stat.h>
#include <sys/utsname.h>
#include <sys/wait.h>

#define PAGE 4096
#define OWN_PAGE __attribute__((aligned(PAGE)))
#define READ_WRITE (PROT_READ | PROT_WRITE)
#define WORKERS 3
/* The rank of the parent follows those of the workers. */
#define PARENT WORKERS
#define PROCESSES (WORKERS + 1)
#define COUNTS 25
#define PATIENCE_S 40

static struct memory {
	pthread_mutex_t mutex;
	sem_t bell;
	volatile long counter;
	OWN_PAGE long visits;
	OWN_PAGE volatile long word;
	OWN_PAGE char data[PAGE];
	char hole[PAGE];
} *m, *twice, *view, *pieces, *fresh;

/* The object is a file if it has a name. */
static const char *name;
static char path[128];
static int fd = -1, id = -1;
static key_t key;
/* A thread of the parent and one of the first worker sleep at this semaphore from the beginning. */
static sem_t *bell;
static pthread_t sleeper;

static int rank = PARENT;

/* A check for a process to run. All have it at the same address. */
static struct order {
	void (*run)(long value);
	const char *name;
	long value;
} current;

static const char *where(void)
{
	static char text[200];
	struct utsname machine;

	uname(&machine);
	snprintf(text, sizeof(text), "%s(%ld) in process %d on %s", current.name, current.value, getpid(), machine.nodename);
	return text;
}

/* This also changes what must() and same() print. */
#define fail(format, ...) fail("%s: " format, where(), ##__VA_ARGS__)

static struct memory *attach(int protection)
{
	struct memory *at;
	int file;

	if (!name) {
		must(id >= 0 || (id = shmget(key, 0, 0)) >= 0);
		must((at = shmat(id, NULL, protection == PROT_READ ? SHM_RDONLY : 0)) != (void *)-1);
		return at;
	}
	must((file = open(path, protection == PROT_READ ? O_RDONLY : O_RDWR)) >= 0);
	must((at = mmap(NULL, sizeof(*at), protection, MAP_SHARED, file, 0)) != MAP_FAILED && !close(file));
	return at;
}

static void detach(struct memory *at)
{
	must(name ? !munmap(at, sizeof(*at)) : !shmdt(at));
}

static void make(void)
{
	pthread_mutexattr_t shared;
	struct memory *at;
	int file;

	if (name)
		must((file = open(path, O_RDWR | O_CREAT | O_EXCL, 0600)) >= 0 && !ftruncate(file, sizeof(*at)) && !close(file));
	else
		must((id = shmget(key, sizeof(*at), IPC_CREAT | IPC_EXCL | 0600)) >= 0);
	at = attach(READ_WRITE);
	check_zero(where(), at, sizeof(*at));
	must(!pthread_mutexattr_init(&shared) && !pthread_mutexattr_setpshared(&shared, PTHREAD_PROCESS_SHARED));
	must(!pthread_mutex_init(&at->mutex, &shared) && !sem_init(&at->bell, 1, 0));
	fill(at->data, PAGE, 1);
	detach(at);
	if (!name)
		say("ID %d", id);
}

static long add_one(void)
{
	struct memory *at = attach(READ_WRITE);
	const long sum = __atomic_add_fetch(&at->visits, 1, __ATOMIC_SEQ_CST);

	check_fill(where(), at->data, PAGE, 1);
	detach(at);
	return sum;
}

static void must_pass(pid_t child)
{
	int status;

	must(child > 0 && waitpid(child, &status, 0) == child);
	same(status, PASSED << 8);
}

/* The checks. Each takes a number, which some do not need. */
#define CHECK(function) static void function(__attribute__((unused)) long value)

CHECK(remove_object)
{
	must(name ? !shm_unlink(name) : !shmctl(id >= 0 ? id : shmget(key, 0, 0), IPC_RMID, NULL));
}

CHECK(is_gone)
{
	struct stat s;

	if (name) {
		must(shm_open(name, O_RDWR, 0) < 0 && errno == ENOENT);
		must(stat(path, &s) && errno == ENOENT);
	} else if (key) {
		must(shmget(key, 0, 0) < 0 && errno == ENOENT);
	}
}

CHECK(set_mode)
{
	struct shmid_ds s;

	if (name) {
		must(!chmod(path, value));
		return;
	}
	must((id >= 0 || (id = shmget(key, 0, 0)) >= 0) && !shmctl(id, IPC_STAT, &s));
	s.shm_perm.mode = value;
	must(!shmctl(id, IPC_SET, &s));
}

CHECK(set_mode_by_descriptor)
{
	must(!fchmod(fd, value));
}

CHECK(has_mode)
{
	struct stat by_path, by_descriptor;
	struct shmid_ds s;

	if (name) {
		must(!stat(path, &by_path) && !fstat(fd, &by_descriptor));
		same(by_path.st_mode, S_IFREG | value);
		same(by_descriptor.st_mode, S_IFREG | value);
		return;
	}
	must(!shmctl(id, IPC_STAT, &s));
	same(s.shm_perm.mode & 0777, value);
}

CHECK(set_size)
{
	must(!truncate(path, value));
}

CHECK(set_size_by_descriptor)
{
	must(!ftruncate(fd, value));
}

CHECK(has_size)
{
	struct stat by_path, by_descriptor;

	must(!stat(path, &by_path) && !fstat(fd, &by_descriptor));
	same(by_path.st_size, value);
	same(by_descriptor.st_size, value);
}

CHECK(is_one_file)
{
	struct stat by_path, others[2];
	int file;

	must((file = shm_open(name, O_RDONLY, 0)) >= 0);
	must(!stat(path, &by_path) && !fstat(file, &others[0]) && !fstat(fd, &others[1]) && !close(file));
	same(by_path.st_uid, getuid());
	same(by_path.st_nlink, 1);
	for (int i = 0; i < 2; i++) {
		current.value = i;
		same(others[i].st_uid, by_path.st_uid);
		same(others[i].st_gid, by_path.st_gid);
		same(others[i].st_nlink, by_path.st_nlink);
		same(others[i].st_ino, by_path.st_ino);
	}
	/* The inherited descriptor stays open at home, where the device may have another number. */
	same(others[0].st_dev, by_path.st_dev);
	must(shm_open(name, O_RDWR | O_CREAT | O_EXCL, 0600) < 0 && errno == EEXIST);
}

CHECK(attach_again)
{
	fresh = attach(READ_WRITE);
}

CHECK(detach_again)
{
	detach(fresh);
	must(name || (shmdt(fresh) && errno == EINVAL));
}

/* Each of these reads first, so that the write finds the page mapped. */
CHECK(write_inherited)
{
	same(twice->word, value - 1);
	twice->word = value;
}

CHECK(write_fresh)
{
	same(fresh->word, value - 1);
	fresh->word = value;
}

CHECK(write_in_child)
{
	const pid_t child = fork();

	if (!child) {
		write_inherited(value);
		detach(twice);
		must(name || (shmdt(twice) && errno == EINVAL));
		_exit(PASSED);
	}
	must_pass(child);
}

CHECK(has_word)
{
	long in_file;

	same(m->word, value);
	same(view->word, value);
	if (!name)
		return;
	same(pread(fd, &in_file, sizeof(in_file), (char *)&m->word - (char *)m), sizeof(in_file));
	same(in_file, value);
}

CHECK(is_read_only)
{
	must(mprotect(view, PAGE, READ_WRITE) && errno == EACCES);
}

/* The nap makes the others wait for the futex. */
CHECK(count)
{
	for (int i = 0; i < COUNTS; i++) {
		must(!pthread_mutex_lock(&m->mutex));
		value = m->counter;
		nap(1);
		m->counter = value + 1;
		must(!pthread_mutex_unlock(&m->mutex));
	}
}

CHECK(has_count)
{
	same(m->counter, value);
}

CHECK(punch_hole)
{
	must(!madvise(m->hole, PAGE, MADV_REMOVE));
}

CHECK(has_hole)
{
	if (value)
		check_zero(where(), m->hole, PAGE);
	else
		check_fill(where(), m->hole, PAGE, 2);
	check_fill(where(), m->data, PAGE, 1);
}

static struct memory *split(struct memory *at)
{
	must(!mprotect((char *)at + PAGE, PAGE, PROT_READ) && !munmap((char *)at + 3 * PAGE, PAGE));
	return at;
}

/* Takes the attachment that was split at the beginning, or with 1 a new one. */
CHECK(detach_pieces)
{
	char *at = (char *)(value ? split(attach(READ_WRITE)) : pieces);

	/* The pieces must go together, also if only one of them was used on this node. */
	(void)*(volatile char *)(at + PAGE);
	must(!shmdt(at));
	for (size_t offset = 0; offset < sizeof(*m); offset += PAGE)
		must(msync(at + offset, PAGE, MS_ASYNC) && errno == ENOMEM);
	must(shmdt(at) && errno == EINVAL);
}

/* A process that has moved or ended may keep its old mappings for a moment. */
CHECK(has_attachments)
{
	const int64_t end = now_ms(CLOCK_MONOTONIC) + PATIENCE_S * 1000;
	struct shmid_ds s;

	for (;; nap(20)) {
		must(!shmctl(id, IPC_STAT, &s));
		if ((long)s.shm_nattch == value || now_ms(CLOCK_MONOTONIC) > end)
			break;
	}
	same(s.shm_nattch, value);
}

/* Takes whether the memory was removed. */
CHECK(is_described)
{
	struct shmid_ds s;

	must(!shmctl(id, IPC_STAT, &s));
	same(s.shm_segsz, sizeof(*m));
	same(s.shm_perm.uid, getuid());
	same(s.shm_perm.__key, value ? IPC_PRIVATE : key);
	same(s.shm_perm.mode & SHM_DEST, value ? SHM_DEST : 0);
	if (value || !key)
		return;
	same(shmget(key, sizeof(*m), IPC_CREAT | 0600), id);
	must(shmget(key, sizeof(*m), IPC_CREAT | IPC_EXCL | 0600) < 0 && errno == EEXIST);
}

CHECK(ring)
{
	must(!sem_post(bell) && !sem_post(bell));
}

CHECK(is_woken)
{
	const struct timespec end = { .tv_sec = time(NULL) + PATIENCE_S };

	if (rank == 0 || rank == PARENT)
		same(pthread_timedjoin_np(sleeper, NULL, &end), 0);
}

CHECK(remove_bell)
{
	must(!sem_unlink(name));
}

CHECK(is_bell_gone)
{
	must(sem_open(name, 0) == SEM_FAILED && errno == ENOENT);
}

#endif
