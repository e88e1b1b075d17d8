// SPDX-License-Identifier: GPL-2.0-only

//! The terminal of the session that the root of the leaving processes leads.

use super::refusal::{Judged, Refusal};
use crate::base::mailbox::mailbox;
use crate::files::relay::{self, Relay};
use crate::image::Terminal;
use crate::proto::file::MAX_FDS;
use crate::proto::uapi::Reason;
use crate::puppet::{Next, Puppet};
use crate::sys::fs::file;
use crate::sys::fs::terminal::Tty;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::sync::Arc;

/// Maximum number of bytes that were typed and not read.
const MAX_TYPED: usize = 4096;

/// The terminal of the session. If this is dropped before the session has left, the terminal goes on as before.
pub struct SessionTerminal {
    leader: u32,
    tty: Tty,
    /// If the terminal at home is on another node.
    relay: Option<Arc<Relay>>,
    state: Terminal,
    typed: KVVec<u8>,
    has_left: bool,
}

impl SessionTerminal {
    /// The terminal of the session that `leader` leads, whose threads are stopped, as is `puppet`, its main thread.
    ///
    /// # Errors
    /// [`Reason::NoLink`] when the home of the terminal does not answer.
    pub fn of(leader: &TaskRef, puppet: &Arc<Puppet>) -> Judged<Option<Self>> {
        let mailbox = mailbox()?;
        let out = mailbox.clone();
        puppet.act_stopped(move |_| {
            if let Some(tty) = Tty::of_caller() {
                out.set(tty);
            }
            Ok(Next::Stay)
        })?;
        let Some(tty) = mailbox.get() else {
            return Ok(None);
        };
        let mut terminal = Self {
            leader: leader.tgid(),
            state: tty.state(),
            tty,
            relay: None,
            typed: KVVec::new(),
            has_left: false,
        };
        let Some(relay) = relay::of_session(leader.tgid(), &terminal.tty) else {
            return Ok(Some(terminal));
        };
        let typed = relay.pause();
        let (_, record, _) = relay.at_home();
        terminal.state.major = record.rdev_major.get();
        terminal.state.minor = record.rdev_minor.get();
        terminal.relay = Some(relay);
        let late = typed.map_err(|_| Refusal::named(Reason::NoLink, 0, b"its terminal"))?;
        terminal.take_typed(leader)?;
        terminal.typed.extend_from_slice(&late, GFP_KERNEL)?;
        Ok(Some(terminal))
    }

    /// Takes what was typed, and what no program has read.
    fn take_typed(&mut self, leader: &TaskRef) -> Result {
        for d in file::descriptors(Some(leader), MAX_FDS)? {
            if d.file.terminal_key() == Some(self.tty.key()) {
                self.typed = d.file.take_input(MAX_TYPED)?;
                break;
            }
        }
        Ok(())
    }

    /// What the image of the process `pid` says about it.
    pub fn record(&self, pid: u32) -> Option<(&Terminal, &[u8])> {
        (pid == self.leader).then_some((&self.state, &self.typed))
    }

    /// The same if it is kept.
    pub fn kept_record(&self, pid: u32) -> Option<Result<KVVec<u8>>> {
        let is_meant = |r: &&Arc<Relay>| pid == self.leader && r.is_kept();
        self.relay
            .as_ref()
            .filter(is_meant)
            .map(|r| r.kept_record())
    }

    /// The session has left.
    pub fn leave(mut self) {
        self.has_left = true;
        match &self.relay {
            Some(relay) => relay.leave(),
            None => self.tty.set(&Terminal {
                // Its deputy gets the signals of the terminal.
                foreground: self.leader,
                ..self.state.raw()
            }),
        }
    }
}

impl Drop for SessionTerminal {
    fn drop(&mut self) {
        let Some(relay) = self.relay.as_ref().filter(|_| !self.has_left) else {
            return;
        };
        if !self.typed.is_empty() {
            self.tty.retype(&self.typed, &self.state);
        }
        relay.start();
    }
}
