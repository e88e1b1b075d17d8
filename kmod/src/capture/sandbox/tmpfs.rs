// SPDX-License-Identifier: GPL-2.0-only

//! The files in a tmpfs of a sandbox. They travel in the image.

use super::plan::{no, Plan};
use crate::base::bytes::joined;
use crate::capture::refusal::Judged;
use crate::image::SandboxPart;
use crate::linux::{S_IFDIR, S_IFLNK};
use crate::proto::file::flag;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;
use zerocopy::IntoBytes;

const MAX_FILES: usize = 4096;
const MAX_BYTES: u64 = 32 << 20;
const PART_BYTES: usize = 256 << 10;
const NO_ATIME: u32 = 0o1_000_000;

pub(super) fn is_directory(file: &Held) -> bool {
    file.likeness()[0] == u64::from(S_IFDIR)
}

/// Describes all below `top`, which is mounted at `place`.
#[inline(never)]
pub(super) fn describe(top: &Held, place: &[u8], plan: &mut Plan) -> Judged<()> {
    let (mut left, mut named) = (
        KVVec::<(Held, KVec<u8>)>::new(),
        RBTree::<u64, KVec<u8>>::new(),
    );
    left.push((top.clone(), joined(&[b"."])?), GFP_KERNEL)?;
    // A tmpfs lists its newest name first, so this keeps the order.
    while let Some((file, path)) = left.pop() {
        let ino = file.inode().ino;
        if let Some(first) = named.get(&ino) {
            plan.add(SandboxPart::Link, &[], &path, &[first])?;
            continue;
        }
        if file.has_xattrs() {
            return Err(no(
                b"a sandbox with extended attributes in its tmpfs at ",
                place,
            ));
        }
        let added = add(&file, &path, plan).and_then(|()| list(&file, &path, &mut left, plan));
        match added {
            Err(e) if e == E2BIG => {
                return Err(no(
                    b"a sandbox with more than 32 MiB or 4096 files in tmpfs, at ",
                    place,
                ))
            }
            Err(e) if e == ENOENT && !plan.has_contents => {}
            added => added?,
        }
        named.try_create_and_insert(ino, path, GFP_KERNEL)?;
        // Its references tell who uses it.
        file.put_now();
    }
    Ok(())
}

fn list(file: &Held, path: &[u8], to: &mut KVVec<(Held, KVec<u8>)>, plan: &mut Plan) -> Result {
    if !is_directory(file) {
        return Ok(());
    }
    let names = file.listing()?;
    for name in names
        .split(|b| *b == b'/')
        .filter(|name| !matches!(*name, b"" | b"." | b".."))
    {
        plan.files = plan.files.saturating_add(1);
        if plan.files > MAX_FILES {
            return Err(E2BIG);
        }
        to.push(
            (file.entry(name)?, joined(&[path, b"/", name])?),
            GFP_KERNEL,
        )?;
    }
    Ok(())
}

#[inline(never)]
fn add(file: &Held, path: &[u8], plan: &mut Plan) -> Result {
    let a = file.getattr()?;
    let is_link = file.likeness()[0] == u64::from(S_IFLNK);
    let target = if is_link {
        file.link_target()?
    } else {
        KVec::new()
    };
    plan.add(SandboxPart::File, &[], path, &[a.as_bytes(), &target])?;
    let bytes = if file.is_regular() { a.size.get() } else { 0 };
    plan.bytes = plan.bytes.saturating_add(bytes);
    if plan.bytes > MAX_BYTES {
        return Err(E2BIG);
    }
    if bytes == 0 || !plan.has_contents {
        return Ok(());
    }
    let open = file.again(flag::LARGE | flag::NONBLOCK | NO_ATIME)?;
    let mut part = KVVec::of_zeros(PART_BYTES.min(bytes as usize))?;
    for offset in (0..bytes).step_by(PART_BYTES) {
        part.truncate(bytes.saturating_sub(offset) as usize);
        if open.read(&mut part, offset as i64)? != part.len() {
            return Err(EIO);
        }
        plan.add(SandboxPart::Data, &[offset], path, &[&part])?;
    }
    open.put_now();
    Ok(())
}
