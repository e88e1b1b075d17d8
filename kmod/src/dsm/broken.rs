// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Lines of the protocol that tests break, to show that the model checker finds it.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Line {
    WaitsForSharers,
    UnmapsCopy,
    WakesPrograms,
    RemembersGrant,
    SavesFirst,
    ProtectsPage,
    OutdatesSaves,
}

#[cfg(test)]
thread_local!(pub(super) static BROKEN: core::cell::Cell<Option<Line>> = const { core::cell::Cell::new(None) });

pub(super) fn is_broken(_line: Line) -> bool {
    #[cfg(test)]
    return BROKEN.get() == Some(_line);
    #[cfg(not(test))]
    false
}
