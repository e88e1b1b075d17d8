// SPDX-License-Identifier: MIT OR Apache-2.0
/* Two threads rearrange their memory at random, and fork. */
#include "stamps.h"
#include <pthread.h>

#define STORM_PAGES 3072
static volatile bool is_over;

/* Makes random calls on 12 MiB, and compares each page with a model. So do its children. */
static void churn(char *p, uint64_t *model, unsigned int seed, int steps)
{
	pid_t child = 0;

	while (steps < 0 ? !is_over : steps-- > 0) {
		size_t n = 1 + rand_r(&seed) % (rand_r(&seed) % 16 ? 8 : 600);
		size_t at = rand_r(&seed) % (STORM_PAGES - n), to = rand_r(&seed) % STORM_PAGES;
		int what = rand_r(&seed) % 24;

		if (what == 0 || what == 1) {
			must(what ? !madvise(p + at * PAGE, n * PAGE, MADV_DONTNEED) : !!map(p + at * PAGE, n * PAGE, 3));
			memset(model + at, 0, n * sizeof(*model));
		} else if (what == 2) {
			/* Only this thread maps anything at fixed addresses here, and the others map nothing. */
			if (to == at)
				continue;
			must(mremap(p + at * PAGE, PAGE, PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, p + to * PAGE) != MAP_FAILED);
			map(p + at * PAGE, PAGE, 3);
			model[to] = model[at];
			model[at] = 0;
		} else if (what == 3) {
			must(!mprotect(p + at * PAGE, n * PAGE, PROT_NONE) && !mprotect(p + at * PAGE, n * PAGE, 3));
		} else if (what == 4) {
			must(madvise(p + at * PAGE, n * PAGE, MADV_PAGEOUT) == 0);
		} else if (what == 5 && (steps < 0 || steps > 8)) {
			if (child)
				reap(child);
			must((child = fork()) >= 0);
			if (child == 0) {
				churn(p, model, seed * 7 + 1, steps < 0 ? 16 : 8);
				_exit(0);
			}
		} else if (what == 6) {
			at &= ~511ul;
			map(p + at * PAGE, HUGE, 3);
			for (size_t k = at; k < at + 512; k++)
				stamp(p + k * PAGE, PAGE, model[k] = 1ul + rand_r(&seed));
		} else {
			for (size_t k = at; k < at + n; k++) {
				check(p + k * PAGE, PAGE, model[k]);
				if (what < 12)
					stamp(p + k * PAGE, PAGE, model[k] = 1ul + rand_r(&seed));
			}
		}
		nap(10);
	}
	for (size_t k = 0; k < STORM_PAGES; k += is_over ? 1 : 97)
		check(p + k * PAGE, PAGE, model[k]);
	if (child)
		reap(child);
}

static void *churner(void *p)
{
	uint64_t model[STORM_PAGES];

	for (size_t k = 0; k < STORM_PAGES; k++)
		model[k] = k + 1;
	churn(p, model, gettid(), -1);
	return NULL;
}

int main(void)
{
	char *parts[2] = { stamped(STORM_PAGES * PAGE), stamped(STORM_PAGES * PAGE) };
	pthread_t threads[2];

	for (int k = 0; k < 2; k++)
		must(pthread_create(&threads[k], NULL, churner, parts[k]) == 0);
	ready();
	work_until_told();
	is_over = true;
	for (int k = 0; k < 2; k++)
		must(pthread_join(threads[k], NULL) == 0);
	passed();
}
