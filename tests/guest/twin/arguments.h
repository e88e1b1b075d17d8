/* SPDX-License-Identifier: MIT OR Apache-2.0 */
/* Turns the words of a line into the arguments of a call, and what the call has written into text. */

#define COUNT(array) (sizeof(array) / sizeof(*(array)))
#define MAX_NAME 48
#define MAX_STRUCT 256

/* The processes and threads that a program can have. All but the first one move. */
enum { HOME, ROOT, ACTORS = 5 };
static const char *const actors[ACTORS] = { "home", "root", "child", "young", "thread" };
static pid_t pids[ACTORS];

/* The directory of this run, and the seconds after which a wait has failed. */
static char directory[128];
static int patience;

/* All system calls, and the constants that the tables use, sorted by name. */
static const struct constant {
	const char *name;
	long value;
} constants[] = {
#define NAME(name) { #name, (long)(name) },
#include "twin-names.h"
};

static struct variable {
	char name[MAX_NAME];
	long value;
} variables[256];

/* A place to which a call may write. It is shown, or stored in a variable. */
struct output {
	char type, variable[MAX_NAME];
	void *at;
	size_t size;
};

/* The line that this thread is running. */
static __thread struct {
	const char *text, *next;
	int number;
	/* It uses a variable that has no value, so the call is not made. */
	bool is_unset;
	size_t last_length, used, output_count, large_count, shown_length;
	struct output outputs[24];
	struct iovec large[8];
	char shown[1024];
} line;

static __thread char arena[16384] __attribute__((aligned(512)));

__attribute__((noreturn)) static void bad_line(const char *why);

/* Adds to the result of the line. */
__attribute__((format(printf, 1, 2))) static void show(const char *format, ...)
{
	size_t room = sizeof(line.shown) - line.shown_length;
	va_list args;
	size_t n;

	va_start(args, format);
	n = vsnprintf(line.shown + line.shown_length, room, format, args);
	va_end(args);
	if (n >= room)
		bad_line("the result is too long");
	line.shown_length += n;
}

/* Shows the first bytes, and a hash of all. */
static void show_bytes(const unsigned char *at, size_t size)
{
	uint64_t hash = 0, word;
	size_t i;

	for (i = 0; i + 8 <= size; i += 8) {
		memcpy(&word, at + i, 8);
		hash = (hash ^ hash >> 29 ^ word) * 0x9e3779b97f4a7c15;
	}
	for (; i < size; i++)
		hash = (hash ^ hash >> 29 ^ at[i]) * 0x9e3779b97f4a7c15;
	char begin[9] = "";

	for (i = 0; i < MIN(size, 8); i++)
		begin[i] = isalnum(at[i]) ? at[i] : '.';
	show(" %s#%lx", begin, hash >> 32);
}

/* PIDs differ from run to run, so they are shown by name. */
static const char *name_of_pid(long pid)
{
	for (int i = 0; i < ACTORS; i++)
		if (pid > 0 && pids[i] == pid)
			return actors[i];
	return pid > 0 ? "stranger" : pid ? "negative" : "0";
}

static int actor_named(const char *name)
{
	for (int i = 0; i < ACTORS; i++)
		if (strcmp(actors[i], name) == 0)
			return i;
	return -1;
}

static int by_name(const void *name, const void *constant)
{
	return strcmp(name, ((const struct constant *)constant)->name);
}

static long constant(const char *name)
{
	const struct constant *c = bsearch(name, constants, COUNT(constants), sizeof(*c), by_name);

	if (!c)
		bad_line("no such call, or a constant that no table uses");
	return c->value;
}

/* The variable of that name, or a free one. */
static struct variable *slot_of(const char *name)
{
	for (struct variable *v = variables; v < variables + COUNT(variables); v++)
		if (!v->name[0] || strcmp(v->name, name) == 0)
			return v;
	bad_line("too many variables");
}

static void assign(const char *name, long value)
{
	struct variable *v = slot_of(name);

	strcpy(v->name, name);
	v->value = value;
}

/* Goes past `text` if that comes next. */
static bool skip(const char *text)
{
	size_t n = strlen(text);

	if (*line.next != *text || strncmp(line.next, text, n) != 0)
		return false;
	line.next += n;
	return true;
}

static void read_name(char *name)
{
	size_t n = 0;

	while (n < MAX_NAME - 1 && (isalnum(*line.next) || *line.next == '_'))
		name[n++] = *line.next++;
	name[n] = 0;
	if (!n)
		bad_line("a name is missing");
}

