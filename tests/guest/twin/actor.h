/* SPDX-License-Identifier: MIT OR Apache-2.0 */
/* A process or thread of a program. It runs the lines that the conductor orders, and reports their results. */

#define MAX_LINES 2048

/* The program, which all actors inherit. A line of the conductor has the actor -1. */
static struct {
	int actor;
	bool is_started;
	const char *text;
} lines[MAX_LINES];

struct order {
	int from, to;
	pid_t pids[ACTORS];
};

enum progress { IDLE, ORDERED, RUNNING, BAD_LINE };

/* All actors report through one pipe, so a report has at most PIPE_BUF bytes. */
struct report {
	int actor, length;
	enum progress progress;
	pid_t pids[ACTORS];
	char text[PIPE_BUF - 64];
};

static int orders[ACTORS][2], reports[2];
static __thread struct report report;
static __thread sigjmp_buf *on_fault;

static void learn_pids(const pid_t *known)
{
	for (int i = 0; i < ACTORS; i++)
		if (known[i])
			pids[i] = known[i];
}

/* The signal of the fast timer is blocked except in the calls under test. */
static void admit_timer(bool is_admitted)
{
	static __thread bool was_admitted;
	sigset_t set;

	if (is_admitted == was_admitted)
		return;
	was_admitted = is_admitted;
	sigemptyset(&set);
	sigaddset(&set, SIGALRM);
	sigprocmask(is_admitted ? SIG_UNBLOCK : SIG_BLOCK, &set, NULL);
}

static void send_report(enum progress progress)
{
	admit_timer(false);
	report.progress = progress;
	memcpy(report.pids, pids, sizeof(pids));
	if (TEMP_FAILURE_RETRY(write(reports[1], &report, offsetof(struct report, text) + report.length)) < 0)
		_exit(FAILED);
	report.length = 0;
}

static void bad_line(const char *why)
{
	report.length = sprintf(report.text, "%s: %.300s", why, line.text);
	send_report(BAD_LINE);
	_exit(FAILED);
}

static void leave_call(int signal)
{
	if (!on_fault)
		_exit(128 + signal);
	siglongjmp(*on_fault, signal);
}

/* Makes a call. Returns the name of its error or fault, or NULL. */
static const char *attempt(const char *name, const long *arguments, long *result)
{
	sigjmp_buf here;
	int signal = sigsetjmp(here, 0);

	if (!signal) {
		on_fault = &here;
		*result = call(name, arguments);
	}
	on_fault = NULL;
	if (signal)
		return signal == SIGBUS ? "SIGBUS" : "SIGSEGV";
	return *result == -1 ? strerrorname_np(errno) ?: "unknown-error" : NULL;
}

/* Runs the current line. Returns its result, for which `number` has room. */
static const char *interpret(char *number)
{
	bool is_awaited = skip("await "), is_quiet = is_awaited || skip("start ") || skip("quiet ");
	bool is_pid = skip("pid ");
	char name[MAX_NAME], variable[MAX_NAME] = "";
	long arguments[6] = { 0 }, result = 0;
	const char *error;

	read_name(name);
	if (skip(" = ")) {
		strcpy(variable, name);
		read_name(name);
	}
	for (size_t i = 0; i < COUNT(arguments) && skip(" "); i++)
		arguments[i] = read_value();
	if (*line.next)
		bad_line("the end makes no sense");
	if (line.is_unset)
		return "unset";
	admit_timer(!is_quiet);
	error = attempt(name, arguments, &result);
	if (is_awaited) {
		int64_t end = now_ms(CLOCK_MONOTONIC) + patience * 1000;

		while (!error && !result && now_ms(CLOCK_MONOTONIC) < end) {
			nap(5);
			error = attempt(name, arguments, &result);
		}
	}
	if (error)
		return error;
	take_outputs();
	if (variable[0]) {
		assign(variable, result);
		return "ok";
	}
	sprintf(number, "%ld", result);
	return is_pid ? name_of_pid(result) : number;
}

/* Reports the result of a line, and the names of the kernels under which it began and ended. */
/* uname(2) names the home of a program that has moved. */
static void learn_node(struct utsname *node)
{
	int fd = open("/proc/sys/kernel/hostname", O_RDONLY | O_CLOEXEC);
	ssize_t length = TEMP_FAILURE_RETRY(read(fd, node->nodename, sizeof(node->nodename)));

	node->nodename[length > 0 ? length - 1 : 0] = 0;
	close(fd);
}

