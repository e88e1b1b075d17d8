/* SPDX-License-Identifier: MIT OR Apache-2.0 */
/* What a line can do besides a system call. Each function returns a number, or -1 with errno. */

#include <linux/filter.h>
#include <linux/seccomp.h>

#define MAX_READ (1 << 20)

static int signal_counts[NSIG];

/* What `status` has seen first of each descriptor. */
static struct identity {
	dev_t dev, rdev;
	ino_t ino;
} identities[128];

static long do_fork(const long *a);
static long do_thread(const long *a);

static void count_signal(int signal)
{
	__atomic_add_fetch(&signal_counts[signal], 1, __ATOMIC_RELAXED);
}

/* catch SIGNAL FLAGS */
static long do_catch(const long *a)
{
	return sigaction(a[0], &(struct sigaction){ .sa_handler = count_signal, .sa_flags = a[1] }, NULL);
}

/* caught SIGNAL: how often its handler has run since the last such line. */
static long do_caught(const long *a)
{
	return __atomic_exchange_n(&signal_counts[(size_t)a[0] % NSIG], 0, __ATOMIC_RELAXED);
}

/* value NUMBER */
static long do_value(const long *a)
{
	return a[0];
}

/* spawn STATUS: a child that exits at once. */
static long do_spawn(const long *a)
{
	pid_t pid = fork();

	if (pid == 0)
		_exit(a[0]);
	return pid;
}

/* What `execute` runs: it closes the descriptor that says so, and rests. */
__attribute__((constructor)) static void rest_if_executed(void)
{
	const char *fd = getenv("TWIN_EXECUTED");

	if (fd)
		_exit(close(atoi(fd)) ?: (int)sleep(900));
}

/* execute: a child that has executed this program anew, and waits to be killed. */
static long do_execute(const long *)
{
	char setting[32];
	int ends[2];
	pid_t pid;

	if (pipe(ends) != 0)
		return -1;
	sprintf(setting, "TWIN_EXECUTED=%d", ends[1]);
	pid = fork();
	if (pid == 0) {
		close(ends[0]);
		_exit(execle("/proc/self/exe", "twin", NULL, (char *[]){ setting, NULL }));
	}
	close(ends[1]);
	TEMP_FAILURE_RETRY(read(ends[0], setting, 1));
	close(ends[0]);
	return pid;
}

/* peek ADDRESS LENGTH */
static long do_peek(const long *a)
{
	show_bytes((void *)a[0], a[1]);
	return 0;
}

/* poke ADDRESS BYTES LENGTH: in ascending order, so that a fault always leaves the same behind. */
static long do_poke(const long *a)
{
	for (long i = 0; i < a[2]; i++)
		((volatile char *)a[0])[i] = ((char *)a[1])[i];
	return 0;
}

static long read_all(int fd, bool waits_for_stop)
{
	unsigned char *bytes = allocate(MAX_READ);
	long length = 0, n;

	do {
		if (waits_for_stop)
			poll(&(struct pollfd){ fd, POLLIN, 0 }, 1, patience * 1000);
		n = read(fd, bytes + length, MIN(MAX_READ - length, 100000));
		length += MAX(n, 0);
	} while (n > 0 && !(waits_for_stop && bytes[length - 1] == '.'));
	show(" end=%s", n < 0 ? strerrorname_np(errno) : n ? "stop" : "EOF");
	show_bytes(bytes, length);
	return length;
}

/* drain FD: reads until the end or an error. */
static long do_drain(const long *a)
{
	return read_all(a[0], false);
}

/* collect FD: reads up to a full stop, and waits for it. */
static long do_collect(const long *a)
{
	return read_all(a[0], true);
}

/* contents PATH */
static long do_contents(const long *a)
{
	int fd = open((char *)a[0], O_RDONLY);
	long length = fd < 0 ? -1 : read_all(fd, false);

	if (fd >= 0)
		close(fd);
	return length;
}

/* list PATH: the names in a directory, sorted. */
static long do_list(const long *a)
{
	struct dirent **entries;
	int count = scandir((char *)a[0], &entries, NULL, alphasort);

	if (count < 0)
		return -1;
	show(" names=");
	for (int i = 0; i < count; i++) {
		show("%s,", entries[i]->d_name);
		free(entries[i]);
	}
	free(entries);
	return count;
}

/* status FD: fstat. Numbers that differ from run to run are compared with those of the first such line. */
static long do_status(const long *a)
{
	struct identity *first = &identities[(size_t)a[0] % COUNT(identities)];
	struct stat s;

	if (fstat(a[0], &s) != 0)
		return -1;
	if (!first->dev)
		*first = (struct identity){ s.st_dev, s.st_rdev, s.st_ino };
	show(" mode=%o nlink=%lu owner=%u:%u size=%ld blksize=%ld", s.st_mode, s.st_nlink, s.st_uid, s.st_gid, s.st_size,
	     s.st_blksize);
	show(" dev=%s rdev=%s ino=%s", s.st_dev == first->dev ? "same" : "other",
	     s.st_rdev == first->rdev ? "same" : "other", s.st_ino == first->ino ? "same" : "other");
	/* Programs set times in 1970. A new socket has those of an earlier one in the same memory. */
	if (s.st_mtime < 1000000 && S_ISSOCK(s.st_mode))
		show(" mtime=unset");
	else if (s.st_mtime < 1000000)
		show(" mtime=%ld.%ld", s.st_mtime, s.st_mtim.tv_nsec);
	else
		show(" mtime=recent");
	return 0;
}