static long read_named_value(void)
{
	char name[MAX_NAME];
	struct variable *v;
	int actor;

	read_name(name);
	if (isupper(name[0]))
		return constant(name);
	if (strcmp(name, "len") == 0)
		return line.last_length;
	if (strcmp(name, "patience") == 0)
		return patience;
	actor = actor_named(name);
	if (actor >= 0) {
		line.is_unset |= !pids[actor];
		return pids[actor];
	}
	v = slot_of(name);
	line.is_unset |= !v->name[0];
	return v->value;
}

/* Zeros that last for this line, aligned for direct I/O. Large ones are unmapped then, so that moves stay cheap. */
static void *allocate(size_t size)
{
	void *at = arena + line.used;

	if (size <= sizeof(arena) - line.used) {
		line.used += roundup(size, 512);
		return memset(at, 0, size);
	}
	at = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	if (at == MAP_FAILED || line.large_count == COUNT(line.large))
		bad_line("no room for a buffer");
	line.large[line.large_count++] = (struct iovec){ at, size };
	return at;
}

static struct output *add_output(char type, void *at, size_t size)
{
	if (line.output_count == COUNT(line.outputs))
		bad_line("too many outputs");
	line.outputs[line.output_count] = (struct output){ .type = type, .at = at, .size = size };
	return &line.outputs[line.output_count++];
}

/* Letters that differ from line to line, and do not repeat. */
static void *letters(size_t size)
{
	uint64_t *words = allocate(roundup(size, 8)), x = line.number;

	for (size_t i = 0; i * 8 < size; i++) {
		x = x * 6364136223846793005 + 1442695040888963407;
		words[i] = ((x ^ x >> 36) & 0x0f0f0f0f0f0f0f0f) + 0x6161616161616161;
	}
	return words;
}

static char *read_string(void)
{
	char *text = allocate(512), *to = text;

	while (!skip("\"")) {
		if (!*line.next || to + sizeof(directory) >= text + 512)
			bad_line("a string has no end");
		if (skip("@"))
			to = stpcpy(to, directory);
		else if (skip("$"))
			to += sprintf(to, "%ld", read_named_value());
		else if (skip("\\"))
			*to++ = strtol(line.next, (char **)&line.next, 8);
		else
			*to++ = *line.next++;
	}
	line.last_length = to - text;
	return text;
}

static long read_value(void);

static char *read_struct(void)
{
	char *fields = allocate(MAX_STRUCT);
	size_t offset = 0;

	for (; !skip("}"); skip(" ")) {
		bool is_pid = skip("pid:");
		size_t size = is_pid || skip("int:") ? 4 : skip("short:") ? 2 : skip("char:") ? 1 : 8;
		long value = 0;

		offset = roundup(offset, size);
		if (offset + size > MAX_STRUCT)
			bad_line("a struct is too large");
		if (skip(">"))
			read_name(add_output('>', fields + offset, size)->variable);
		else if (skip("?"))
			add_output(is_pid ? 'p' : 'n', fields + offset, size);
		if (*line.next != ' ' && *line.next != '}')
			value = read_value();
		memcpy(fields + offset, &value, size);
		offset += size;
	}
	line.last_length = offset;
	return fields;
}

static long read_term(void)
{
	if (skip("-"))
		return -read_term();
	if (isdigit(*line.next))
		return strtoul(line.next, (char **)&line.next, 0);
	if (skip("\""))
		return (long)read_string();
	if (skip("{"))
		return (long)read_struct();
	if (skip("bit:"))
		return 1ul << ((read_term() - 1) & 63);
	if (skip("data:"))
		return (long)letters(line.last_length = read_term());
	if (skip("out:")) {
		size_t size = line.last_length = read_term();

		return (long)add_output('b', allocate(size), size)->at;
	}
	return read_named_value();
}

static long read_value(void)
{
	long value = read_term();

	return skip("|") ? value | read_value() : skip("+") ? value + read_value() : value;
}

static void take_outputs(void)
{
	for (struct output *o = line.outputs; o < line.outputs + line.output_count; o++) {
		long value = 0;

		if (o->type == 'b') {
			show_bytes(o->at, o->size);
			continue;
		}
		memcpy(&value, o->at, o->size);
		if (o->size == 4)
			value = (int)value;
		if (o->type == '>')
			assign(o->variable, value);
		else if (o->type == 'p')
			show(" %s", name_of_pid(value));
		else
			show(" %ld", value);
	}
}
