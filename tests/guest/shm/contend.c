// SPDX-License-Identifier: MIT OR Apache-2.0
/* Two programs want the same pages at the same time: see pair.h. */
#include "pair.h"

/* A direct read from NFS arrives in all pages, although the other program keeps looking at the last one. */
static void direct(void)
{
	const long bytes = 64 * PAGE;
	volatile char *buffer = shared + PAGE;
	atomic_int *done = shared;
	int source = -1;

	if (rank == 0) {
		must((source = open("/nfs/user/direct-into-segment", O_RDWR | O_CREAT | O_DIRECT, 0600)) >= 0);
		fill((void *)buffer, bytes, 1);
		same(write(source, (void *)buffer, bytes), bytes);
	}
	for (int round = 1; round <= 4; round++) {
		meet();
		if (rank == 0) {
			memset((void *)buffer, 0, bytes);
			same(pread(source, (void *)buffer, bytes, 0), bytes);
			*done = round;
		}
		await((buffer[bytes - 1], *done == round));
		check_fill("the buffer", (void *)buffer, bytes, 1);
	}
	meet();
}

/* One appends long pieces. The other appends short ones, and follows the file: it finds only bytes that were written. */
static void append(void)
{
	static char piece[1 << 19];
	const long pieces = 3;
	atomic_int *done = shared;
	long lines = 0;
	off_t end;

	memset(piece, 'x', sizeof(piece));
	must(!fcntl(fd, F_SETFL, O_APPEND));
	meet();
	for (; rank == 0 && *done < pieces; ++*done)
		same(write(fd, piece, sizeof(piece)), sizeof(piece));
	for (; rank == 1 && *done < pieces; lines++) {
		same(write(fd, "\n", 1), 1);
		end = lseek(fd, 0, SEEK_CUR);
		same(pread(fd, piece, 2, end - 2), 2);
		must(piece[1] == '\n' && (piece[0] || end == SHARED_BYTES + 1));
	}
	if (rank == 1)
		same(lseek(fd, 0, SEEK_END), SHARED_BYTES + pieces * sizeof(piece) + lines);
	meet();
}

/* Both count in three pages until they are told. */
static void visited(void)
{
	atomic_long *words[] = { shared, shared + PAGE, shared + 2 * PAGE }, *total = shared + 3 * PAGE;
	long mine = 0;

	ready();
	for (; !told(); mine++, nap(10))
		for (int i = 0; i < 3; i++)
			++*words[i];
	*total += mine;
	meet();
	for (int i = 0; i < 3; i++)
		same(*words[i], *total);
	meet();
}

/* Both add to a word that lies in two pages, until it has changed sides 40 times. Then they wait, so that their faults can be counted. */
static void straddle(void)
{
	const uint64_t side = 1ULL << 48;
	uint64_t *word = shared + PAGE - 4, seen = 0, left = 0, added = 1;

	while (seen < 40 * side) {
		const uint64_t expected = left;

		seen = added;
		__asm__ volatile("xaddq %0, %1" : "+r"(seen), "+m"(*word));
		left = seen + added;
		added = seen == expected ? 1 : side;
	}
	ready();
	tell_wait();
}

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "direct", direct },
		{ "append", append },
		{ "visited", visited },
		{ "straddle", straddle },
		{},
	};

	run_pair(argc, argv, kinds);
}
