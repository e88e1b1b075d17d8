// SPDX-License-Identifier: GPL-2.0-only

//! Describes a sandbox by the steps with which its user could build it again.

mod mounts;
mod plan;
mod table;
mod tmpfs;

pub(super) use self::mounts::describe as describe_mounts;
pub(super) use self::plan::{no, Plan};

use super::refusal::Judged;
use crate::image::SandboxPart;
use crate::sys::fs::file::Held;
use crate::sys::task::{inner_pids, TaskRef};

/// Describes the network of a task. If it `can_configure` one that works, it may have done so since ssid has looked.
#[inline(never)]
pub(super) fn describe_network(t: &TaskRef, can_configure: bool, plan: &mut Plan) -> Judged<()> {
    const USUAL: [&[u8]; 3] = [b"127.0.0.0", b"127.0.0.1", b"127.255.255.255"];
    let read = |name| Held::table_of(t.tid(), name);
    let lines = |text: &[u8]| text.iter().filter(|b| **b == b'\n').count();
    let routes = read("net/fib_trie")?;
    let mut addresses = routes
        .split(|b| *b == b'\n')
        .filter_map(|line| line.trim_ascii().strip_prefix(b"|-- "))
        .peekable();
    let is_up = addresses.peek().is_some();
    // The list of devices has two lines of headings.
    if lines(&read("net/dev")?) != 3
        || is_up
            && !USUAL
                .iter()
                .all(|usual| addresses.clone().any(|one| one == *usual))
        || !addresses.all(|one| USUAL.contains(&one))
        || read("net/if_inet6").is_ok_and(|all| lines(&all) > usize::from(is_up))
        || is_up && can_configure
    {
        return Err(no(b"a network namespace that was configured", b""));
    }
    if is_up {
        plan.add(SandboxPart::Loopback, &[], b"", &[])?;
    }
    Ok(())
}

/// Describes the PID namespace whose process 1 is `first`. `moves` tells the processes that may be in it.
#[inline(never)]
pub(super) fn describe_pids(
    first: &TaskRef,
    moves: &dyn Fn(u32) -> bool,
    plan: &mut Plan,
) -> Judged<()> {
    let next =
        inner_pids::next(first.tid()).ok_or_else(|| no(b"a PID namespace with settings", b""))?;
    if first.facts().frozen != 0 {
        return Err(no(b"process 1 of its PID namespace is stopped", b""));
    }
    for (outer, inner) in inner_pids::all(first.tid()) {
        let has_entered = |t: TaskRef| {
            !moves(t.tgid())
                || t.tgid() != first.tgid()
                    && t.facts().exiting == 0
                    && !inner_pids::is_inside(t.facts().real_parent)
        };
        if TaskRef::find(outer).is_some_and(has_entered) {
            return Err(no(b"a PID namespace that another process has entered", b""));
        }
        plan.add(
            SandboxPart::Pid,
            &[outer, inner, next].map(u64::from),
            b"",
            &[],
        )?;
    }
    Ok(())
}
