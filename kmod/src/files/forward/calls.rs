// SPDX-License-Identifier: GPL-2.0-only

//! The system calls on a proxy file, which become requests to the home of the file.

use super::guest::{proxies, tell_closed, Proxy};
use super::polls::with_question;
use super::ranges::at;
use super::request::{again, exchange, frame, new_req, OnSignal, OP_BYTES};
use super::{attributes, fcntl, ioctl, lease, lockers, property, ranges, splice, survey};
use crate::link;
use crate::linux::{POLLERR, POLLHUP, SEEK_CUR};
use crate::process::{count_forwarded, processes, returned, Role};
use crate::proto::file::request::Open;
use crate::proto::file::{
    self as wire_file, flag, Attr, FileKind, Lock, Op, Property, What, MAX_DATA_BYTES,
};
use crate::proto::id::MAX_NODE;
use crate::proto::polls::Question;
use crate::proto::wire::{self, Class};
use crate::puppet::puppets;
use crate::sys::fs::file::{
    self, Change, Fasync, Forwarded, Held, Inode, Iter, LockRange, PollHead,
};
use crate::sys::mm::caller::Caller;
use crate::sys::prelude::*;
use crate::sys::sync::wait::signal_pending;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use kernel::seq_file::{seq_print, SeqFile};
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::Arc;
use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::FromBytes;

/// For each node that has not answered in time: until when it is not asked for more, ns. A reader of `/proc` would wait
/// once for each file.
static SILENT_UNTIL: [Atomic<u64>; MAX_NODE as usize + 1] =
    [const { Atomic::new(0) }; MAX_NODE as usize + 1];
const SILENT_NS: u64 = 5_000_000_000;
/// /proc/PID/fdinfo shows no more locks of a file that is open elsewhere. Each is a request.
const MAX_SHOWN_LOCKS: i64 = 64;

impl Proxy {
    /// The proxy of a file that the home has just opened.
    pub(super) fn opened(&self, id: u64, flags: u32) -> Result<Arc<Self>> {
        let new = Self::new(id, self.home, self.kind, flags, None);
        let new = new.inspect_err(|_| {
            let _ = tell_closed(self.home, id);
        })?;
        new.shared.store(false, Relaxed);
        Ok(new)
    }

    /// Asks the home, unless it has just been silent.
    fn ask_briefly(&self, o: Op) -> Result<i64> {
        let silent_until = SILENT_UNTIL.get(usize::from(self.home.get())).ok_or(EIO)?;
        if self.is_lost() || task::now_ns() < silent_until.load(Relaxed) {
            return Err(EIO);
        }
        let answer = self.ask_once(None, &OnSignal::WaitBriefly, o, &[]);
        if matches!(answer, Err(e) if e == ETIMEDOUT) {
            silent_until.store(task::now_ns().saturating_add(SILENT_NS), Relaxed);
        }
        Ok(answer?.result)
    }

    /// When close(2) returns, the other end of a pipe has noticed it, and a port is free. Returns whether the file is closed.
    fn close_at_home(&self) -> bool {
        let is_program = Caller::new().is_ok() && puppets::get(task::tid().into()).is_none();
        // The target of a move sees only its own files being closed. For the others, it relies on the old threads.
        let role = processes::peek(file::tgid().into(), |p| p.role());
        let is_leftover =
            matches!(role, Some(Role::Away(to) | Role::Remnant(to)) if to != self.home);
        let waits = is_program || is_leftover;
        if let Some(left) = self.leftovers.as_ref().filter(|_| waits) {
            left.wait();
        }
        if waits && !is_program && super::leftovers::close(self.home, self.id).is_ok() {
            return true;
        }
        waits && self.ask_briefly(Op::new(What::Release, self.id)).is_ok()
    }

