// SPDX-License-Identifier: GPL-2.0-only

//! Terminals of sessions.

use super::file::{length, Held};
use crate::image::{OwnKind, Terminal, TerminalModes};
use crate::proto::file::{flag, SetAttr};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ptr::NonNull;
use kernel::error::to_result;
use zerocopy::little_endian::U32;

type Raw = c::tty_struct;

/// A reference to a terminal.
pub struct Tty(NonNull<Raw>);

// SAFETY: Any task may use a terminal and release references to it.
unsafe impl Send for Tty {}
// SAFETY: As above.
unsafe impl Sync for Tty {}

impl Clone for Tty {
    fn clone(&self) -> Self {
        // SAFETY: It is referenced.
        unsafe { c::ssi_terminal_hold(self.0.as_ptr()) };
        Self(self.0)
    }
}

impl Drop for Tty {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::ssi_terminal_put(self.0.as_ptr()) }
    }
}

impl Tty {
    /// The terminal of the session that the caller leads.
    pub fn of_caller() -> Option<Self> {
        // SAFETY: The caller is a user task; the reference is ours.
        NonNull::new(unsafe { c::ssi_terminal_mine() }).map(Self)
    }

    /// The terminal to which a file leads.
    pub fn of_file(file: &Held) -> Option<Self> {
        file.terminal_key()?;
        // SAFETY: The file is a terminal; the reference is ours.
        NonNull::new(unsafe { c::ssi_terminal_of_file(file.raw()) }).map(Self)
    }

    /// Identifies it in comparisons.
    pub fn key(&self) -> u64 {
        // SAFETY: It is referenced.
        unsafe { c::ssi_terminal_key(self.0.as_ptr()) }
    }

    /// Its settings, size and foreground process group.
    pub fn state(&self) -> Terminal {
        let mut s = Terminal::default();
        // SAFETY: It is referenced.
        unsafe { c::ssi_terminal_look(self.0.as_ptr(), &mut s) };
        s
    }

    /// Sets all but its size.
    pub fn set(&self, s: &Terminal) {
        // SAFETY: It is referenced; the kernel checks the values.
        unsafe { c::ssi_terminal_set(self.0.as_ptr(), s) }
    }

    /// Sets its size, and tells its foreground process group.
    pub fn resize(&self, s: &Terminal) {
        // SAFETY: It is referenced.
        unsafe { c::ssi_terminal_resize(self.0.as_ptr(), s) }
    }

    /// Adds text to its input that was typed before, and so is not shown again. Then sets it to `state`.
    pub fn retype(&self, text: &[u8], state: &Terminal) {
        self.set(&state.raw());
        self.insert(text);
        self.set(state);
    }

    /// Adds text to its input.
    pub fn insert(&self, text: &[u8]) {
        // SAFETY: It is referenced; the text has the length given.
        unsafe { c::ssi_terminal_type(self.0.as_ptr(), text.as_ptr(), text.len() as c_int) }
    }
}

impl Held {
    /// Identifies the terminal to which the file leads, as [`Tty::key`]. `None` for another file.
    pub fn terminal_key(&self) -> Option<u64> {
        // SAFETY: The file is referenced.
        Some(unsafe { c::ssi_terminal_key_of(self.raw()) }).filter(|key| *key != 0)
    }

    /// Makes this terminal that of the caller, and of its session if the caller `leads` that.
    ///
    /// # Errors
    /// `ENOTTY`.
    pub fn join_terminal(&self, leads: bool) -> Result {
        self.terminal_key().ok_or(ENOTTY)?;
        // SAFETY: The file is a terminal, and the caller is a user task.
        unsafe { c::ssi_terminal_join(self.raw(), leads.into()) };
        Ok(())
    }

    /// The modes of the pseudoterminal of which this is one end; the usual ones for another file.
    pub fn terminal_modes(&self) -> TerminalModes {
        let mut m = TerminalModes::default();
        if self.own().kind == OwnKind::Terminal as u32 {
            // SAFETY: The file is one end of a pair, and keeps both.
            unsafe { c::ssi_terminal_modes(self.raw(), &mut m) }
        }
        m
    }

    /// Sets these modes.
    pub fn set_terminal_modes(&self, m: &TerminalModes) {
        if self.own().kind == OwnKind::Terminal as u32 {
            // SAFETY: As above.
            unsafe { c::ssi_terminal_set_modes(self.raw(), m) }
        }
    }

    /// Notes the owner and the permissions of the terminal that this file shows.
    pub fn note_terminal_owner(&self, s: &mut Terminal) {
        if self.terminal_key().is_some() {
            // SAFETY: The file is a terminal.
            unsafe { c::ssi_terminal_device(self.raw(), s) }
        }
    }

    /// Gives the device of this new terminal the owner and the permissions of `s`.
    ///
    /// # Errors
    /// The errors of chown(2).
    pub fn set_terminal_owner(&self, s: &Terminal) -> Result {
        if s.mode == 0 {
            return Ok(());
        }
        self.setattr(&SetAttr {
            valid: U32::new(SetAttr::MODE | SetAttr::UID | SetAttr::GID),
            mode: U32::new(s.mode),
            uid: U32::new(s.uid),
            gid: U32::new(s.gid),
            ..SetAttr::default()
        })
    }

