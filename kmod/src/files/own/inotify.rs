// SPDX-License-Identifier: GPL-2.0-only

//! Files of inotify(7) that watch only file systems that both nodes have mounted. The target finds the watched files by their
//! paths. It adds the watches last, when the processes have their own rights, and opening their files causes no more events.

use super::{created, only, Creator, Kind};
use crate::base::bytes::joined;
use crate::image::fdinfo::watched_devices;
use crate::image::{InotifyEntry, InotifyState, MAX_RECORD_BYTES};
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::puppet::{Expect, Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::fs::inotify::Inotify;
use crate::sys::fs::own::Inode;
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::str::CString;
use kernel::sync::Arc;
use zerocopy::{FromBytes, IntoBytes};

/// Maximum size of all watches and events of one file. They are in one record.
const MAX_STATE_BYTES: usize = MAX_RECORD_BYTES - 4096;
/// Maximum length of the text that describes the watches, each of which has about 100 bytes.
const MAX_TEXT_BYTES: usize = 16 << 20;
/// Maximum length of the list of the mounts of a process.
const MAX_MOUNTINFO_BYTES: usize = 4 << 20;
/// Maximum number of places at which watched file systems are looked at.
const MAX_PLACES: usize = 64;
const IN_DONT_FOLLOW: u32 = 0x0200_0000;

/// Major and minor number of the device of a file system.
type Device = (u32, u32);

/// The inode number that the file with this device, number and path has at the target, if it is there.
type InodeThere<'a> = &'a dyn Fn(Device, u64, &[u8]) -> Option<u64>;

pub(super) struct Watcher;

impl Kind for Watcher {
    fn create(&self, by: &Creator<'_>, _bytes: u64, _state: &[u8]) -> Result<KVec<Held>> {
        only(created(by.puppet, Syscall::new(nr::INOTIFY_INIT1, &[0]))?)
    }
}

/// The file systems on which an inotify file has watches.
///
/// # Errors
/// `E2BIG`, `ENOMEM`.
pub fn watched_by(file: &Held) -> Result<KVec<Device>> {
    let text = file.text(MAX_TEXT_BYTES)?;
    let mut devices = KVec::new();
    for dev in watched_devices(&text).flatten() {
        let device = Inode { ino: 0, dev }.device();
        if !devices.contains(&device) {
            devices.push(device, GFP_KERNEL)?;
        }
    }
    Ok(devices)
}

/// The state of an inotify file of the thread `tid`, which watches these file systems. `None` if a watched file has no known path,
/// or if the state is too large.
///
/// # Errors
/// `ENOMEM`; `ENOENT` when the thread has ended.
#[inline(never)]
pub fn watcher_state(
    file: &Held,
    tid: u32,
    devices: &[Device],
    there: InodeThere<'_>,
) -> Result<Option<KVec<u8>>> {
    let inotify = Inotify::of(file)?;
    let tops = tops_of(tid, devices)?;
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let mut watches = KVVec::<u8>::new();
    let (mut from, mut count) = (1, 0u32);
    while inotify.watch(from, None, &mut path).is_some() {
        // The mounts of a session come last, and its user may not be allowed to take another way.
        let named = tops.iter().rev().find_map(|top| {
            let watch = inotify.watch(from, Some(top), &mut path);
            let watch = watch.filter(|w| w.name_bytes != 0)?;
            let ino = there(
                top.inode().device(),
                watch.ino,
                path.get(..watch.name_bytes as usize)?,
            )?;
            Some(InotifyEntry { ino, ..watch })
        });
        let Some(watch) = named.filter(|_| watches.len() < MAX_STATE_BYTES) else {
            return Ok(None);
        };
        let name = path.get(..watch.name_bytes as usize).ok_or(EINVAL)?;
        watches.extend_from_slice(watch.as_bytes(), GFP_KERNEL)?;
        watches.extend_from_slice(name, GFP_KERNEL)?;
        from = watch.wd.saturating_add(1);
        count = count.saturating_add(1);
    }
    // After the watches, so that the program hears of one that ends meanwhile.
    let events = match inotify.events(MAX_STATE_BYTES) {
        Err(e) if e == E2BIG => return Ok(None),
        events => events?,
    };
    if watches.len().saturating_add(events.len()) > MAX_STATE_BYTES {
        return Ok(None);
    }
    let head = InotifyState {
        next_wd: inotify.next_wd(),
        watches: count,
    };
    let state: KVec<u8> = joined(&[head.as_bytes(), watches.as_slice(), events.as_slice()])?;
    Ok(Some(state))
}

/// Whether the events that wait in an inotify file are still those in its `state`.
///
/// # Errors
/// `ENOMEM`.
pub fn has_same_events(file: &Held, state: &[u8]) -> Result<bool> {
    let (head, mut events) = InotifyState::read_from_prefix(state).map_err(|_| EINVAL)?;
    for _ in 0..head.watches {
        take_entry(&mut events)?;
    }
    match Inotify::of(file)?.events(MAX_STATE_BYTES) {
        Err(e) if e == E2BIG => Ok(false),
        now => Ok(now?.as_slice() == events),
    }
}

/// The top directories of the mounts of these file systems that the thread `tid` sees.
#[inline(never)]
fn tops_of(tid: u32, devices: &[Device]) -> Result<KVec<Held>> {
    let mut tops = KVec::new();
    if devices.is_empty() {
        return Ok(tops);
    }
    let directory = CString::try_from_fmt(fmt!("/proc/{tid}/"))?;
    let in_proc = |name: &[u8]| -> Result<KVec<u8>> { joined(&[directory.to_bytes(), name]) };
    let text = contents_of(&in_proc(b"mountinfo")?)?;
    let mounts = text.split(|b| *b == b'\n').filter_map(mount_in);
    for (_, place) in mounts.filter(|m| devices.contains(&m.0)).take(MAX_PLACES) {
        let mut path = in_proc(b"root")?;
        append_unescaped(&mut path, place)?;
        if let Ok(top) = Held::open_here(&path, flag::PATH) {
            tops.push(top, GFP_KERNEL)?;
        }
    }
    Ok(tops)
}

fn contents_of(path: &[u8]) -> Result<KVVec<u8>> {
    let file = Held::open_here(path, 0)?;
    let mut text = KVVec::<u8>::new();
    let mut part = KVec::of_zeros(4096)?;
    while text.len() < MAX_MOUNTINFO_BYTES {
        match file.read(&mut part, -1)? {
            0 => return Ok(text),
            n => text.extend_from_slice(part.get(..n).ok_or(EIO)?, GFP_KERNEL)?,
        }
    }
    Err(E2BIG)
}

/// The device and the mount point in a line of `mountinfo`.
fn mount_in(line: &[u8]) -> Option<(Device, &[u8])> {
    let mut fields = line.split(|b| *b == b' ');
    let (major, minor) = core::str::from_utf8(fields.nth(2)?).ok()?.split_once(':')?;
    Some(((major.parse().ok()?, minor.parse().ok()?), fields.nth(1)?))
}

/// Appends a path of `mountinfo`, in which octal numbers like `\040` stand for bytes.
fn append_unescaped(path: &mut KVec<u8>, text: &[u8]) -> Result {
    let mut parts = text.split(|b| *b == b'\\');
    path.extend_from_slice(parts.next().unwrap_or_default(), GFP_KERNEL)?;
    for part in parts {
        let (digits, rest) = part.split_at_checked(3).ok_or(EINVAL)?;
        let byte = digits.iter().fold(0u8, |n, d| (n << 3) | (d & 7));
        path.push(byte, GFP_KERNEL)?;
        path.extend_from_slice(rest, GFP_KERNEL)?;
    }
    Ok(())
}

/// Takes the first entry and its name from `rest`.
fn take_entry<'a>(rest: &mut &'a [u8]) -> Result<(InotifyEntry, &'a [u8])> {
    let all = *rest;
    let (entry, after) = InotifyEntry::read_from_prefix(all).map_err(|_| EBADMSG)?;
    let split = after.split_at_checked(entry.name_bytes as usize);
    let (name, after) = split.ok_or(EBADMSG)?;
    if name.len() > MAX_PATH_BYTES || name.contains(&0) {
        return Err(EBADMSG);
    }
    *rest = after;
    Ok((entry, name))
}