    /// Shows the locks as the kernel shows those of its own files. The reader may be any process, and must not wait for long.
    fn list_locks(&self, to: &SeqFile, is_full: &dyn Fn() -> bool) -> Option<()> {
        let goes_on = || self.may_be_locked() && !self.is_lost() && !is_full();
        let mut attr = Attr::default();
        for index in (0..MAX_SHOWN_LOCKS).take_while(|_| goes_on()) {
            let (mut lock, o) = (Lock::default(), self.op(None, What::Lock));
            (lock.start, lock.end) = (index.into(), i64::MAX.into());
            [lock.cmd, lock.kind, lock.owner] =
                [Lock::GET, Lock::UNLOCK, Lock::LISTED].map(U32::new);
            let answer = self.ask_once(None, &OnSignal::WaitBriefly, o, wire::bytes(&lock));
            lock = Lock::read_from_bytes(answer.ok()?.data()).ok()?;
            let owner = *["POSIX ", "OFDLCK", "FLOCK "].get(lock.owner.get() as usize)?;
            let kind = *["READ", "WRITE"].get(lock.kind.get() as usize)?;
            if index == 0 {
                attr = self.getattr().ok()?;
            }
            let (number, pid) = (index.saturating_add(1), lock.pid.get() as i32);
            seq_print!(
                to,
                "lock:\t{}: {} ADVISORY  {} {} ",
                number,
                owner,
                kind,
                pid
            );
            let (major, minor) = (attr.dev_major.get(), attr.dev_minor.get());
            seq_print!(to, "{:02x}:{:02x}:{} ", major, minor, attr.ino.get());
            match lock.end.get() {
                i64::MAX => seq_print!(to, "{} EOF\n", lock.start.get()),
                end => seq_print!(to, "{} {}\n", lock.start.get(), end),
            }
        }
        Some(())
    }

    /// After close(2), all clients of NFS must see what was written. The home closes its file only later, so it flushes it now.
    fn flush_at_home(&self) -> Result {
        if self.kind.is_stream() || !self.written.load(Relaxed) {
            return Ok(());
        }
        // A puppet closes descriptors while its process moves, and must not wait. The process still has the file.
        let is_puppet = puppets::get(task::tid().into()).is_some();
        if is_puppet || !self.written.xchg(false, Relaxed) {
            return Ok(());
        }
        if self.is_lost() {
            return Err(EIO);
        }
        let on_signal = match task::exiting() {
            true => OnSignal::WaitBriefly,
            false => OnSignal::Wait,
        };
        self.ask(None, on_signal, |_| {}, &[], What::Flush)
            .map(|_| ())
    }

    /// Ends the locks of the calling process, which has closed a descriptor: its last one here if `last`.
    fn end_locks(&self, file: &Held, last: bool) {
        let pid = file::tgid();
        let process = processes::get(pid.into());
        let has_deputies = process.as_ref().is_some_and(|p| p.home == self.home);
        let is_locked = !has_deputies && self.may_be_locked();
        let must_end = match &process {
            // Not when the process has left: then its locks stay.
            Some(p) => p.role().runs_here() && (is_locked || p.may_have_locks()),
            // Not for a task in which an arrival has failed: the process goes on elsewhere.
            None => {
                lockers::has(pid) || returned::of(pid).is_some() && lockers::has(lockers::RETURNED)
            }
        };
        let is_done = (must_end || is_locked) && !file.has_descriptor();
        if is_done {
            lockers::forget(self.id, pid);
        }
        if !must_end {
            return;
        }
        let fill = |o: &mut Op| {
            o.arg = U64::new(last.into());
            o.len = U32::new(is_done.into());
        };
        if !task::exiting() {
            let _ = self.ask(Some(file), OnSignal::Wait, fill, &[], What::Unlock);
        } else if last || !has_deputies {
            // The others end with its deputies. These may be stopped, and then nobody waits for them.
            let done = self.ask(Some(file), OnSignal::WaitBriefly, fill, &[], What::Unlock);
            if let Some(process) = process.filter(|_| done.is_err()) {
                process.forget_locks();
            }
        }
    }
}

