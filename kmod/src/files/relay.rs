// SPDX-License-Identifier: GPL-2.0-only

//! Terminals of sessions whose leader runs on this node, and whose terminal is on another one.
//!
//! On its host, a session gets a new terminal, as with ssh. So the kernel there knows its process groups: job control works
//! for all that the session starts, and programs can open `/dev/tty`. The terminal at home passes everything through. Two
//! threads copy between both: what programs print, and what is typed.
//!
//! ```text
//!   host: programs <-> terminal <-> master <-> [Relay] <-> proxy file  ...  home: terminal <-> sshd or an emulator
//! ```

pub mod kept;

use self::kept::Unseen;
use super::forward::guest::Proxy;
use super::forward::pool::{self, Place};
use crate::base::clock::in_ms;
use crate::image::Terminal;
use crate::linux::{SIGCONT, SIGHUP, SIGWINCH, SI_KERNEL, TCGETS2, TIOCGWINSZ};
use crate::process::processes;
use crate::procfs::text::Text;
use crate::proto::file::{flag, File};
use crate::proto::id::NodeId;
use crate::proto::process::Signal;
use crate::proto::wire;
use crate::sys::fs::file::Held;
use crate::sys::fs::terminal::{Master, Tty};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work;
use crate::sys::sync::work::{Hold, Interrupter, Worker};
use crate::sys::task;
use core::sync::atomic::{AtomicBool, Ordering};
use kernel::sync::{new_mutex, new_spinlock, Arc, Mutex, SpinLock};

const BUFFER_BYTES: usize = 4096;
/// How long to wait until the terminal at home passes everything through, until the threads have stopped, and until all
/// is printed, ms.
const RAW_MS: u32 = 2000;
const STOP_MS: u32 = 5000;
const PRINT_MS: u32 = 2000;
const PAUSE_MS: u32 = 2;

table! {
    /// The terminals by the PID of the leader of their session.
    relays: Relay
}

/// Creates the table when the module is loaded.
pub fn init() {
    relays::init();
}

/// A terminal on this node that belongs to one on another node.
#[pin_data]
pub struct Relay {
    leader: u32,
    /// The user of the session.
    user: u32,
    tty: Tty,
    master: Master,
    /// What was typed and could not be passed on before the session left.
    #[pin]
    typed: SpinLock<KVec<u8>>,
    /// What was printed and could not be passed on before the session was to leave.
    #[pin]
    printed: SpinLock<KVec<u8>>,
    #[pin]
    unseen: Mutex<Unseen>,
    /// What an image says about the terminal at home. Once this one is kept, that counts as `lost`.
    proxy: Arc<Proxy>,
    lost: Arc<Proxy>,
    record: File,
    path: KVec<u8>,
    #[pin]
    state: SpinLock<State>,
    #[pin]
    changed: WaitQueue,
    /// Whether text is on its way home.
    is_printing: AtomicBool,
    _hold: Hold,
}

#[derive(Default)]
struct State {
    /// The terminal at home, until this one is kept.
    home: Option<Held>,
    threads: [Option<Interrupter>; 2],
    /// Which threads were started and have not ended.
    running: [bool; 2],
    /// Which of them must be started again if they end, because they may have been told to.
    again: [bool; 2],
    /// The threads end at the next opportunity.
    is_paused: bool,
}

/// A new terminal that has no session at home yet.
pub struct New {
    /// The session's own terminal.
    pub tty: Tty,
    /// The end that the relay uses.
    pub master: Master,
    /// The output of a terminal that is kept.
    pub kept: Option<Unseen>,
}

/// The relay of the terminal to which a file leads. For a job that leaves without its session, a kept terminal is an ordinary one.
pub fn of_file(file: &Held) -> Option<Arc<Relay>> {
    find(file).filter(|r| !r.is_kept() || r.is_paused())
}

/// The relay of the terminal `tty`, whose session has this leader.
pub fn of_session(leader: u32, tty: &Tty) -> Option<Arc<Relay>> {
    relays::get(leader.into()).filter(|r| r.tty.key() == tty.key())
}

fn find(file: &Held) -> Option<Arc<Relay>> {
    let key = file.terminal_key()?;
    for (_, r) in relays::all() {
        if r.tty.key() == key {
            return Some(r);
        }
    }
    None
}

/// Describes the terminals.
pub fn describe(text: &mut Text<'_>) {
    for (_, r) in relays::all() {
        let (running, is_paused) = {
            let s = r.state.lock();
            (s.running.iter().filter(|r| **r).count(), s.is_paused)
        };
        text.line(format_args!(
            "terminal of session {}: belongs to one on {}, threads: {running}, paused: {is_paused}, kept: {}",
            r.leader, r.proxy.home, r.is_kept()
        ));
    }
}

