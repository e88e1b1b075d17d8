// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Measures memory that two machines share. FILE has 64 MiB. The program without an ADDRESS waits for the other one.
//
// turns transfer FILE [ADDRESS]   both store to one page in turns; prints the nanoseconds of a store, and of 64 bytes
//                                 over TCP answered by 4096
// turns upgrade FILE [ADDRESS]    the same, but the other one only reads, and answers with 64 bytes
// turns upgrade-tls FILE [ADDRESS]  the same, but the 64 bytes are encrypted like the messages about the page
// turns fight FILE [ADDRESS]      both add to one word for 10 s; prints the sum, both shares, and the longest and the median wait
// turns read FILE [ADDRESS]       one writes all pages, the other reads them; prints KiB per second
// turns alone FILE                writes all pages, and then reads and writes them at random; prints nanoseconds

#include "guest.h"
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include "tls.h"

#define BYTES (64 << 20)
#define WORDS_OF_PAGE 512
#define TURNS 300
#define PORT 7997

static volatile long *memory;
static int peer;
static bool measures;
static char buffer[4096];

static int64_t now_ns(void)
{
	struct timespec t;

	must(clock_gettime(CLOCK_MONOTONIC, &t) == 0);
	return t.tv_sec * 1000000000ll + t.tv_nsec;
}

static int compare(const void *a, const void *b)
{
	return (*(const int64_t *)a > *(const int64_t *)b) - (*(const int64_t *)a < *(const int64_t *)b);
}

/* Sorts the times. */
static long long median(int64_t *times, size_t count)
{
	qsort(times, count, sizeof(*times), compare);
	return times[count / 2];
}

static void put(const void *data, size_t bytes)
{
	same(send(peer, data, bytes, 0), bytes);
}

static void get(void *data, size_t bytes)
{
	same(recv(peer, data, bytes, MSG_WAITALL), bytes);
}

static void meet(void)
{
	put(buffer, 1);
	get(buffer, 1);
}

static void in_turns(bool other_writes)
{
	const size_t answer = other_writes ? 4096 : 64;
	static int64_t stores[TURNS], exchanges[TURNS];

	for (int i = 0; i < TURNS; i++) {
		if (measures) {
			int64_t begun;

			meet();
			begun = now_ns();
			put(buffer, 64);
			get(buffer, answer);
			exchanges[i] = now_ns() - begun;
			begun = now_ns();
			*memory = i;
			stores[i] = now_ns() - begun;
			continue;
		}
		get(buffer, 1);
		if (other_writes)
			*memory = i;
		else
			(void)*memory;
		put(buffer, 1);
		get(buffer, 64);
		put(buffer, answer);
	}
	say("RESULT %lld %lld", median(stores, TURNS), median(exchanges, TURNS));
}

static void transfer(void)
{
	in_turns(true);
}

static void upgrade(void)
{
	in_turns(false);
}

static void upgrade_tls(void)
{
	give_tls(peer);
	in_turns(false);
}

/* A wait is the time in which the other one has counted. */
static void fight(void)
{
	static int64_t waits[1 << 20];
	int64_t before = now_ns(), end = before + 10000000000ll, now;
	long mine = 0, theirs, expected = 0;
	size_t count = 0;

	for (; before < end; before = now) {
		bool was_taken = false;

		for (int i = 0; i < 100; i++, mine++) {
			long found = atomic_fetch_add((atomic_long *)memory, 1);

			was_taken |= found != expected;
			expected = found + 1;
		}
		now = now_ns();
		if (was_taken && count < sizeof(waits) / sizeof(*waits))
			waits[count++] = now - before;
	}
	put(&mine, sizeof(mine));
	get(&theirs, sizeof(theirs));
	same(*memory, mine + theirs);
	must(count > 0);
	now = median(waits, count);
	say("RESULT %ld %ld %lld %lld", mine, theirs, (long long)waits[count - 1], (long long)now);
}

static void write_all(void)
{
	for (size_t i = 0; i < BYTES / sizeof(long); i += WORDS_OF_PAGE)
		memory[i] = i;
}

static void read_all(void)
{
	int64_t begun;

	if (!measures)
		write_all();
	meet();
	begun = now_ns();
	for (size_t i = 0; measures && i < BYTES / sizeof(long); i += WORDS_OF_PAGE)
		same(memory[i], i);
	say("RESULT %lld", (long long)(BYTES / 1024 * 1e9 / (now_ns() - begun)));
}

static void alone(void)
{
	int64_t begun = now_ns(), first;

	write_all();
	first = now_ns() - begun;
	begun = now_ns();
	for (uint64_t i = 0, x = 1; i < 2000000; i++, x = x * 6364136223846793005ull + 1)
		memory[(x >> 33) % (BYTES / sizeof(long))] += i;
	say("RESULT %lld %lld", (long long)first, (long long)(now_ns() - begun));
}

static void connect_to(const char *host)
{
	struct sockaddr_in address = { .sin_family = AF_INET, .sin_port = htons(PORT) };

	peer = socket(AF_INET, SOCK_STREAM, 0);
	if (host) {
		must(inet_aton(host, &address.sin_addr) && !connect(peer, (void *)&address, sizeof(address)));
	} else {
		must(!setsockopt(peer, SOL_SOCKET, SO_REUSEADDR, &(int){ 1 }, sizeof(int)));
		must(!bind(peer, (void *)&address, sizeof(address)) && !listen(peer, 1));
		ready();
		must((peer = accept(peer, NULL, NULL)) >= 0);
	}
	must(!setsockopt(peer, IPPROTO_TCP, TCP_NODELAY, &(int){ 1 }, sizeof(int)));
	meet();
}

int main(int argc, char **argv)
{
	static const struct kind together[] = {
		{ "transfer", transfer }, { "upgrade", upgrade }, { "upgrade-tls", upgrade_tls },
		{ "fight", fight }, { "read", read_all }, {},
	};
	int fd;

	must(argc >= 3 && (fd = open(argv[2], O_RDWR | O_CREAT, 0600)) >= 0 && !ftruncate(fd, BYTES));
	must((memory = mmap(NULL, BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0)) != MAP_FAILED);
	measures = argc > 3;
	if (strcmp(argv[1], "alone") == 0) {
		must(!unlink(argv[2]));
		alone();
		passed();
	}
	connect_to(measures ? argv[3] : NULL);
	must(measures || !unlink(argv[2]));
	run_kind(2, argv, together);
	fail("no such kind");
}
