// SPDX-License-Identifier: GPL-2.0-only

//! The signals that open files send to the processes that move together: those of `O_ASYNC`, and those about leases.

use super::{Judged, OwnFiles, Refusal, Together};
use crate::files::forward::owner::signals_of;
use crate::image::FileSignals;
use crate::proto::uapi::Reason;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::probe::remote::leader_of;
use crate::sys::task::TaskRef;

const THREAD: u32 = 0;
const GROUP: u32 = 2;

/// Whether the owner of a file moves with it.
fn owner_moves(s: &FileSignals, together: &Together<'_>) -> bool {
    match s.owner_type {
        THREAD => TaskRef::find(s.owner).is_some_and(|t| (together.has)(t.tgid())),
        GROUP => (together.has)(s.owner) && leader_of(s.owner as i32, false) == Some(s.owner),
        _ => (together.has)(s.owner),
    }
}

impl OwnFiles {
    /// Notes the signals of a file that the process `pid` has open as `fd`, if it sends any.
    ///
    /// # Errors
    /// [`Reason::FileKind`] for a directory that `F_NOTIFY` watches, which makes the caller its owner.
    pub(super) fn note_signals(&mut self, file: &Held, pid: u32, fd: u32) -> Judged<()> {
        let s = signals_of(file)?;
        if s.owner != 0 && file.is_watched_directory() {
            let why = b"directory that is watched with F_NOTIFY";
            return Err(Refusal::named(Reason::FileKind, fd.into(), why).of_member(pid));
        }
        if s.owner != 0 || s.signal != 0 || s.is_async != 0 {
            let one = (file.identity(), FileSignals { pid, fd, ..s });
            self.signals.push(one, GFP_KERNEL)?;
        }
        Ok(())
    }

    /// Another descriptor leads to the same open file. If that stays, each process gets a proxy of its own.
    pub(super) fn note_signals_again(&mut self, file: &Held, pid: u32, fd: u32) -> Result {
        let last = self.signals.iter().rfind(|s| s.0 == file.identity());
        if let Some(&(identity, s)) = last.filter(|s| s.1.pid != pid) {
            let is_async = 0;
            self.signals.push(
                (
                    identity,
                    FileSignals {
                        pid,
                        fd,
                        is_async,
                        ..s
                    },
                ),
                GFP_KERNEL,
            )?;
        }
        Ok(())
    }

    /// A file that stays goes on sending its signals. One that moves can send them only to those that move, too.
    ///
    /// # Errors
    /// [`Reason::FileLock`].
    pub(super) fn judge_signals(&mut self, together: &Together<'_>) -> Judged<()> {
        if self.signals.is_empty() {
            return Ok(());
        }
        let names = self.names()?;
        for (identity, s) in &mut self.signals {
            let moves = names.0.get(identity).is_some();
            if s.owner != 0 && !owner_moves(s, together) {
                if moves && s.is_async != 0 {
                    let why = b"O_ASYNC for a process that stays";
                    return Err(Refusal::named(Reason::FileLock, s.fd.into(), why));
                }
                s.owner = 0;
            }
            s.is_async &= u32::from(moves);
        }
        Ok(())
    }
}
