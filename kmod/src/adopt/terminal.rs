// SPDX-License-Identifier: GPL-2.0-only

//! The terminal of the session that arrives with its leader: a new one on a host, the old one at home. A kept terminal is new
//! on each node.

use super::parse::bad;
use super::root::Root;
use crate::files::relay::kept::Unseen;
use crate::files::relay::{New, Relay};
use crate::image::{fixed, Creds, Kind, ProcessRecord, Records, Terminal};
use crate::process::signals::members;
use crate::proto::file::{flag, terminal_number, File, FileKind, Files};
use crate::puppet::{Next, Puppet};
use crate::sys::fs::file::Held;
use crate::sys::fs::terminal::{Master, Tty};
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::{new_mutex, Arc, Mutex};

/// The terminal of an arriving session.
#[pin_data]
pub struct SessionTerminal {
    leader: u32,
    user: u32,
    at_home: bool,
    is_kept: bool,
    state: Terminal,
    typed: KVVec<u8>,
    tty: Tty,
    #[pin]
    new: Mutex<Ends>,
}

/// The ends of a new terminal. At home there are none.
#[derive(Default)]
struct Ends {
    master: Option<Master>,
    /// Leads to the terminal. It stays open until the session has it open.
    slave: Option<Held>,
    relay: Option<Arc<Relay>>,
    kept: Option<Unseen>,
}

/// What the images say about the terminal of the session.
struct Wanted<'a> {
    state: Terminal,
    typed: &'a [u8],
    creds: Creds,
    kept: Option<&'a [u8]>,
}

/// The terminal in these images, if a process has it open.
fn wanted(images: &[u8]) -> Result<Option<Wanted<'_>>> {
    let mut records = Records::new(images);
    let (mut creds, mut found, mut kept) = (None, None, None);
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        match (kind, &found) {
            (Kind::Process, _) if creds.is_none() => {
                creds = Some(fixed::<ProcessRecord>(body).map_err(bad)?.0.creds);
            }
            (Kind::Terminal, None) => found = Some(fixed::<Terminal>(body).map_err(bad)?),
            (Kind::KeptTerminal, _) => kept = Some(body),
            (Kind::Files, Some((state, typed))) => {
                let files = Files::parse(body).map_err(bad)?;
                if let Some((f, _)) = files.files().find(|(f, _)| is_of(state, f) && can_relay(f)) {
                    let creds = creds.ok_or(EBADMSG)?;
                    return Ok(Some(Wanted {
                        state: Terminal {
                            mode: f.mode.get(),
                            uid: f.uid.get(),
                            gid: f.gid.get(),
                            ..*state
                        },
                        typed,
                        creds,
                        kept,
                    }));
                }
            }
            _ => {}
        }
    }
    Ok(None)
}

/// Whether this file leads to that terminal.
fn is_of(state: &Terminal, f: &File) -> bool {
    let is_terminal = f.file_kind() == Some(FileKind::Tty);
    is_terminal && (f.rdev_major.get(), f.rdev_minor.get()) == (state.major, state.minor)
}

/// A relay reads and writes its file at home, if it has one.
fn can_relay(f: &File) -> bool {
    f.id.get() == 0 || f.flags.get() & flag::ACCMODE == flag::READ_WRITE
}

/// Opens a terminal once more, as `/dev/tty` if that leads the caller to it. The shell must not get the `O_NONBLOCK` of sudo.
fn open_dev_tty(terminal: &Held, flags: u32) -> Result<Held> {
    let flags = (flags & flag::CARRIED) | flag::NONBLOCK | flag::NOCTTY;
    match Held::open(b"/dev/tty", flags) {
        Ok(file) if file.terminal_key() == terminal.terminal_key() => Ok(file),
        _ => terminal.again(flags),
    }
}

