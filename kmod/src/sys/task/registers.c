// SPDX-License-Identifier: GPL-2.0-only
/* The registers of a thread, and the areas in its memory that the kernel uses. */
#include <linux/elf.h>
#include <linux/iocontext.h>
#include <linux/prctl.h>
#include <linux/ptrace.h>
#include <linux/regset.h>
#include <linux/rseq.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <asm/fpu/types.h>
#include <asm/fpu/xstate.h>
#include <asm/sigframe.h>
#include <asm/vdso.h>
#include "task.h"

static_assert(sizeof(struct user_regs_struct) == sizeof(u64) * 27);

static const struct user_regset *regset_of(struct task_struct *t, unsigned int type)
{
	const struct user_regset_view *v = task_user_regset_view(t);
	unsigned int i;

	for (i = 0; i < v->n; i++)
		if (v->regsets[i].core_note_type == type)
			return &v->regsets[i];
	return NULL;
}

/* The caller's extended state, in the layout of signal frames. Returns its size; *buf must be freed with ssi_kvfree(). */
int ssi_xstate_get(void **buf)
{
	const struct user_regset *rs = regset_of(current, NT_X86_XSTATE);

	*buf = NULL;
	return rs ? regset_get_alloc(current, rs, rs->n * rs->size, buf) : -ENODEV;
}

/* Where the extended state of a signal frame has the registers of a feature. */
void ssi_xstate_place(u32 feature, u32 *offset, u32 *size)
{
	u32 ecx, edx;

	cpuid_count(CPUID_LEAF_XSTATE, feature, size, offset, &ecx, &edx);
}

/* Whether the caller's process has asked for permission to use AMX (ARCH_REQ_XCOMP_PERM). */
bool ssi_may_use_amx(void)
{
	return READ_ONCE(ssi_task_fpu(current->group_leader)->perm.__state_perm) & XFEATURE_MASK_XTILE_DATA;
}

void ssi_kvfree(void *p)
{
	kvfree(p);
}

int ssi_thread_get(struct ssi_thread *t)
{
	const struct user_regset *rs = regset_of(current, NT_PRSTATUS);
	void *buf = NULL;
	int n;

	memset(t, 0, sizeof(*t));
	if (!rs)
		return -ENODEV;
	n = regset_get_alloc(current, rs, sizeof(t->regs), &buf);
	if (n < 0)
		return n;
	memcpy(t->regs, buf, min_t(int, n, sizeof(t->regs)));
	kvfree(buf);
	t->blocked = current->blocked.sig[0];
	t->saved = current->saved_sigmask.sig[0];
	t->saved_set = test_restore_sigmask();
	t->robust = (unsigned long)*ssi_robust_list();
	t->ctid = (unsigned long)current->clear_child_tid;
	t->sas_sp = current->sas_ss_sp;
	t->sas_size = current->sas_ss_size;
	t->sas_flags = current->sas_ss_flags;
	ssi_rseq_get(t);
	t->io_priority = current->io_context ? current->io_context->ioprio : 0;
	t->parent_death = current->pdeath_signal;
	t->tsc = test_thread_flag(TIF_NOTSC) ? PR_TSC_SIGSEGV : PR_TSC_ENABLE;
	t->used_ns[0] = current->utime;
	t->used_ns[1] = current->stime;
	t->used_ns[2] = current->se.sum_exec_runtime;
	t->slack_ns = current->timer_slack_ns;
	t->nice = task_nice(current);
	t->policy = current->policy | (current->sched_reset_on_fork ? SCHED_RESET_ON_FORK : 0);
	strscpy_pad(t->comm, current->comm, sizeof(t->comm));
	return 0;
}

/* Sets the registers with which the caller leaves the kernel. Flags and segments are limited to what ptrace allows. */
void ssi_regs_set(const u64 *r)
{
	struct pt_regs *regs = current_pt_regs();
	const unsigned long allowed = X86_EFLAGS_CF | X86_EFLAGS_PF | X86_EFLAGS_AF | X86_EFLAGS_ZF |
		X86_EFLAGS_SF | X86_EFLAGS_TF | X86_EFLAGS_DF | X86_EFLAGS_OF | X86_EFLAGS_RF |
		X86_EFLAGS_AC;

	regs->r15 = r[0];
	regs->r14 = r[1];
	regs->r13 = r[2];
	regs->r12 = r[3];
	regs->bp = r[4];
	regs->bx = r[5];
	regs->r11 = r[6];
	regs->r10 = r[7];
	regs->r9 = r[8];
	regs->r8 = r[9];
	regs->ax = r[10];
	regs->cx = r[11];
	regs->dx = r[12];
	regs->si = r[13];
	regs->di = r[14];
	regs->orig_ax = r[15];
	regs->ip = r[16];
	regs->flags = (regs->flags & ~allowed) | (r[18] & allowed);
	regs->sp = r[19];
	regs->cs = __USER_CS;
	regs->ss = __USER_DS;
}

/* The registers of a puppet when it stops: ip, sp, ax, di, si. */
void ssi_puppet_regs(u64 *ip, u64 *sp, u64 *ax, u64 *di, u64 *si)
{
	struct pt_regs *regs = current_pt_regs();

	*ip = regs->ip;
	*sp = regs->sp;
	*ax = regs->ax;
	*di = regs->di;
	*si = regs->si;
}

