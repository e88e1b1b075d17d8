// SPDX-License-Identifier: GPL-2.0-only

//! Makes the mounts of a sandbox: first each one apart, while the paths of this node still lead somewhere, and then their tree.

use super::builder::{Argument, Argument::*, Builder};
use crate::adopt::parse::bad;
use crate::adopt::progress::Progress;
use crate::base::bytes::joined;
use crate::image::{fixed, SandboxPart as Part, SandboxRecord as Record};
use crate::linux::{S_IFDIR, S_IFLNK, S_IFMT};
use crate::proto::file::{flag, Attr};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::pid_namespace;
use zerocopy::IntoBytes;

const EMPTY_PATH: u64 = 0x1000;
const RECURSIVE: u64 = 0x8000;
const ITSELF: Argument<'static> = Bytes(b"");
const HERE: Argument<'static> = Bytes(b".");

/// Returns the root directory. A new `/proc` needs a builder that has made a PID namespace: `has_pids`.
#[inline(never)]
pub(super) fn build(
    by: &Builder<'_>,
    parts: &[Record<'_>],
    has_pids: bool,
    progress: &Progress,
) -> Result<Held> {
    let mut made = KVVec::new();
    for some in parts.chunk_by(|_, next| matches!(next.part, Part::File | Part::Link | Part::Data))
    {
        let (one, files) = some.split_first().ok_or(EBADMSG)?;
        let fd = match one.part {
            Part::Bind => bind(by, one).inspect_err(|_| progress.blame(one.data))?,
            Part::New => create(by, one, has_pids)
                .and_then(|fd| fill(by, fd, files).map(|()| fd))
                .inspect_err(|_| progress.blame(one.path))?,
            Part::Automount => {
                wake(by, one.path)?;
                continue;
            }
            _ => continue,
        };
        set_flags(by, fd, 0, [one.numbers[0] & !TIMES, 0, 0])?;
        made.push((fd, one.path), GFP_KERNEL)?;
    }
    if made.first().is_none_or(|first| first.1 != b"/") {
        return Err(EBADMSG);
    }
    for (fd, path) in &made {
        attach(by, *fd, path).inspect_err(|_| progress.blame(path))?;
    }
    for one in parts.iter().filter(|one| one.part == Part::Adjust) {
        let change = |flags| {
            by.0.lend(by.find(one.path)?, |fd| set_flags(by, fd.into(), 0, flags))
        };
        let [set, clear, ..] = one.numbers;
        // This node may have no such mount, or a stricter one.
        let _ = (clear != 0).then(|| change([0, clear, 0]));
        if set != 0 && change([set, 0, 0]).is_err() {
            progress.blame(one.path);
            return Err(ESTALE);
        }
    }
    for (fd, path) in made {
        if !by.find(path)?.has_mount_of(&by.file(fd)?) {
            progress.blame(path);
            return Err(ESTALE);
        }
    }
    by.find(b"/")
}

/// The flags for access times.
const TIMES: u64 = 0xf0;

fn set_flags(by: &Builder<'_>, fd: u64, how: u64, [set, clear, propagation]: [u64; 3]) -> Result {
    let change = [set, clear, propagation, 0];
    let arguments = [
        Number(fd),
        ITSELF,
        Number(EMPTY_PATH | how),
        Bytes(change.as_bytes()),
        Number(32),
    ];
    by.call(nr::MOUNT_SETATTR, &arguments).map(drop)
}

/// Triggers the automount at a path, if this node has one.
fn wake(by: &Builder<'_>, path: &[u8]) -> Result {
    let path: KVec<u8> = joined(&[path])?;
    by.0.ask(move || Ok(Held::open(&path, flag::PATH | flag::DIRECTORY).is_ok()))
        .map(drop)
}

#[inline(never)]
fn bind(by: &Builder<'_>, one: &Record<'_>) -> Result<u64> {
    const CLONE: u64 = 1;
    const PRIVATE: u64 = 1 << 18;
    let [_, below, is_private, likeness @ ..] = one.numbers;
    wake(by, one.data)?;
    let source = by.find(one.data)?;
    if source.likeness() != likeness {
        return Err(ESTALE);
    }
    let how = Number(CLONE | EMPTY_PATH | RECURSIVE);
    let fd = by.0.lend(source, |fd| {
        by.call(nr::OPEN_TREE, &[Number(fd.into()), ITSELF, how])
    })?;
    set_flags(
        by,
        fd,
        RECURSIVE,
        [below, 0, if is_private == 0 { 0 } else { PRIVATE }],
    )?;
    Ok(fd)
}

#[inline(never)]
fn create(by: &Builder<'_>, one: &Record<'_>, has_pids: bool) -> Result<u64> {
    const SET_FLAG: Argument<'static> = Number(0);
    const SET_STRING: Argument<'static> = Number(1);
    const CREATE: Argument<'static> = Number(6);
    let mut words = one.data.split(|b| *b == b',');
    let kind = words.next().ok_or(EBADMSG)?;
    let fd = by.call(nr::FSOPEN, &[Bytes(kind)])?;
    let context = Number(fd);
    if kind == b"proc" {
        let fd = u32::try_from(fd).ok().filter(|_| has_pids).ok_or(EBADMSG)?;
        by.0.ask(move || pid_namespace::show_in(fd))?;
    }
    for option in words {
        let mut halves = option.splitn(2, |b| *b == b'=');
        match (halves.next().unwrap_or_default(), halves.next()) {
            // They are shown as outside, and can only be those of the builder.
            (b"uid" | b"gid", _) => continue,
            (name, None) => by.call(nr::FSCONFIG, &[context, SET_FLAG, Bytes(name)])?,
            (name, Some(value)) => by.call(
                nr::FSCONFIG,
                &[context, SET_STRING, Bytes(name), Bytes(value)],
            )?,
        };
    }
    by.call(nr::FSCONFIG, &[context, CREATE])?;
    let mount = by.call(
        nr::FSMOUNT,
        &[context, Number(0), Number(one.numbers[0] & TIMES)],
    )?;
    by.call(nr::CLOSE_RANGE, &[context, context])?;
    Ok(mount)
}

/// Creates the files of a tmpfs.
#[inline(never)]
fn fill(by: &Builder<'_>, fd: u64, files: &[Record<'_>]) -> Result {
    let (top, at) = (by.file(fd)?, Number(fd));
    for one in files {
        let path = Bytes(one.path);
        if one.part == Part::Link {
            by.call(nr::LINKAT, &[at, Bytes(one.data), at, path])?;
        } else if one.part == Part::Data {
            let file = Some(top.below(one.path)?)
                .filter(Held::is_regular)
                .ok_or(EBADMSG)?;
            let (data, offset): (KVVec<u8>, _) = (joined(&[one.data])?, one.numbers[0] as i64);
            // The pages count against the limits of the task that writes them.
            by.0.ask(move || {
                let open = file.again(flag::READ_WRITE | flag::LARGE)?;
                let written = open.write(&data, offset, 0);
                open.put_now();
                (written? == data.len()).then_some(()).ok_or(ENOSPC)
            })?;
        } else if one.path != b"." {
            let (a, target) = fixed::<Attr>(one.data).map_err(bad)?;
            match a.mode.get() & S_IFMT {
                S_IFDIR => by.call(nr::MKDIRAT, &[at, path])?,
                S_IFLNK => by.call(nr::SYMLINKAT, &[Bytes(target), at, path])?,
                format => by.call(nr::MKNODAT, &[at, path, Number(format.into())])?,
            };
        }
    }
    for one in files.iter().filter(|one| one.part == Part::File) {
        top.below(one.path)?
            .become_like(&fixed(one.data).map_err(bad)?.0)?;
    }
    Ok(())
}

/// Puts a mount in its place. A root replaces all that the builder has had.
#[inline(never)]
fn attach(by: &Builder<'_>, fd: u64, path: &[u8]) -> Result {
    const BOTH_EMPTY: u64 = 0x44;
    const DETACH: u64 = 2;
    by.0.lend(by.find(path)?, |place| {
        by.call(
            nr::MOVE_MOUNT,
            &[
                Number(fd),
                ITSELF,
                Number(place.into()),
                ITSELF,
                Number(BOTH_EMPTY),
            ],
        )
    })?;
    if path == b"/" {
        by.call(nr::FCHDIR, &[Number(fd)])?;
        by.call(nr::PIVOT_ROOT, &[HERE, HERE])?;
        by.call(nr::UMOUNT2, &[HERE, Number(DETACH)])?;
    }
    Ok(())
}