/// Whether this signal says that the size of the terminal at home has changed, and a relay tells the session.
pub fn is_new_size(frame: &[u8]) -> bool {
    let Ok((s, _)) = wire::split::<Signal>(frame) else {
        return false;
    };
    let is_size = s.signo.get() == SIGWINCH && s.code.get() == SI_KERNEL;
    let relay = relays::get(s.pid.get().into()).filter(|_| is_size);
    let Some(relay) = relay else { return false };
    pool::push(Place::Brief(relay.user), move |thread| {
        if thread.is_ok() {
            relay.take_size();
        }
    });
    true
}

/// Whether this signal from `peer` says that the terminal at home was hung up, and the terminal here tells the session.
/// Otherwise its leader would get SIGHUP from both. A session with a kept terminal hears nothing of it.
pub fn is_hang_up(peer: NodeId, frame: &[u8]) -> bool {
    let Ok((s, _)) = wire::split::<Signal>(frame) else {
        return false;
    };
    if !matches!(s.signo.get(), SIGHUP | SIGCONT) || s.code.get() != SI_KERNEL {
        return false;
    }
    let pid = u64::from(s.pid.get());
    if relays::get(pid).is_some_and(|r| r.is_kept()) {
        return true;
    }
    if s.signo.get() != SIGHUP {
        return false;
    }
    let Some(leader) = processes::get(pid).filter(|p| p.home == peer) else {
        return false;
    };
    let Some(relay) = relays::get(pid).filter(|r| !r.is_paused()) else {
        return leader.is_hung_up();
    };
    // Its threads may not notice, because they wait for the programs. A second hang-up does nothing.
    pool::push(Place::Brief(relay.user), move |thread| {
        if thread.is_ok() {
            relay.master.hang_up();
        }
    });
    true
}

/// Waits until all that the programs of a session have printed is at its home. The leader has ended.
pub fn flush(leader: u32) {
    if let Some(relay) = relays::get(leader.into()) {
        relay.flush();
    }
}

impl Relay {
    /// Connects a new terminal with that at home, `home`, which `record` and `path` describe. Nothing is copied before
    /// [`Self::start`].
    ///
    /// # Errors
    /// `EEXIST` when the session has one already; `EBADMSG` when the terminal is not on another node; `ENOMEM`.
    pub fn new(
        leader: u32,
        user: u32,
        new: New,
        home: Held,
        record: File,
        path: &[u8],
    ) -> Result<Arc<Self>> {
        let proxy = home.forwarded::<Proxy>().ok_or(EBADMSG)?;
        // The threads wait for input, whatever the programs want.
        home.set_flags(0, flag::NONBLOCK);
        let mut name = KVec::new();
        name.extend_from_slice(path, GFP_KERNEL)?;
        let New { tty, master, kept } = new;
        let (is_kept, unseen) = (kept.is_some(), kept.unwrap_or_default());
        let lost = Proxy::lost(proxy.home, proxy.kind, record.flags.get())?;
        let state = State {
            home: Some(home),
            ..State::default()
        };
        let relay = Arc::pin_init(
            pin_init!(Self {
                leader,
                user,
                tty,
                master,
                proxy,
                lost,
                unseen <- new_mutex!(unseen),
                record,
                path: name,
                typed <- new_spinlock!(KVec::new()),
                printed <- new_spinlock!(KVec::new()),
                state <- new_spinlock!(state),
                changed <- WaitQueue::new(),
                is_printing: AtomicBool::new(false),
                _hold: Hold::new()?,
            }? Error),
            GFP_KERNEL,
        )?;
        if is_kept {
            relay.keep();
        }
        relays::insert(leader.into(), relay.clone())?;
        Ok(relay)
    }

    /// The file at home for which the terminal stands, for an image.
    pub fn at_home(&self) -> (&Arc<Proxy>, File, &[u8]) {
        if !self.is_kept() {
            return (&self.proxy, self.record, &self.path);
        }
        // Its old device number may be that of another terminal in the same image.
        let (mut record, here) = (self.record, self.tty.state());
        record.rdev_major.set(here.major);
        record.rdev_minor.set(here.minor);
        (&self.lost, record, &self.path)
    }

    /// The owner, the group and the permissions of the terminal here.
    pub fn device(&self) -> Terminal {
        self.master.device()
    }

    fn home(&self) -> Option<Held> {
        self.state.lock().home.clone()
    }

    /// Starts to copy.
    pub fn start(self: &Arc<Self>) {
        let known = {
            let mut s = self.state.lock();
            s.is_paused = false;
            // A thread that waits for the home may not have noticed that it was to end.
            s.again = s.running;
            core::mem::replace(&mut s.running, [true; 2])
        };
        for which in (0..).zip(known).filter(|(_, runs)| !runs) {
            self.run(which.0);
        }
    }

