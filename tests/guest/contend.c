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

int main(int argc, char **argv)
{
	static const struct kind kinds[] = {
		{ "direct", direct },
		{},
	};

	run_pair(argc, argv, kinds);
}
