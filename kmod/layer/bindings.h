/* SPDX-License-Identifier: GPL-2.0-only */
/* What the Rust layer knows of the kernel. It stands for rust/bindings/bindings_helper.h, which also has all drivers. */
#include "../bindings/kernel.h"
#include "sys/compat.h"
#include <linux/blk-mq.h>
#include <linux/errname.h>
#include <linux/moduleparam.h>
#include <linux/pid_namespace.h>
#include <linux/security.h>
#include <linux/seq_file.h>

/* bindgen cannot evaluate these macros. */
#define CONSTANT(type, name) const type RUST_CONST_HELPER_##name = name;
CONSTANT(size_t, ARCH_KMALLOC_MINALIGN) CONSTANT(size_t, PAGE_SIZE)
CONSTANT(gfp_t, GFP_ATOMIC) CONSTANT(gfp_t, GFP_KERNEL) CONSTANT(gfp_t, GFP_KERNEL_ACCOUNT) CONSTANT(gfp_t, GFP_NOWAIT)
CONSTANT(gfp_t, __GFP_ZERO) CONSTANT(gfp_t, __GFP_HIGHMEM) CONSTANT(gfp_t, __GFP_NOWARN)
#define VM(name) const vm_flags_t RUST_CONST_HELPER_VM_##name = VM_##name;
VM(READ) VM(WRITE) VM(EXEC) VM(SHARED) VM(MAYREAD) VM(MAYWRITE) VM(MAYEXEC) VM(MAYSHARE) VM(PFNMAP) VM(IO) VM(DONTCOPY)
VM(DONTEXPAND) VM(LOCKONFAULT) VM(ACCOUNT) VM(NORESERVE) VM(HUGETLB) VM(SYNC) VM(ARCH_1) VM(WIPEONFORK) VM(DONTDUMP)
VM(SOFTDIRTY) VM(MIXEDMAP) VM(HUGEPAGE) VM(NOHUGEPAGE) VM(MERGEABLE)