    fn run(self: &Arc<Self>, which: usize) {
        let relay = self.clone();
        let copy = match which {
            0 => Self::print,
            _ => Self::type_in,
        };
        pool::push(Place::Blocked(self.user), move |thread| {
            if let Ok(me) = thread {
                let go = {
                    let mut s = relay.state.lock();
                    if let Some(place) = s.threads.get_mut(which) {
                        *place = Some(me.interrupter());
                    }
                    !s.is_paused
                };
                let r = if go { copy(&relay, me) } else { Ok(()) };
                pr_debug!("terminal of {}: {}: {:?}\n", relay.leader, which, r);
            }
            relay.ended(which);
        });
    }

    fn is_paused(&self) -> bool {
        self.state.lock().is_paused
    }

    /// A thread has ended. Unless it was told to, the terminal is gone here or at home.
    fn ended(self: &Arc<Self>, which: usize) {
        let again = {
            let mut s = self.state.lock();
            let is_paused = s.is_paused;
            let again = s.again.get_mut(which).map(core::mem::take);
            again.unwrap_or(false) && !is_paused
        };
        if again {
            return self.run(which);
        }
        let (other, is_paused) = {
            let mut s = self.state.lock();
            if let Some(runs) = s.running.get_mut(which) {
                *runs = false;
            }
            let mine = s.threads.get_mut(which).and_then(Option::take);
            let other = s.threads.iter().flatten().next().cloned();
            drop(mine);
            (other, s.is_paused)
        };
        self.changed.wake();
        // A kept terminal needs no thread for input.
        if !is_paused && (which == 0 || !self.is_kept()) {
            // The terminal is hung up at the latest when the relay closes the master.
            if let Some(leader) = processes::get(self.leader.into()) {
                leader.set_hung_up();
            }
            self.state.lock().is_paused = true;
            if let Some(other) = other {
                other.interrupt();
            }
            self.leave();
        }
    }

    /// Copies what programs print, until no program has the terminal any more.
    fn print(&self, me: &Worker) -> Result {
        self.wait_raw();
        let mut buffer = KVec::of_zeros(BUFFER_BYTES)?;
        loop {
            let printed = self.print_some(&mut buffer);
            self.is_printing.store(false, Ordering::SeqCst);
            match printed {
                Ok(0) => {
                    self.linger();
                    return Ok(());
                }
                // Nothing else would notice an interruption while output keeps coming.
                Ok(_) if self.is_paused() => return Ok(()),
                Ok(_) => {}
                Err(e) if e == EAGAIN && self.is_kept() => {}
                Err(e) if is_interruption(e) && !self.is_paused() => me.settle(),
                Err(e) => return Err(e),
            }
        }
    }

    /// Copies some text, first what could not be passed on before. Returns its length, 0 at the end.
    fn print_some(&self, buffer: &mut [u8]) -> Result<usize> {
        let begin = || self.is_printing.store(true, Ordering::SeqCst);
        let rest = core::mem::replace(&mut *self.printed.lock(), KVec::new());
        if !rest.is_empty() {
            begin();
            self.show(&rest)?;
            return Ok(rest.len());
        }
        let n = self.master.read(buffer, begin)?;
        self.show(buffer.get(..n).unwrap_or_default())?;
        Ok(n)
    }

    /// Writes to the terminal at home. If that is interrupted, the rest is kept.
    fn show(&self, mut text: &[u8]) -> Result {
        while !text.is_empty() {
            let Some(home) = self.home() else {
                self.collect(text);
                break;
            };
            match home.write(text, -1, 0) {
                Ok(0) | Err(_) if self.keep_if_detached() => {}
                Ok(0) => return Err(EIO),
                Ok(n) => text = text.get(n..).unwrap_or_default(),
                Err(e) => {
                    let _ = self.printed.lock().extend_from_slice(text, GFP_ATOMIC);
                    return Err(e);
                }
            }
        }
        Ok(())
    }

    /// Writes all that is left to the terminal at home, which may not take it: its user may not look.
    fn show_rest(&self) -> Result {
        let mut buffer = KVec::of_zeros(BUFFER_BYTES)?;
        let end_ns = in_ms(PRINT_MS);
        loop {
            let text = core::mem::replace(&mut *self.printed.lock(), KVec::new());
            match self.show(&text) {
                // A process that stays keeps printing.
                Ok(()) if self.is_kept() && task::now_ns() >= end_ns => return Err(ETIMEDOUT),
                Ok(()) if self.master.has_text() => {
                    let n = self.master.read_now(&mut buffer)?;
                    let text = buffer.get(..n).unwrap_or_default();
                    self.printed.lock().extend_from_slice(text, GFP_ATOMIC)?;
                    if n == 0 {
                        return Ok(());
                    }
                }
                Err(e) if e == EAGAIN && task::now_ns() < end_ns => task::sleep_ms(PAUSE_MS),
                Err(e) if e == EAGAIN => return Err(ETIMEDOUT),
                r => return r,
            }
        }
    }