impl Forwarded for Proxy {
    fn read(&self, file: &Held, pos: i64, how: u16, to: &mut Iter<'_>) -> Result<usize> {
        super::jobs::check_read(self)?;
        let mut total = 0usize;
        loop {
            let want = to.count().min(MAX_DATA_BYTES);
            if want == 0 {
                return Ok(total);
            }
            // Bytes that were read from a stream would be lost if they could not be written to the caller's memory.
            if self.kind.is_stream() && !to.is_writable(want) {
                return Err(EFAULT);
            }
            let offset = at(pos, total)?;
            let fill = |o: &mut Op| {
                o.how.set(o.how.get() | how);
                o.len = U32::new(want as u32);
                o.offset = I64::new(offset);
            };
            // A page of a mapping may come from here, and must not be missing because of a signal.
            let on = match self.kind.is_stream() {
                true if file.flags() & flag::NONBLOCK == 0 => OnSignal::Cancel,
                true if self.kind.has_job_control() => OnSignal::CancelLate,
                true => OnSignal::Restart,
                false => OnSignal::Wait,
            };
            let a = match self.ask(Some(file), on, fill, &[], What::Read) {
                Ok(a) => a,
                Err(_) if total > 0 => return Ok(total),
                Err(e) => return Err(e),
            };
            let got = a.data();
            if got.len() as i64 != a.result || got.len() > want {
                return Err(EIO);
            }
            let n = to.put(got);
            total = total.saturating_add(n);
            if n < got.len() {
                if pos < 0 && !self.kind.is_stream() {
                    self.seek(file, (n as i64).saturating_sub(a.result), SEEK_CUR)?;
                }
                return if total == 0 { Err(EFAULT) } else { Ok(total) };
            }
            if n < want || self.kind.is_stream() || a.cancelled {
                return Ok(total);
            }
        }
    }

    fn write(&self, file: &Held, pos: i64, how: u16, from: &mut Iter<'_>) -> Result<usize> {
        let mut total = 0usize;
        loop {
            let want = from.count().min(MAX_DATA_BYTES);
            if want == 0 {
                return Ok(total);
            }
            if self.is_lost() {
                return Err(EIO);
            }
            count_forwarded(file::tgid());
            let req = new_req();
            self.written.store(true, Relaxed);
            let mut o = self.op(Some(file), What::Write);
            o.req = U64::new(req);
            o.offset = I64::new(at(pos, total)?);
            o.how.set(o.how.get() | how);
            let mut v = frame(&o, want)?;
            let n = from.take(v.get_mut(OP_BYTES..).unwrap_or(&mut []));
            if n == 0 {
                if total == 0 && !self.kind.is_stream() {
                    let fill = |touch: &mut Op| (touch.offset, touch.how) = (o.offset, o.how);
                    self.ask(Some(file), OnSignal::Restart, fill, &[], What::Touch)?;
                }
                return if total == 0 { Err(EFAULT) } else { Ok(total) };
            }
            v.truncate(OP_BYTES.saturating_add(n));
            o.len = U32::new(n as u32);
            if let Some(head) = v.get_mut(..OP_BYTES) {
                head.copy_from_slice(wire::bytes(&o));
            }
            let on = match self.kind.is_stream() {
                true if self.kind.has_job_control() => OnSignal::CancelLate,
                true => OnSignal::Cancel,
                false if total == 0 => OnSignal::Restart,
                false => OnSignal::Wait,
            };
            let r = exchange(self.home, req, v, &on).and_then(|mut a| {
                // A write that reaches the limit of file sizes is short. Only the next one causes a signal.
                a.signal.take_if(|_| total > 0);
                self.asked(Some(file), &o, a)
            });
            let a = match r {
                Ok(a) => a,
                Err(e) => {
                    from.revert(n);
                    if again(e, self.home)? {
                        continue;
                    }
                    return if total == 0 { Err(e) } else { Ok(total) };
                }
            };
            let done = usize::try_from(a.result)
                .ok()
                .filter(|&d| d <= n)
                .ok_or(EIO)?;
            total = total.saturating_add(done);
            from.revert(n.saturating_sub(done));
            let is_over = match self.kind.is_stream() {
                true if a.cancelled || signal_pending() => true,
                true => done < n && (done == 0 || file.flags() & flag::NONBLOCK != 0),
                false => done < n,
            };
            if is_over {
                return Ok(total);
            }
        }
    }