static void run_line(int number, struct utsname *node)
{
	char digits[24], began[sizeof(node->nodename)];
	const char *result;

	line.text = line.next = lines[number].text;
	line.number = number;
	line.used = line.output_count = line.large_count = line.shown_length = line.shown[0] = line.is_unset = 0;
	strcpy(began, node->nodename);
	result = interpret(digits);
	if (lines[number].is_started)
		learn_node(node);
	for (size_t i = 0; i < line.large_count; i++)
		munmap(line.large[i].iov_base, line.large[i].iov_len);
	if (report.length + line.shown_length + 200 > sizeof(report.text))
		send_report(RUNNING);
	report.length += sprintf(report.text + report.length, "%d %s %s %s%s\n", number, began, node->nodename, result,
				 line.shown);
}

/* Carries out orders until the conductor closes the pipe. */
static void *serve(void *actor)
{
	struct utsname node;
	struct order order;

	admit_timer(false);
	on_fault = NULL;
	report.actor = (long)actor;
	report.length = 0;
	while (TEMP_FAILURE_RETRY(read(orders[report.actor][0], &order, sizeof(order))) == sizeof(order)) {
		learn_pids(order.pids);
		learn_node(&node);
		if (lines[order.from].is_started)
			send_report(RUNNING);
		for (int number = order.from; number < order.to; number++)
			run_line(number, &node);
		send_report(IDLE);
	}
	return NULL;
}

__attribute__((noreturn)) static void be_process(long actor)
{
	bool is_well = true;
	int status;
	pid_t pid;

	serve((void *)actor);
	while ((pid = TEMP_FAILURE_RETRY(wait(&status))) > 0)
		is_well &= status == 0 || actor_named(name_of_pid(pid)) < 0;
	_exit(is_well ? 0 : FAILED);
}

/* fork "ACTOR" */
static long do_fork(const long *a)
{
	int actor = actor_named((char *)a[0]);
	pid_t pid;

	if (actor < 0 || pids[actor])
		bad_line("that is no new actor");
	pid = fork();
	if (pid == 0)
		be_process(actor);
	pids[actor] = MAX(pid, 0);
	return MIN(pid, 0);
}

/* thread: starts the actor of that name, which leaves all signals to the main thread. */
static long do_thread(const long *)
{
	pthread_attr_t attributes;
	pthread_t thread;
	clockid_t clock;
	long actor = actor_named("thread");
	sigset_t blocked;

	sigfillset(&blocked);
	sigdelset(&blocked, SIGSEGV);
	sigdelset(&blocked, SIGBUS);
	pthread_attr_init(&attributes);
	pthread_attr_setstacksize(&attributes, 128 << 10);
	pthread_attr_setsigmask_np(&attributes, &blocked);
	errno = pthread_create(&thread, &attributes, serve, (void *)actor);
	if (errno)
		return -1;
	/* The number of this clock contains the thread ID. */
	pthread_getcpuclockid(thread, &clock);
	pids[actor] = ~(clock >> 3);
	return 0;
}

/* Becomes the first actor, in a session of its own: no signal for a group reaches anything but the program. */
__attribute__((noreturn)) static void be_home(void)
{
	static const int counted[] = { SIGHUP, SIGINT, SIGUSR1, SIGUSR2, SIGPIPE, SIGALRM, SIGXFSZ, SIGWINCH, SIGIO };
	struct sigaction fault = { .sa_handler = leave_call, .sa_flags = SA_NODEFER };

	must(setsid() > 0 && chdir("/") == 0);
	for (size_t i = 0; i < COUNT(counted); i++)
		do_catch((long[]){ counted[i], SA_RESTART });
	sigaction(SIGSEGV, &fault, NULL);
	sigaction(SIGBUS, &fault, NULL);
	signal(SIGTTOU, SIG_IGN);
	admit_timer(true);
	for (int i = 0; i < ACTORS; i++)
		close(orders[i][1]);
	close(reports[0]);
	close_range(0, 2, 0);
	be_process(HOME);
}
