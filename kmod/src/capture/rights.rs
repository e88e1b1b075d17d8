// SPDX-License-Identifier: GPL-2.0-only

//! Rights that a process would gain or lose by a move.

use super::refusal::{Judged, Refusal};
use crate::proto::uapi::Reason;
use crate::sys::nr;
use crate::sys::task::keys::any_key;
use crate::sys::task::TaskRef;

/// Checks the rights of a process that is to move.
///
/// # Errors
/// [`Reason::Rights`], [`Reason::Confined`], [`Reason::Seccomp`].
#[inline(never)]
pub fn judge_rights(t: &TaskRef, in_unit: bool) -> Judged<()> {
    let no = |reason, text: &[u8]| Err(Refusal::named(reason, 0, text));
    let mut threads = t.threads()?.into_iter().filter_map(TaskRef::find);
    if threads.any(|thread| any_key(&thread, is_own_key)) {
        return no(Reason::Rights, b"it has keys in its keyrings (keyctl show)");
    }
    super::landlock::judge(t)?;
    judge_filters(t, in_unit)
}

/// Checks whether the seccomp filters of a process bear a stop, and can move. With `in_unit`, it returns into its cgroup.
pub(super) fn judge_filters(t: &TaskRef, in_unit: bool) -> Judged<()> {
    let why: &[u8] = match t.facts().seccomp {
        0 => return Ok(()),
        bits if bits & 2 != 0 => b"syscall user dispatch",
        bits if bits & 4 != 0 => b"strict mode",
        bits if bits & 8 != 0 => b"its threads have different filters",
        _ if t.has_seccomp_listener() => b"a filter with a supervisor",
        // A hardened unit would arrive with only a part of its restrictions.
        _ if !in_unit && t.has_cgroup_filter() => b"its cgroup filters packets or devices, too",
        // A stop causes the first call, and another vdso or clock source the others.
        _ if !t.may_call(nr::RESTART_SYSCALL, 0) => b"a filter forbids restart_syscall",
        _ if !(0..2).all(|clock| t.may_call(nr::CLOCK_GETTIME, clock)) => {
            b"a filter forbids clock_gettime"
        }
        _ if !t.may_call(nr::GETTIMEOFDAY, 0) => b"a filter forbids gettimeofday",
        _ => return Ok(()),
    };
    Err(Refusal::named(Reason::Seccomp, 0, why))
}

/// Whether a key is not one that every login or service has: a link to a keyring of the user, which belongs to the machine, or
/// the ID that systemd also puts into the environment.
fn is_own_key(name: &[u8]) -> bool {
    !name.starts_with(b"_uid.") && !name.starts_with(b"_persistent.") && name != b"invocation_id"
}
