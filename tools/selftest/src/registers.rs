// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks the registers of a thread that computes, and of one that sleeps in a system call.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};

use crate::sys;
use crate::waiting::{self, Check, ENDED};

/// The state components of XSAVE from 2 on.
const COMPONENTS: [(&str, u32); 6] = [
    ("AVX", 2),
    ("AVX-512", 5),
    ("AVX-512", 6),
    ("AVX-512", 7),
    ("PKRU", 9),
    ("APX", 19),
];

/// The register sets of this processor, and their places. Some processors forget the last instruction of the x87 unit at each task
/// switch, so that is left out.
fn sets() -> Vec<(&'static str, Range<usize>)> {
    let here = COMPONENTS
        .iter()
        .filter(|c| sys::components() >> c.1 & 1 != 0);
    [
        ("x87", 0..5),
        ("x87", 32..160),
        ("SSE", 24..28),
        ("SSE", 160..416),
    ]
    .into_iter()
    .chain(here.map(|(name, component)| (*name, sys::place(*component))))
    .collect()
}

pub(crate) fn name() -> String {
    let mut names = Vec::from_iter(sets().into_iter().map(|set| set.0));
    names.dedup();
    format!("registers ({})", names.join(", "))
}

/// Unum refuses a thread that has data in its AMX registers, so only the right to use them is checked.
pub(crate) fn prepare() -> Result<Check> {
    static LOADED: AtomicU32 = AtomicU32::new(0);
    sys::request_amx();
    let had_amx = sys::may_use_amx();
    let threads = [(0x5a, "computes"), (0xc3, "sleeps")].map(|(seed, what)| {
        waiting::in_thread(move || {
            let sets = sets();
            let unmoved = sys::hold(seed, false, &AtomicU32::new(0), &AtomicU32::new(1));
            let moved = sys::hold(seed, what == "sleeps", &LOADED, &ENDED);
            let changed =
                |name| format!("the {name} registers of a thread that {what} have changed");
            ensure!(moved.1 == unmoved.1, changed("general"));
            for (name, place) in sets {
                ensure!(
                    moved.0.0[place.clone()] == unmoved.0.0[place],
                    changed(name)
                );
            }
            Ok(())
        })
    });
    let both = (0..6000).any(|_| waiting::goes_on() && LOADED.load(Ordering::SeqCst) == 2);
    ensure!(both, "the threads do not load their registers");
    Ok(Box::new(move || {
        ensure!(
            sys::may_use_amx() == had_amx,
            "the right to use AMX has changed"
        );
        threads.into_iter().try_for_each(|check| check())
    }))
}