    fn poll(self: Arc<Self>, file: &Held, events: u32, notify: bool) -> u32 {
        let question = Question { events, notify };
        // The poller may get a signal, here or below. A later event wakes it again.
        if !self.may_poll(question) {
            return 0;
        }
        if self.is_lost() {
            return POLLERR | POLLHUP;
        }
        if survey::is_idle(&self, events) {
            return 0;
        }
        count_forwarded(file::tgid());
        let o = with_question(self.op(Some(file), What::Poll), question);
        match self.ask_once(Some(file), &OnSignal::Leave(self.clone()), o, &[]) {
            Ok(a) => {
                // Without a survey, each file is asked for.
                let _ = survey::asked(&self, events);
                u32::try_from(a.result).unwrap_or(POLLERR)
            }
            Err(e) if e == EINTR || e == ERESTARTSYS => 0,
            Err(_) => POLLERR,
        }
    }

    fn ioctl(&self, file: &Held, cmd: u32, arg: u64) -> Result<i64> {
        match ranges::has_ioctl(file, cmd) {
            true => ranges::ioctl(self, file, cmd, arg).map(|()| 0),
            false => ioctl::call(self, file, cmd, arg),
        }
    }

    fn ioctl_begins(&self, file: &Held, command: u32) -> bool {
        fcntl::ioctl_begins(file, command.into());
        ranges::has_ioctl(file, command)
    }

    fn fetch_flags(&self, file: &Held) {
        if self.is_shared() {
            // If the home is lost, the next request says so.
            let _ = fcntl::share_flags(self, file, 0);
        }
    }

    fn fcntl_begins(&self, file: &Held, command: u32, arg: u64) {
        fcntl::begins(file, command.into(), arg);
    }

    fn fcntl(&self, file: &Held, command: u32, arg: u64, here: i64) -> Result<i64> {
        fcntl::call(self, file, command.into(), arg, here)
    }

    fn seek(&self, file: &Held, offset: i64, whence: i32) -> Result<i64> {
        let whence = u64::try_from(whence).map_err(|_| EINVAL)?;
        let fill = |o: &mut Op| {
            o.offset = I64::new(offset);
            o.arg = U64::new(whence);
        };
        Ok(self
            .ask(Some(file), OnSignal::Wait, fill, &[], What::Seek)?
            .result)
    }

    fn position(&self) -> Result<i64> {
        let mut o = self.op(None, What::Seek);
        (o.offset, o.arg) = (I64::ZERO, U64::new(SEEK_CUR as u64));
        self.ask_briefly(o)
    }

    fn show_locks(&self, to: &SeqFile, is_full: &dyn Fn() -> bool) {
        self.list_locks(to, is_full);
    }

    fn lock_begins(self: Arc<Self>, range: LockRange) -> Result {
        ranges::keep_lock_range(&self, range)
    }

    fn lock_from(&self, file: &Held, range: LockRange, lock: &mut Lock) -> Result {
        ranges::place_lock(file, range, lock)?;
        self.lock(file, lock)
    }

    fn copy(
        &self,
        from: (&Held, i64),
        to: (&Held, i64),
        bytes: usize,
        is_range: bool,
    ) -> Result<usize> {
        match is_range {
            true => ranges::copy_range(from, to, bytes),
            false => ranges::send(from, to, bytes),
        }
    }

    fn can_splice(&self) -> bool {
        self.kind.number() == FileKind::Fifo && !self.is_lost()
    }

    fn splice(&self, number: u64, arguments: [u64; 6]) -> Result<usize> {
        splice::call(number, arguments)
    }

    fn fsync(&self, file: &Held, start: i64, end: i64, datasync: bool) -> Result {
        let fill = |o: &mut Op| {
            o.offset = I64::new(start);
            o.arg = U64::new(end as u64);
            if datasync {
                o.how.set(o.how.get() | Op::DATASYNC);
            }
        };
        self.ask(Some(file), OnSignal::Wait, fill, &[], What::Fsync)
            .map(|_| ())
    }

