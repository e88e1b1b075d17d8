// SPDX-License-Identifier: GPL-2.0-only

//! Convoys: several families that move in one image. The roots of all but the first are its companions.

use super::judge::{check, Children, Move};
use super::refusal::{Judged, Refusal};
use crate::process::processes;
use crate::proto::uapi::{Reason, MAX_COMPANIONS};

impl Move<'_> {
    /// Checks what can be checked of the companions without stopping them.
    ///
    /// # Errors
    /// The reason why one of them cannot move with the process.
    #[inline(never)]
    pub fn check_companions(&self) -> Judged<()> {
        if self.companions.is_empty() {
            return Ok(());
        }
        if self.companions.len() > MAX_COMPANIONS || self.children != Children::Move {
            return Err(Refusal::new(Reason::TooLarge));
        }
        for &pid in self.companions {
            check(pid, self.here, self.children, self.target).map_err(|r| r.of_member(pid))?;
        }
        self.must_have_one_home()
    }

    /// An image has one home, which all its roots need, or none.
    ///
    /// # Errors
    /// [`Reason::Moving`].
    pub fn must_have_one_home(&self) -> Judged<()> {
        let home = |pid: u32| processes::peek(pid.into(), |p| (p.home, p.needs_home()));
        match self
            .companions
            .iter()
            .find(|pid| home(**pid) != home(self.pid))
        {
            Some(&pid) => {
                Err(Refusal::named(Reason::Moving, 0, b"it has another home").of_member(pid))
            }
            None => Ok(()),
        }
    }
}