    /// The session of this terminal has left this node, so nobody must hear of the end of the terminal here.
    pub fn forget_session(&self) {
        if self.terminal_key().is_some() {
            // SAFETY: The file is a terminal.
            unsafe { c::ssi_terminal_forget(self.raw()) }
        }
    }

    /// Takes the input of a terminal that nobody has read yet, at most `max` bytes.
    ///
    /// # Errors
    /// `ENOTTY`; `ENOMEM`; the errors of reading it.
    pub fn take_input(&self, max: usize) -> Result<KVVec<u8>> {
        self.terminal_key().ok_or(ENOTTY)?;
        let mut v = KVVec::of_zeros(max)?;
        // SAFETY: The file is a terminal; the buffer has the length given.
        let n = unsafe { c::ssi_terminal_take(self.raw(), v.as_mut_ptr(), max as c_int) };
        v.truncate(length(n as isize)?);
        Ok(v)
    }
}

/// Identifies the terminal of a task, which stands still, like [`Own::pair`](super::own::Own::pair), and tells whether the task
/// leads its session.
pub fn terminal_of(task: &TaskRef) -> Option<(u64, bool)> {
    let mut leads = 0;
    // SAFETY: The task is referenced.
    let key = unsafe { c::ssi_terminal_pair_of_task(task.as_ptr(), &mut leads) };
    (key != 0).then_some((key, leads != 0))
}

/// Opens a new terminal: first the end that shows it, then a file that leads to it. It gets the number `index` if that is free.
/// With `take`, it becomes that of the caller's session.
///
/// # Errors
/// `EPERM` when the caller does not lead a session without a terminal; the errors of open(2).
pub fn open_pair(index: u32, take: bool) -> Result<[Held; 2]> {
    let mut ends = [core::ptr::null_mut(); 2];
    let index = c_int::try_from(index).map_err(|_| EINVAL)?;
    // SAFETY: There is room for two files.
    to_result(unsafe { c::ssi_terminal_open(ends.as_mut_ptr(), index, take.into()) })?;
    let [master, slave] = ends.map(NonNull::new);
    let (master, slave) = (master.ok_or(ENODEV)?, slave.ok_or(ENODEV)?);
    // SAFETY: Both are new files, whose references are ours.
    Ok(unsafe { [Held::from_raw(master), Held::from_raw(slave)] })
}

/// The end of a new terminal that gets what programs print, and passes on what is typed.
pub struct Master(Held);

impl Master {
    /// Opens a new terminal, which becomes that of the caller's session. Returns a file that leads to it, too.
    ///
    /// # Errors
    /// The errors of [`open_pair`].
    pub fn open(index: u32) -> Result<(Self, Held)> {
        let [master, slave] = open_pair(index, true)?;
        Ok((Self(master), slave))
    }

    /// Waits until there is something to read, and reads it. Returns 0 when no program has the terminal any more. Before it
    /// reads, it calls `begin`.
    ///
    /// # Errors
    /// `EINTR` when the caller is interrupted.
    pub fn read(&self, to: &mut [u8], begin: impl FnOnce()) -> Result<usize> {
        // SAFETY: The file is a terminal.
        to_result(unsafe { c::ssi_terminal_wait(self.0.raw()) })?;
        begin();
        self.read_now(to)
    }

    /// The owner, the group and the permissions of the terminal.
    pub fn device(&self) -> Terminal {
        let mut s = Terminal::default();
        self.0.note_terminal_owner(&mut s);
        s
    }

    /// From now on, [`Self::write`] passes on only what finds room.
    pub fn never_wait(&self) {
        self.0.set_flags(flag::NONBLOCK, flag::NONBLOCK);
    }

    /// Whether there is something to read.
    pub fn has_text(&self) -> bool {
        const POLLIN: u32 = 1;
        self.0.poll() & POLLIN != 0
    }

    /// Reads what is there. There is something, or no program has the terminal any more.
    ///
    /// # Errors
    /// The errors of reading it.
    pub fn read_now(&self, to: &mut [u8]) -> Result<usize> {
        match self.0.read(to, -1) {
            // The other end is closed.
            Err(e) if e == EIO => Ok(0),
            r => r,
        }
    }

    /// Passes on what was typed. Returns how much, which is less only when the caller is interrupted.
    pub fn write(&self, text: &[u8]) -> usize {
        let mut done = 0;
        while let Some(rest) = text.get(done..).filter(|rest| !rest.is_empty()) {
            match self.0.write(rest, -1, 0) {
                Ok(n) if n > 0 => done = n.saturating_add(done),
                _ => break,
            }
        }
        done
    }

    /// Tells the programs that nobody reads or types any more.
    pub fn hang_up(&self) {
        // SAFETY: The file is the first end of a pair.
        unsafe { c::ssi_terminal_hang_up(self.0.raw()) }
    }
}