/// Gives a new inotify file its events and its watches. The puppet has the rights of the processes. If a file cannot be watched,
/// `blame` gets its path.
///
/// # Errors
/// `EBADMSG` when the state is invalid; `ESTALE` when a path leads to another file here; the errors of inotify_init1(2) and
/// inotify_add_watch(2).
#[inline(never)]
pub fn watch_again(
    puppet: &Arc<Puppet>,
    file: &Held,
    state: &[u8],
    blame: &dyn Fn(&[u8]),
) -> Result {
    let (head, mut watches) = InotifyState::read_from_prefix(state).map_err(|_| EBADMSG)?;
    let inotify = Inotify::of(file)?;
    count_for_user(puppet, file.clone())?;
    let mut events = watches;
    for _ in 0..head.watches {
        take_entry(&mut events)?;
    }
    while !events.is_empty() {
        let (event, name) = take_entry(&mut events)?;
        inotify.queue(&event, name)?;
    }
    let added = puppet.lend(file.clone(), |fd| {
        (0..head.watches).try_for_each(|_| {
            let (watch, path) = take_entry(&mut watches)?;
            add_watch(puppet, fd, &inotify, &watch, path).inspect_err(|_| blame(path))
        })
    });
    inotify.set_next_wd(head.next_wd);
    added
}

/// Has a file that root may have created count against the limits of the puppet's user.
fn count_for_user(puppet: &Arc<Puppet>, file: Held) -> Result {
    let fd = puppet.call(Syscall::new(nr::INOTIFY_INIT1, &[0]))? as u32;
    puppet.ask(move || {
        let other = Held::remove(fd)?;
        let swapped = Inotify::of(&other).and_then(|o| Inotify::of(&file)?.swap_users(&o));
        other.put_now();
        swapped
    })
}

/// Has the puppet, which has the file open as `fd`, add one watch.
fn add_watch(
    puppet: &Puppet,
    fd: u32,
    inotify: &Inotify<'_>,
    watch: &InotifyEntry,
    path: &[u8],
) -> Result {
    let s = puppet.scratch();
    let args = [fd.into(), s, (watch.mask | IN_DONT_FOLLOW).into()];
    let add = Syscall::new(nr::INOTIFY_ADD_WATCH, &args).with(s, joined(&[path, &[0]])?);
    inotify.set_next_wd(watch.wd);
    puppet.call(add.expecting(Expect::Exactly(watch.wd.into())))?;
    // It may have ended already.
    match inotify.watch(watch.wd, None, &mut []) {
        Some(new) if new.wd == watch.wd && new.ino != watch.ino => Err(ESTALE),
        _ => Ok(()),
    }
}