impl SessionTerminal {
    /// Prepares the terminal for the session that `root` leads. It has no children yet, so all will have it.
    ///
    /// # Errors
    /// `EBADMSG` when an image is invalid; the errors of opening a terminal.
    #[inline(never)]
    pub fn prepare(images: &[u8], root: &Root) -> Result<Option<Arc<Self>>> {
        let Some(wanted) = wanted(images)? else {
            return Ok(None);
        };
        let Wanted {
            state,
            typed: text,
            creds,
            kept,
        } = wanted;
        let kept = kept.map(Unseen::parse).transpose()?;
        let is_kept = kept.is_some();
        let mut typed = KVVec::new();
        typed.extend_from_slice(text, GFP_KERNEL)?;
        let (at_home, index) = (root.at_home, state.index());
        let opened = root.puppet.ask(move || {
            let mut ends = Ends::default();
            if !at_home || is_kept {
                let (master, slave) = match at_home {
                    true => Master::open(index)?,
                    // It belongs to the user.
                    false => task::acting_as(&creds, &[], || Master::open(index))??,
                };
                ends.master = Some(master);
                ends.slave = Some(slave);
            }
            Ok((Tty::of_caller(), ends))
        });
        let (tty, mut ends) = opened?;
        ends.kept = kept;
        let Some(tty) = tty else {
            // At home it was hung up meanwhile.
            return Ok(None);
        };
        if let Some(slave) = &ends.slave {
            slave.set_terminal_owner(&state)?;
            tty.resize(&state);
        }
        let leader = task::TaskRef::find(root.puppet.tid).ok_or(ESRCH)?.tgid();
        let user = creds.uid;
        let terminal = Arc::pin_init(
            pin_init!(Self {
                leader,
                user,
                at_home,
                is_kept,
                state,
                typed,
                tty,
                new <- new_mutex!(ends),
            }),
            GFP_KERNEL,
        )?;
        Ok(Some(terminal))
    }

    /// The file for a terminal on another node, `home`.
    ///
    /// # Errors
    /// The errors of [`Relay::new`] and of open(2).
    pub(super) fn replace(&self, record: &File, path: &[u8], home: Held) -> Result<Held> {
        let is_device = is_of(&self.state, record);
        let is_dev_tty = record.pos.get() == terminal_number(self.state.major, self.state.minor);
        // A kept terminal has no file at home.
        if !(is_device || is_dev_tty) || self.is_kept != (record.id.get() == 0) {
            return Ok(home);
        }
        let mut new = self.new.lock();
        let mut file = new.slave.clone().unwrap_or_else(|| home.clone());
        if is_dev_tty && file.terminal_key() == Some(self.tty.key()) {
            file = open_dev_tty(&file, record.flags.get())?;
        }
        if let Some(master) = new.master.take_if(|_| is_device && can_relay(record)) {
            let ends = New {
                tty: self.tty.clone(),
                master,
                kept: new.kept.take(),
            };
            let relay = Relay::new(self.leader, self.user, ends, home, *record, path)?;
            new.relay = Some(relay);
        }
        Ok(file)
    }

    /// Gives a new terminal to the processes that were deputies, and so have not inherited it.
    #[inline(never)]
    pub(super) fn connect(&self, puppet_of: &dyn Fn(u32) -> Option<Arc<Puppet>>) -> Result {
        let Some(slave) = self.new.lock().slave.clone().filter(|_| self.at_home) else {
            return Ok(());
        };
        for puppet in members(self.leader, true).filter_map(puppet_of) {
            let file = slave.clone();
            puppet.act(move |_| {
                let joined = file.join_terminal(false);
                file.put_now();
                joined.map(|()| Next::Stay)
            })?;
        }
        Ok(())
    }

    /// The session has arrived, and runs in a moment.
    pub fn begin(&self) {
        if self.typed.is_empty() {
            self.tty.set(&self.state);
        } else {
            self.tty.retype(&self.typed, &self.state);
        }
        let mut ends = core::mem::take(&mut *self.new.lock());
        if let Some(relay) = ends.relay.take() {
            relay.start();
        }
        if let Some(slave) = ends.slave.take() {
            slave.put_now();
        }
    }
}

impl Drop for Ends {
    /// The session did not arrive.
    fn drop(&mut self) {
        if let Some(relay) = &self.relay {
            relay.leave();
        }
    }
}