    fn fallocate(&self, file: &Held, mode: i32, offset: i64, len: i64) -> Result {
        let fill = |o: &mut Op| {
            o.len = U32::new(mode as u32);
            o.offset = I64::new(offset);
            o.arg = U64::new(len as u64);
        };
        self.ask(Some(file), OnSignal::Wait, fill, &[], What::Fallocate)
            .map(|_| ())
    }

    fn lock(&self, file: &Held, lock: &mut Lock) -> Result {
        let may_be_relative = lock.start.get() == file::POSITION;
        if let Some(range) = ranges::kept_lock_range(self).filter(|_| may_be_relative) {
            ranges::place_lock(file, range, lock)?;
        }
        if lock.owner.get() == Lock::LEASE {
            return lease::ask(self, lock);
        }
        match processes::get(file::tgid().into()) {
            Some(p) => p.note_locks(),
            None => lockers::note(self.id, file::tgid())?,
        }
        self.note_lock();
        let data = wire::bytes(&*lock);
        let on = match lock.cmd.get() == Lock::SET_WAIT && lock.kind.get() != Lock::UNLOCK {
            true => OnSignal::CancelLate,
            false => OnSignal::Restart,
        };
        let a = self.ask(Some(file), on, |_| {}, data, What::Lock)?;
        if lock.cmd.get() == Lock::GET {
            *lock = Lock::read_from_bytes(a.data()).map_err(|_| EIO)?;
        } else if lock.owner.get() == Lock::OF_PROCESS && !file.has_descriptor() {
            // Another thread has closed the file while this one waited. The kernel fails the call.
            self.end_locks(file, false);
        }
        Ok(())
    }

    fn flush(&self, file: &Held, last: bool) -> Result {
        // First the data: whoever gets a lock next must see them.
        let flushed = self.flush_at_home();
        self.end_locks(file, last);
        flushed
    }

    fn getattr(&self) -> Result<Attr> {
        let a = self.ask(None, OnSignal::Wait, |_| {}, &[], What::Getattr)?;
        Attr::read_from_bytes(a.data()).map_err(|_| EIO)
    }

    fn setattr(&self, inode: &Inode, change: &mut Change<'_>) -> Result {
        attributes::change(self, inode, change)
    }

    fn permits(&self, inode: &Inode, access: u32) -> Result {
        attributes::refresh(self, inode)?;
        inode.permits(access)
    }

    fn property(
        &self,
        which: Property,
        data: [&[u8]; 2],
        flags: u32,
        to: &mut [u8],
    ) -> Result<usize> {
        property::ask(self, which, data, flags, to)
    }

    fn closed(self: Arc<Self>) {
        proxies::remove_exact(self.id, &self);
        drop(lockers::lockers::remove(self.id));
        if self.is_lost() || self.close_at_home() {
            return;
        }
        let (home, id) = (self.home, self.id);
        if tell_closed(home, id) == Err(ENOBUFS) {
            let again = move || {
                while link::wait_room(home, Class::Control).is_ok()
                    && tell_closed(home, id) == Err(ENOBUFS)
                {}
            };
            if work::spawn_in(Queue::Reports, again).is_err() {
                pr_err!("files: cannot report the close of {:x}\n", id);
            }
        }
    }

    fn poll_head(&self) -> &PollHead {
        &self.poll_head
    }

    fn fasync(&self) -> &Fasync {
        &self.fasync
    }

    fn start_signals(&self) {
        self.watch_for_signals();
    }

    fn signal_room(&self) {
        self.watch_for_room();
    }

    fn node(&self) -> u16 {
        match self.is_lost() {
            true => 0,
            false => self.home.get(),
        }
    }

    fn again(&self, flags: u32) -> Result<Arc<dyn Forwarded>> {
        let flags = flags & flag::CARRIED;
        let (mine, _) = task::creds()?;
        let caller = wire_file::Caller::user(mine.fsuid, 0);
        let a = self.request(&Open { caller, flags }, OnSignal::Borrow, &[])?;
        let id = wire_file::ids(a.data()).first().ok_or(EIO)?.get();
        Ok(self.opened(id, flags)?)
    }
}
