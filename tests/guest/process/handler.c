// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Nearly all its time passes in the handler of a signal that interrupted code which uses ymm0 to ymm15. When the handler
// returns, the kernel restores them from the frame that it wrote to the stack when the signal arrived. Every other
// signal is handled on a signal stack.

#include "guest.h"
#include <signal.h>
#include <sys/syscall.h>

// Used from assembly.
__asm__(".hidden in_ymm, out_ymm, process, thread");
uint64_t in_ymm[16][4], out_ymm[16][4];
long process, thread;

#define EACH_YMM(X) \
	X(0) X(1) X(2) X(3) X(4) X(5) X(6) X(7) X(8) X(9) X(10) X(11) X(12) X(13) X(14) X(15)
#define LOAD_YMM(n) "vmovdqu in_ymm+32*" #n "(%rip), %ymm" #n "\n"
#define STORE_YMM(n) "vmovdqu %ymm" #n ", out_ymm+32*" #n "(%rip)\n"

void interrupted(void);

__asm__(".text\n"
	"interrupted:\n"
	"	movq process(%rip), %rdi\n"
	"	movq thread(%rip), %rsi\n"
	"	movl $10, %edx\n" // SIGUSR1
	"	movl $234, %eax\n" // tgkill
	EACH_YMM(LOAD_YMM)
	"	syscall\n"
	EACH_YMM(STORE_YMM)
	"	vzeroupper\n"
	"	ret\n");

static void handler(int number)
{
	(void)number;
	for (int i = 0; i < 8; i++)
		work();
	__asm__ volatile("vzeroall" ::: "memory");
}

int main(void)
{
	static char stack[65536];
	stack_t signals = { .ss_sp = stack, .ss_size = sizeof(stack) };
	struct sigaction action = { .sa_handler = handler };
	uint64_t round = 0;

	must(__builtin_cpu_supports("avx"));
	must(sigaltstack(&signals, NULL) == 0);
	process = getpid();
	thread = syscall(SYS_gettid);
	ready();
	do {
		action.sa_flags = round & 1 ? SA_ONSTACK : 0;
		must(sigaction(SIGUSR1, &action, NULL) == 0);
		for (unsigned int i = 0; i < 16; i++)
			for (unsigned int k = 0; k < 4; k++)
				in_ymm[i][k] = (round + 1) * 0x9e3779b97f4a7c15u ^ (4 * i + k);
		interrupted();
		for (unsigned int i = 0; i < 16; i++)
			for (unsigned int k = 0; k < 4; k++)
				if (out_ymm[i][k] != in_ymm[i][k])
					fail("round %llu: quarter %u of ymm%u is %#llx, not %#llx",
					     (unsigned long long)round, k, i, (unsigned long long)out_ymm[i][k],
					     (unsigned long long)in_ymm[i][k]);
	} while (round++, round < 4 || !told());
	passed();
}
