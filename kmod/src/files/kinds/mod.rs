// SPDX-License-Identifier: GPL-2.0-only

//! The kinds of open files that can move. Each has a file here with all that distinguishes it from the others.
//!
//! The number of a kind, and how kinds are recognised, belong to the format: [`crate::proto::file::FileKind`]. A new
//! kind needs a number there, a file here and a line in [`of`].

mod device;
mod directory;
mod own;
mod pipe;
mod regular;
mod socket;
mod terminal;
mod watches;

use crate::proto::file::{flag, File, FileKind, What, MAX_DATA_BYTES, MAX_PATH_BYTES};
use crate::proto::uapi::Reason;
use crate::sys::fs::file::{Facts, Held};
use crate::sys::prelude::*;

/// One kind of open file.
///
/// By default, the files of a kind stay open at their home, where other processes may share them. The operations of a
/// process on another node are forwarded there.
pub trait Kind: Send + Sync {
    /// Its number in an image.
    fn number(&self) -> FileKind;

    /// Checks a file before its process moves.
    ///
    /// # Errors
    /// The reason why the file cannot move now.
    fn look(&self, facts: &Facts) -> core::result::Result<(), Reason> {
        if facts.locked != 0 {
            return Err(Reason::FileLock);
        }
        Ok(())
    }

    /// Whether its locks stay at home when its process moves.
    fn keeps_locks(&self) -> bool {
        false
    }

    /// Whether the target opens the path of the file again, instead of using the file where it is open.
    fn is_reopened(&self) -> bool {
        false
    }

    /// Saves a file of this node in an image. `lend` allows the target to use the file, and returns its ID for that.
    ///
    /// # Errors
    /// The errors of `lend`.
    fn save(&self, facts: &Facts, lend: &mut dyn FnMut() -> Result<u64>) -> Result<Saved> {
        Ok(if self.is_reopened() {
            Saved {
                id: 0,
                pos: facts.pos,
            }
        } else {
            Saved {
                id: lend()?,
                pos: 0,
            }
        })
    }

    /// Restores a file from an image. `forwarded` returns the file itself at its home, and a proxy elsewhere.
    ///
    /// # Errors
    /// `ENOENT` when its path is missing here or is something else; `EBADMSG`; the errors of opening it and of
    /// `forwarded`.
    fn restore(
        &self,
        _saved: &File,
        _path: &[u8],
        forwarded: &mut dyn FnMut() -> Result<Held>,
    ) -> Result<Held> {
        forwarded()
    }

    /// Whether it is a stream: data can be read only once, and a read returns what is available instead of all that was
    /// requested.
    fn is_stream(&self) -> bool {
        true
    }

    /// Whether job control stops a process that uses it from the background.
    fn has_job_control(&self) -> bool {
        false
    }

    /// Whether it has the ioctl `cmd`.
    fn has_ioctl(&self, _cmd: u32) -> bool {
        false
    }

    /// Whether an operation depends on the process that calls it. `cmd` is the number of an ioctl.
    fn is_personal(&self, _what: What, _cmd: u32) -> bool {
        false
    }

    /// Maximum number of bytes that one read returns.
    fn max_read_bytes(&self) -> usize {
        MAX_DATA_BYTES
    }

    /// Reads at home. `scratch` is memory of the deputy that does it.
    ///
    /// # Errors
    /// The errors of read(2).
    fn read(&self, file: &Held, to: &mut [u8], pos: i64, _scratch: Option<u64>) -> Result<usize> {
        file.read(to, pos)
    }

    /// Carries out an ioctl at home. `answer` has exactly the size that the ioctl writes.
    ///
    /// # Errors
    /// `ENOTTY` when the kind does not support it; the errors of the file.
    fn ioctl(&self, _file: &Held, _call: &Ioctl<'_>, _answer: &mut [u8]) -> Result<i64> {
        Err(ENOTTY)
    }

    /// fallocate(2), at home.
    ///
    /// # Errors
    /// `ENODEV` when the kind does not support it; the errors of the file.
    fn fallocate(&self, _file: &Held, _mode: i32, _offset: i64, _len: i64) -> Result {
        Err(ENODEV)
    }
}

/// The kind with this number.
pub fn of(kind: FileKind) -> &'static dyn Kind {
    match kind {
        FileKind::Regular => &regular::Regular,
        FileKind::Fifo => &pipe::Pipe,
        FileKind::Tty => &terminal::Terminal,
        FileKind::Directory => &directory::Directory,
        FileKind::Device => &device::Device,
        FileKind::Own => &own::Own,
        FileKind::Socket => &socket::Socket,
        FileKind::Watches => &watches::Watches,
    }
}

/// How the target of a migration finds a file.
#[derive(Clone, Copy, Default, Debug)]
pub struct Saved {
    /// The ID with which it uses the file, which stays open; 0 if it opens the path again.
    pub id: u64,
    /// The position in a file that is opened again.
    pub pos: u64,
}

/// An ioctl of a process on another node.
pub struct Ioctl<'a> {
    /// Its number.
    pub cmd: u32,
    /// Its argument, if that is a plain number.
    pub arg: u64,
    /// The data to which its argument points.
    pub input: &'a [u8],
    /// Memory of the deputy that carries it out, for the data to which the argument points; `None` in a thread of the
    /// module.
    pub scratch: Option<u64>,
}

pub(super) const FIONREAD: u32 = 0x541b;

/// Fills `answer` with the start of `data`.
fn answer_with(answer: &mut [u8], data: &[u8]) -> Result<i64> {
    let start = data.get(..answer.len()).ok_or(EINVAL)?;
    answer.copy_from_slice(start);
    Ok(0)
}

/// Opens the path of a record again on this node, and checks what it finds there.
fn reopen(saved: &File, path: &[u8], kind: FileKind, flags: u32) -> Result<(Held, Facts)> {
    let carried = saved.flags.get() & flag::CARRIED & !flag::NOFOLLOW;
    let held = match crate::sys::task::creds()?.0.are_raised() {
        true => Held::open_without_links(path, carried | flags)?,
        false => Held::open(path, carried | flags)?,
    };
    let mut text = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let (found, _) = held.look(None, &mut text)?;
    if !kind.admits(found.mode) {
        return Err(ENOENT);
    }
    Ok((held, found))
}