    /// Copies what is typed at home.
    fn type_in(&self, me: &Worker) -> Result {
        self.wait_raw();
        let rest = core::mem::replace(&mut *self.typed.lock(), KVec::new());
        if !rest.is_empty() {
            let done = self.master.write(&rest);
            let rest = rest.get(done..).unwrap_or_default();
            self.typed.lock().extend_from_slice(rest, GFP_ATOMIC)?;
        }
        let mut buffer = KVec::of_zeros(BUFFER_BYTES)?;
        while let Some(home) = self.home().filter(|_| !self.is_paused()) {
            match home.read(&mut buffer, -1) {
                Ok(0) => break,
                Ok(n) => {
                    let text = buffer.get(..n).unwrap_or_default();
                    let done = self.master.write(text);
                    if done < n {
                        let rest = text.get(done..).unwrap_or_default();
                        let _ = self.typed.lock().extend_from_slice(rest, GFP_ATOMIC);
                        break;
                    }
                }
                Err(e) if is_interruption(e) => me.settle(),
                Err(e) => {
                    pr_debug!("terminal of {}: {:?}\n", self.leader, e);
                    break;
                }
            }
        }
        if self.keep_if_detached() {
            self.typed.lock().clear();
        } else if !self.is_paused() {
            self.master.hang_up();
        }
        Ok(())
    }

    /// The home sets its terminal when it knows that the session has left.
    fn wait_raw(&self) {
        for _ in (0..RAW_MS / PAUSE_MS).take_while(|_| !self.is_kept()) {
            let settings = self.proxy.query(TCGETS2);
            if settings.is_err() || settings.is_ok_and(|a| is_raw(a.data())) {
                return;
            }
            work::sleep(PAUSE_MS);
        }
    }

    fn take_size(&self) {
        let Ok(answer) = self.proxy.query(TIOCGWINSZ) else {
            return;
        };
        let at = |k: usize| {
            let number = answer.data().chunks_exact(2).nth(k);
            number
                .and_then(|n| n.try_into().ok())
                .map_or(0, u16::from_le_bytes)
        };
        self.tty.resize(&Terminal {
            rows: at(0),
            columns: at(1),
            width: at(2),
            height: at(3),
            ..Terminal::default()
        });
    }

    fn flush(&self) {
        for _ in 0..PRINT_MS / PAUSE_MS {
            let is_idle = !self.master.has_text()
                && self.printed.lock().is_empty()
                && !self.is_printing.load(Ordering::SeqCst);
            if is_idle || self.state.lock().running == [false; 2] {
                return;
            }
            task::sleep_ms(PAUSE_MS);
        }
    }

    /// Stops copying, because the session is about to leave. All that was printed is at home then. Returns what was typed, and
    /// is neither there nor in the terminal here.
    ///
    /// # Errors
    /// `ETIMEDOUT` when the home does not answer, or its terminal takes no text.
    pub fn pause(self: &Arc<Self>) -> Result<KVec<u8>> {
        self.keep_if_detached();
        let threads = {
            let mut s = self.state.lock();
            s.is_paused = true;
            [s.threads[0].clone(), s.threads[1].clone()]
        };
        threads.iter().flatten().for_each(|t| t.interrupt());
        let stopped = self.changed.wait(Until::Kill, STOP_MS, || {
            self.state.lock().running == [false; 2]
        });
        if stopped != Woken::Ready {
            return Err(ETIMEDOUT);
        }
        // A viewer may still be typing.
        drop(self.unseen.lock());
        let set_flags = |flags| {
            self.home()
                .map(|home| home.set_flags(flags, flag::NONBLOCK))
        };
        set_flags(flag::NONBLOCK);
        let shown = self.show_rest();
        set_flags(0);
        shown?;
        Ok(core::mem::replace(&mut *self.typed.lock(), KVec::new()))
    }

    /// The session has left, or has no terminal any more.
    pub fn leave(self: &Arc<Self>) {
        relays::remove_exact(self.leader.into(), self);
    }
}

fn is_interruption(e: Error) -> bool {
    e == EINTR || e == ERESTARTSYS
}

/// Whether a `struct termios2` passes everything through.
fn is_raw(settings: &[u8]) -> bool {
    let at = |k: usize| {
        let number = settings
            .chunks_exact(4)
            .nth(k)
            .and_then(|n| n.try_into().ok());
        number.map_or(0, u32::from_le_bytes)
    };
    let t = Terminal {
        oflag: at(1),
        lflag: at(3),
        ..Terminal::default()
    };
    t.is_raw()
}