/* Shows a path without the directory of the run, and without its numbers. */
static void show_path(const char *path)
{
	bool is_inside = strncmp(path, directory, strlen(directory)) == 0;

	show(" path=%s", is_inside ? "@" : "");
	for (path += is_inside ? strlen(directory) : 0; *path; path++) {
		/* What NFS calls a deleted file. */
		if (strncmp(path, ".nfs", 4) == 0)
			return show(".nfs");
		if (is_inside || !isdigit(*path))
			show("%c", *path == ' ' ? '_' : *path);
	}
}

/* target PATH: readlink. */
static long do_target(const long *a)
{
	char *path = allocate(512);

	if (readlink((char *)a[0], path, 511) < 0)
		return -1;
	show_path(path);
	return 0;
}

static char *text_of(const char *path, size_t most)
{
	char *text = allocate(most + 1);
	int fd = open(path, O_RDONLY);

	if (fd < 0)
		return NULL;
	for (long length = 0, n; (n = read(fd, text + length, most - length)) > 0;)
		length += n;
	close(fd);
	return text;
}

/* fields PATH "KEY KEY...": these lines of a file like /proc/self/status. */
static long do_fields(const long *a)
{
	char *text = text_of((char *)a[0], 4096), *keys = (char *)a[1];

	if (!text)
		return -1;
	for (char *key; (key = strsep(&keys, " "));) {
		size_t n = strlen(key);
		char *at = text;

		while ((at = strstr(at, key)) && (at[n] != ':' || (at > text && at[-1] != '\n')))
			at++;
		if (!at)
			continue;
		at += n + 1 + strspn(at + n + 1, " \t");
		n = strcspn(at, "\n");
		for (size_t i = 0; i < n; i++)
			if (isspace(at[i]))
				at[i] = ',';
		show(" %s=%.*s", key, (int)n, at);
	}
	return 0;
}

/* mapping ADDRESS: what /proc/self/smaps says about that page. */
static long do_mapping(const long *a)
{
	char *text = text_of("/proc/self/smaps", MAX_READ), rights[5];
	unsigned long address = a[0], start, end, offset, inode;

	while (text && *text) {
		char *head = strsep(&text, "\n"), *flags;
		int path;

		text = text ? strstr(text, "VmFlags: ") : NULL;
		flags = strsep(&text, "\n");
		if (!flags || sscanf(head, "%lx-%lx %4s %lx %*s %lu %n", &start, &end, rights, &offset, &inode, &path) != 5)
			break;
		if (address < start || address >= end)
			continue;
		show(" rights=%s offset=%lu", rights, head[path] == '/' ? offset + address - start : 0);
		show_path(head + path);
		for (flags += strlen("VmFlags: "); strlen(flags) >= 3; flags += 3)
			show(" %.2s=on", flags);
		return 0;
	}
	errno = ENOENT;
	return -1;
}

/* share FD BYTES: maps a file shared, for reading. Only a forwarded file that refuses this is mapped privately instead. */
static long do_share(const long *a)
{
	void *at = mmap(NULL, a[1], PROT_READ, MAP_SHARED, a[0], 0);
	char path[64];

	if (at != MAP_FAILED || errno != ENODEV)
		return (long)at;
	sprintf(path, "/proc/self/fdinfo/%ld", a[0]);
	if (!strstr(text_of(path, 4096) ?: "", "ssi-node:")) {
		errno = ENODEV;
		return -1;
	}
	show(" forwarded=private");
	return (long)mmap(NULL, a[1], PROT_READ, MAP_PRIVATE, a[0], 0);
}

/* forbid ERRNO: adds a seccomp filter to all threads, with which sched_get_priority_max fails. */
static long do_forbid(const long *a)
{
	struct sock_filter code[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_sched_get_priority_max, 0, 1),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | a[0]),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
	};

	return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_TSYNC, &(struct sock_fprog){ COUNT(code), code });
}

/* names: uname. */
static long do_names(const long *)
{
	struct utsname u;

	uname(&u);
	show(" nodename=%s machine=%s", u.nodename, u.machine);
	return 0;
}

static const struct builtin {
	const char *name;
	long (*run)(const long *arguments);
} builtins[] = {
	{ "catch", do_catch },
	{ "caught", do_caught },
	{ "collect", do_collect },
	{ "contents", do_contents },
	{ "drain", do_drain },
	{ "execute", do_execute },
	{ "fields", do_fields },
	/* Does nothing. Like every line, it waits for the calls that its actor has started. */
	{ "finish", do_value },
	{ "forbid", do_forbid },
	{ "fork", do_fork },
	{ "list", do_list },
	{ "mapping", do_mapping },
	{ "names", do_names },
	{ "peek", do_peek },
	{ "poke", do_poke },
	{ "share", do_share },
	{ "spawn", do_spawn },
	{ "status", do_status },
	{ "target", do_target },
	{ "thread", do_thread },
	{ "value", do_value },
};

static long call(const char *name, const long *a)
{
	char number[MAX_NAME + 4] = "SYS_";

	for (size_t i = 0; i < COUNT(builtins); i++)
		if (builtins[i].name[0] == name[0] && strcmp(builtins[i].name, name) == 0)
			return builtins[i].run(a);
	if (strcmp(name, "close") == 0)
		identities[(size_t)a[0] % COUNT(identities)].dev = 0;
	return syscall(constant(strcat(number, name)), a[0], a[1], a[2], a[3], a[4], a[5]);
}
