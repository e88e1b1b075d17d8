// SPDX-License-Identifier: MIT OR Apache-2.0
/*
 * named ACTION OBJECT: uses shared memory that has a name or an ID. OBJECT is /NAME for shm_open(3), or key=N or id=N for
 * System V memory; key=0 is IPC_PRIVATE.
 *
 * Some actions are one short visit. In the others a parent and its workers use the memory, and each of them may be on
 * another machine. The parent prints their PIDs, and sends them the checks through pipes.
 */
#include "named.h"

#include <sys/xattr.h>

static struct {
	pid_t pid;
	int orders, answers;
} workers[WORKERS];

/* Has the processes of these ranks run a check at the same time, and waits for them. */
static void order(int first, int last, struct order what)
{
	char answer;

	current = what;
	for (int r = first; r <= last; r++) {
		if (r == PARENT)
			what.run(what.value);
		else
			same(write(workers[r].orders, &what, sizeof(what)), sizeof(what));
	}
	for (int r = first; r <= last && r < PARENT; r++)
		if (read(workers[r].answers, &answer, 1) != 1)
			fail("worker %d, process %d, has ended", r, workers[r].pid);
}

#define one(r, check, value) order(r, r, (struct order){ check, #check, value })
#define all(check, value) order(0, PARENT, (struct order){ check, #check, value })

static void *sleep_at_bell(void *unused)
{
	must(!sem_wait(bell));
	say("WOKEN");
	return unused;
}

static void serve(int orders, int answers)
{
	for (int r = 0; r < rank; r++)
		must(!close(workers[r].orders) && !close(workers[r].answers));
	must(rank || !pthread_create(&sleeper, NULL, sleep_at_bell, NULL));
	while (read(orders, &current, sizeof(current)) == sizeof(current)) {
		current.run(current.value);
		same(write(answers, "", 1), 1);
	}
	_exit(PASSED);
}

static void attach_all(void)
{
	must(!name || (fd = open(path, O_RDWR)) >= 0);
	m = attach(READ_WRITE);
	twice = attach(READ_WRITE);
	view = attach(PROT_READ);
	bell = &m->bell;
}

/* Starts the workers, and returns when told. */
static void begin(void)
{
	for (int r = 0; r < WORKERS; r++) {
		int orders[2], answers[2];

		must(!pipe(orders) && !pipe(answers) && (workers[r].pid = fork()) >= 0);
		if (!workers[r].pid) {
			rank = r;
			must(!close(orders[1]) && !close(answers[0]));
			serve(orders[0], answers[1]);
		}
		must(!close(orders[0]) && !close(answers[1]));
		workers[r].orders = orders[1];
		workers[r].answers = answers[0];
		say("WORKER %d", workers[r].pid);
	}
	must(!pthread_create(&sleeper, NULL, sleep_at_bell, NULL));
	ready();
	tell_wait();
	say("VISITS %ld", m->visits);
	one(1, ring, 0);
	all(is_woken, 0);
}

/* The second write of a process follows reads of all the others. */
static void write_in_turn(void (*run)(long), const char *check)
{
	long word = m->word;

	say("checking %s", check);
	for (int turn = 0; turn < 2 * PROCESSES; turn++) {
		order(turn / 2, turn / 2, (struct order){ run, check, ++word });
		all(has_word, word);
	}
}

#define write_in_turn(check) write_in_turn(check, #check)

/* Checks the mappings that all have had from the beginning, and ends the workers. */
static void end(void)
{
	const long counted = m->counter;

	write_in_turn(write_inherited);
	all(is_read_only, 0);
	say("checking the mutex");
	all(count, 0);
	all(has_count, counted + PROCESSES * COUNTS);
	for (int r = 0; r < WORKERS; r++) {
		must(!close(workers[r].orders));
		must_pass(workers[r].pid);
	}
}

static void check_fresh(void)
{
	all(attach_again, 0);
	write_in_turn(write_fresh);
	if (!name)
		all(has_attachments, 4 * PROCESSES);
	all(detach_again, 0);
	if (!name)
		all(has_attachments, 3 * PROCESSES);
}

/* What holds for both kinds of objects. */
static void check_memory(void)
{
	write_in_turn(write_inherited);
	check_fresh();
	write_in_turn(write_in_child);
	say("checking holes and modes");
	for (int r = 0; r < PROCESSES; r++) {
		fill(m->hole, PAGE, 2);
		all(has_hole, false);
		one(r, punch_hole, 0);
		all(has_hole, true);
		one(r, set_mode, 0640 + r);
		all(has_mode, 0640 + r);
	}
}

static void share_file(void)
{
	make();
	attach_all();
	must((bell = sem_open(name, O_CREAT | O_EXCL, 0600, 0)) != SEM_FAILED);
	begin();
	check_memory();
	say("checking the file");
	for (int r = 0; r < PROCESSES; r++) {
		const long larger = sizeof(*m) + (r + 2) * PAGE + 1, smaller = sizeof(*m) + r;

		one(r, set_mode_by_descriptor, 0660 + r);
		all(has_mode, 0660 + r);
		one(r, set_size, larger);
		all(has_size, larger);
		one(r, set_size_by_descriptor, smaller);
		all(has_size, smaller);
	}
	all(is_one_file, 0);
	say("checking the removal");
	one(0, remove_object, 0);
	all(is_gone, 0);
	one(PARENT, remove_bell, 0);
	all(is_bell_gone, 0);
	say("REMOVED");
	tell_wait();
	end();
}