void ssi_puppet_park(u64 ip, u64 sp)
{
	struct pt_regs *regs = current_pt_regs();

	regs->ip = ip;
	regs->sp = sp;
	regs->ax = 0;
	regs->orig_ax = -1;
	regs->cs = __USER_CS;
	regs->ss = __USER_DS;
	regs->flags &= ~(X86_EFLAGS_TF | X86_EFLAGS_DF | X86_EFLAGS_AC);
}

void ssi_puppet_call(u64 ip, u64 sp, u64 nr, const u64 *a)
{
	struct pt_regs *regs = current_pt_regs();

	regs->ip = ip;
	regs->sp = sp;
	regs->ax = nr;
	regs->di = a[0];
	regs->si = a[1];
	regs->dx = a[2];
	regs->r10 = a[3];
	regs->r8 = a[4];
	regs->r9 = a[5];
	regs->orig_ax = -1;
}

/* Whether the caller was interrupted in the code of its vdso. */
int ssi_in_vdso(void)
{
	const struct vdso_image *image = current->mm->context.vdso_image;
	unsigned long offset = current_pt_regs()->ip - (unsigned long)current->mm->context.vdso;

	return current->mm->context.vdso && image && offset < image->size;
}

/* Address of the caller's vdso. */
u64 ssi_vdso(void)
{
	return (unsigned long)current->mm->context.vdso;
}

/* How much of a stack is searched for signal frames. */
#define SSI_FRAMES_BYTES SZ_1M
/* Stacks that are searched: the present one, and those that signals interrupted before signal stacks were used. */
#define SSI_FRAMES_STACKS 4

/*
 * Cuts the extended state at `at`, if it is longer. Returns whether there is one, or -EBUSY if it has data of AMX, which
 * would be lost.
 */
static int cut_frame(char __user *at, u64 registers, u32 size)
{
	struct _fpstate_64 __user *fx = (void __user *)at;
	struct _xstate __user *x = (void __user *)at;
	struct _fpx_sw_bytes sw;
	u32 magic;
	u64 used;

	if (get_user(magic, &fx->sw_reserved.magic1) || magic != FP_XSTATE_MAGIC1 ||
	    copy_from_user(&sw, &fx->sw_reserved, sizeof(sw)) ||
	    sw.xstate_size < sizeof(*x) - sizeof(x->ymmh) || sw.xstate_size > SZ_64K ||
	    get_user(magic, (u32 __user *)(at + sw.xstate_size)) || magic != FP_XSTATE_MAGIC2 ||
	    get_user(used, &x->xstate_hdr.xfeatures))
		return false;
	if (sw.xstate_size <= size)
		return true;
	if (used & XFEATURE_MASK_XTILE_DATA)
		return -EBUSY;
	sw.xfeatures &= registers;
	sw.extended_size = size + FP_XSTATE_MAGIC2_SIZE;
	sw.xstate_size = size;
	/* The frame was readable, so this fails only if it is write-protected. The kernel cannot have written it then. */
	return !put_user(used & registers, &x->xstate_hdr.xfeatures) &&
		!put_user(FP_XSTATE_MAGIC2, (u32 __user *)(at + size)) &&
		!copy_to_user(&fx->sw_reserved, &sw, sizeof(sw));
}

/*
 * Cuts the signal frames on the caller's stacks, whose handlers have not returned, after the registers that end at
 * `size`. If a frame is longer than those of the machine where the handler returns, the kernel there restores only the
 * x87 and SSE registers. Remains of frames whose handlers have returned may be cut too, which has no effect. Returns
 * -EBUSY while the interrupted code uses AMX.
 */
int ssi_frames_cut(u64 registers, u32 size)
{
	unsigned long sp = current_pt_regs()->sp;
	int stacks;

	for (stacks = 0; sp && stacks < SSI_FRAMES_STACKS; stacks++) {
		struct vm_area_struct *vma;
		unsigned long at, start, end, next = 0;

		mmap_read_lock(current->mm);
		vma = find_vma(current->mm, sp);
		start = vma ? vma->vm_start : sp;
		end = vma && start <= sp ? min(vma->vm_end, sp + SSI_FRAMES_BYTES) : sp;
		mmap_read_unlock(current->mm);
		for (at = ALIGN(sp, 64); at + sizeof(struct _xstate) < end; at += 64) {
			struct rt_sigframe __user *frame = (void __user *)
				(round_down(at - sizeof(*frame), 16) - 8);
			u64 fpstate, interrupted;
			int found = cut_frame((char __user *)at, registers, size);

			if (!found || get_user(fpstate, (u64 __user *)&frame->uc.uc_mcontext.fpstate) ||
			    fpstate != at)
				continue;
			if (found < 0)
				return found;
			if (!get_user(interrupted, (u64 __user *)&frame->uc.uc_mcontext.sp))
				next = interrupted;
		}
		/* The last frame on a signal stack was written when the thread was on another stack. */
		sp = next < start || next >= end ? next : 0;
	}
	return 0;
}

/*
 * Drops the futexes that the kernel would clear or wake at the caller's end, and other registrations in user memory,
 * because that memory is no longer its own.
 */
void ssi_forget_user_memory(void)
{
	*ssi_robust_list() = NULL;
	current->clear_child_tid = NULL;
	current->sas_ss_sp = 0;
	current->sas_ss_size = 0;
	current->sas_ss_flags = SS_DISABLE;
	ssi_rseq_forget();
}
