// SPDX-License-Identifier: GPL-2.0-only

//! Terminals that a program shows to its user, as `tmux` and `script` do, together with the programs that run in them.

use super::{bytes_of, state_in, Creator, Ends, Kind, Part};
use crate::image::{Terminal as State, TerminalModes};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::fs::terminal::{open_pair, Tty};
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// Maximum number of bytes that wait to be read at one end.
const MAX_BYTES: usize = 64 * 1024;

pub(super) struct Terminal;

impl Kind for Terminal {
    fn state(&self, [master, slave]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        // Both ends have the same size, but the settings are those of the terminal. If no program has it open, a new one is as good.
        let end = slave.or(master).ok_or(EINVAL)?;
        let mut state = Tty::of_file(end).ok_or(EOPNOTSUPP)?.state();
        if let Some(master) = master {
            master.note_terminal_owner(&mut state);
        }
        let mut bytes = bytes_of(&state)?;
        let modes = end.terminal_modes();
        if !modes.are_usual() {
            bytes.extend_from_slice(modes.as_bytes(), GFP_KERNEL)?;
        }
        Ok(bytes)
    }

    fn contents(&self, end: &Held, _bytes: u64, part: Part<'_>) -> Result {
        let tty = Tty::of_file(end).ok_or(EOPNOTSUPP)?;
        // The text is read without status bytes. Taking it out and putting it back changes the status, and starts output.
        let (lines, modes) = (end.lines()?, end.terminal_modes());
        end.set_terminal_modes(&TerminalModes { packet: 0, ..modes });
        let written = end.take_input(MAX_BYTES).and_then(|text| {
            if text.is_empty() {
                return Ok(());
            }
            // The processes may stay here after all.
            tty.retype(&text, &tty.state());
            part(0, &text)
        });
        end.set_lines(&lines);
        end.set_terminal_modes(&modes);
        written
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let state: State = state_in(state)?;
        let creds = by.creds;
        let pair = by.puppet.ask(move || match creds {
            // It belongs to the user.
            Some(c) => task::acting_as(&c, &[], || open_pair(state.index(), false))?,
            None => open_pair(state.index(), false),
        })?;
        let mut ends = KVec::with_capacity(2, GFP_KERNEL)?;
        for end in pair {
            // What is in it already is not shown again.
            if let Some(tty) = Tty::of_file(&end) {
                tty.set(&state.raw());
            }
            ends.push(end, GFP_KERNEL)?;
        }
        Ok(ends)
    }

    fn fill(&self, end: &Held, _other: Option<&Held>, _offset: u64, data: &[u8]) -> Result {
        Tty::of_file(end).ok_or(EBADMSG)?.insert(data);
        Ok(())
    }

    /// The foreground process group is set when its processes are there.
    fn complete(&self, ends: &[Held], state: &[u8]) -> Result {
        let modes = state_in(state.get(size_of::<State>()..).unwrap_or_default());
        let state: State = state_in(state)?;
        let slave = ends.get(1).ok_or(EBADMSG)?;
        let tty = Tty::of_file(slave).ok_or(EBADMSG)?;
        tty.resize(&state);
        tty.set(&state);
        slave.set_terminal_modes(&modes.unwrap_or_default());
        slave.set_terminal_owner(&state)
    }
}