static void share_system_v(bool is_removed)
{
	make();
	attach_all();
	pieces = split(attach(READ_WRITE));
	if (is_removed)
		remove_object(0);
	begin();
	all(is_described, is_removed);
	all(detach_pieces, 0);
	all(detach_pieces, 1);
	check_memory();
	say("checking the removal");
	if (!is_removed)
		one(1, remove_object, 0);
	all(is_gone, 0);
	all(is_described, true);
	check_fresh();
	say("REMOVED");
	tell_wait();
	end();
}

/* Creates the object and checks all that can be done with it. Then removes it, and checks again when told. */
static void share(void)
{
	if (name)
		share_file();
	else
		share_system_v(false);
}

static void share_removed(void)
{
	share_system_v(true);
}

/* Uses an object that exists, and leaves it there. */
static void join(void)
{
	attach_all();
	begin();
	end();
}

static void nested(void)
{
	const size_t length = strlen(path);

	must(!mkdir(path, 0700));
	strcat(path, "/inner");
	make();
	join();
	must(!unlink(path));
	path[length] = 0;
	must(!rmdir(path));
}

static void linked(void)
{
	char second[sizeof(path) + 2];

	snprintf(second, sizeof(second), "%s.2", path);
	make();
	must(!link(path, second));
	join();
	must(!unlink(path) && !unlink(second));
}

static void acl(void)
{
	/* Version 2. Then tag, rights and ID for the owner, another user, the group, the mask and all others. */
	static const struct {
		uint32_t version;
		struct {
			uint16_t tag, rights;
			uint32_t id;
		} entries[5];
	} list = { 2, { { 1, 6, -1 }, { 2, 4, 65534 }, { 4, 0, -1 }, { 0x10, 4, -1 }, { 0x20, 0, -1 } } };

	make();
	must(!setxattr(path, "system.posix_acl_access", &list, sizeof(list), 0));
	join();
	remove_object(0);
}

static void locked(void)
{
	make();
	must(!shmctl(id, SHM_LOCK, NULL));
	join();
	remove_object(0);
}

static void add(void)
{
	say("VISITS %ld", add_one());
}

/* Wakes the sleepers of share(). */
static void wake(void)
{
	must((bell = name ? sem_open(name, 0) : &attach(READ_WRITE)->bell) != SEM_FAILED);
	ring(0);
}

static void allow(void)
{
	set_mode(0666);
}

/* For another user than the owner. */
static void denied(void)
{
	struct shmid_ds s;

	if (name) {
		must(shm_open(name, O_RDONLY, 0) < 0 && errno == EACCES);
		must(truncate(path, 0) && errno == EACCES);
		must(chmod(path, 0666) && errno == EPERM);
		must(shm_unlink(name) && errno == EACCES);
		return;
	}
	must(id >= 0 || (id = shmget(key, 0, 0)) >= 0);
	must(shmat(id, NULL, SHM_RDONLY) == (void *)-1 && errno == EACCES);
	must(shmctl(id, IPC_STAT, &s) && errno == EACCES);
	must(shmctl(id, IPC_RMID, NULL) && errno == EPERM);
}

static void remove_it(void)
{
	remove_object(0);
}

static void gone(void)
{
	is_gone(0);
}

/* The name or key exists, but the memory was lost with another machine. */
static void lost(void)
{
	struct stat s;

	if (name)
		must(!stat(path, &s) && open(path, O_RDWR) < 0 && errno == ENOENT);
	else
		must((id = shmget(key, 0, 0)) >= 0 && shmat(id, NULL, 0) == (void *)-1 && errno == EIDRM);
}

/* Has the object attached until told, and then waits without it. */
static void hold(void)
{
	m = attach(READ_WRITE);
	ready();
	tell_wait();
	check_fill(where(), m->data, PAGE, 1);
	detach(m);
	say("DETACHED");
	tell_wait();
}

/* Until told, one child after the other attaches the object a few times. */
static void busy(void)
{
	const int times = 4;
	long added = 0;

	do {
		const pid_t child = fork();

		if (!child) {
			for (int i = 0; i < times; i++)
				add_one();
			_exit(PASSED);
		}
		must_pass(child);
		if (!added)
			ready();
		added += times;
		nap(10);
	} while (!told());
	say("ADDED %ld", added);
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		/* With workers. */
		{ "share", share }, { "share-removed", share_removed }, { "join", join }, { "nested", nested },
		{ "linked", linked }, { "acl", acl }, { "locked", locked },
		/* Without. */
		{ "make", make }, { "add", add }, { "wake", wake }, { "allow", allow }, { "denied", denied },
		{ "remove", remove_it }, { "gone", gone }, { "lost", lost }, { "hold", hold }, { "busy", busy },
		{},
	};

	current.name = argc == 3 ? argv[1] : "main";
	must(argc == 3);
	if (argv[2][0] == '/')
		snprintf(path, sizeof(path), "/dev/shm%.64s", name = argv[2]);
	else
		must(sscanf(argv[2], "key=%d", &key) == 1 || sscanf(argv[2], "id=%d", &id) == 1);
	run_kind(2, argv, kinds);
	fail("no such action");
}
