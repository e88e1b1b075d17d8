// SPDX-License-Identifier: GPL-2.0-only

//! Builds the sandboxes of an image before their processes exist. A temporary child of the stub does that with the rights of the
//! user, so the kernel checks each step, and locks the mounts of this node as it does for him.

mod builder;
mod mounts;

use self::builder::{Argument::*, Builder};
use super::fork::with_temporary;
use super::namespaces::InnerPid;
use super::parse::{bad, Parsed};
use super::{rights, Expected, Progress, Tasks};
use crate::image::{family, Kind, Namespaces, Records, SandboxPart, SandboxRecord};
use crate::puppet::Puppet;
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// Builds all sandboxes, each from the mounts of the root of its family.
///
/// # Errors
/// `EPERM` when the processes return to their deputies; `EBADMSG`; the error of the step that has failed.
#[inline(never)]
pub fn build_sandboxes(
    image: &[u8],
    roots: &[Tasks],
    expected: &Expected,
    progress: &Progress,
) -> Result {
    let (members, images) = family::members(image).map_err(bad)?.unwrap_or((&[], image));
    let (mut records, mut all) = (Records::new(images), KVVec::new());
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        match kind {
            Kind::Sandbox => all.push(SandboxRecord::parse(body).map_err(bad)?, GFP_KERNEL)?,
            // They are in the first image.
            Kind::End => break,
            _ => {}
        }
    }
    for parts in all.chunk_by(|_, next| next.part != SandboxPart::Begin) {
        let pid = parts.first().ok_or(EBADMSG)?.numbers[0] as u32;
        let tree = family::trees(members).position(|tree| tree.iter().any(|m| m.pid == pid));
        let Some(Tasks::Stub(stub)) = roots.get(tree.unwrap_or(0)) else {
            return Err(EPERM);
        };
        let mut own = family::first(images).map_err(bad)?;
        for _ in members
            .iter()
            .filter(|m| m.is_alive())
            .take_while(|m| m.pid != pid)
        {
            own = family::first(own.1).map_err(bad)?;
        }
        let p = Parsed::new(own.0)?;
        with_temporary(&stub.puppet, |child| {
            build(&p, parts, child, expected, progress)
        })?;
    }
    Ok(())
}

#[inline(never)]
fn build(
    p: &Parsed<'_>,
    parts: &[SandboxRecord<'_>],
    puppet: &Arc<Puppet>,
    expected: &Expected,
    progress: &Progress,
) -> Result {
    let (wanted, all) = (p.namespaces.ok_or(EBADMSG)?, &expected.sandboxes);
    rights::of_leader(p, expected, puppet)?;
    for kind in (0..Namespaces::NESTED).filter(|kind| wanted.keys.get(*kind) != Some(&0)) {
        all.create(wanted, kind, puppet)?;
    }
    let (builder, pids) = (Builder(puppet), wanted.keys[Namespaces::PIDS]);
    for one in parts {
        let [of, first, second, ..] = one.numbers.map(|n| n as u32);
        match one.part {
            SandboxPart::Loopback => start_loopback(&builder)?,
            SandboxPart::Pid => {
                let inner = InnerPid {
                    number: first,
                    key: pids,
                    next: second,
                };
                all.tables
                    .lock()
                    .pids
                    .try_create_and_insert(of, inner, GFP_KERNEL)?;
            }
            SandboxPart::Open => {
                all.tables
                    .lock()
                    .sides
                    .try_create_and_insert(of, (first, second), GFP_KERNEL)?;
            }
            _ => {}
        }
    }
    let key = wanted.keys[Namespaces::MOUNTS];
    if key != 0 {
        let root = mounts::build(&builder, parts, pids != 0, progress)?;
        all.tables
            .lock()
            .roots
            .try_create_and_insert(key, root, GFP_KERNEL)?;
    }
    Ok(())
}

fn start_loopback(builder: &Builder<'_>) -> Result {
    const INET: u64 = 2;
    const DATAGRAMS: u64 = 2;
    const SET_FLAGS: u64 = 0x8914;
    /// The start of a struct ifreq: the name, and `IFF_UP`.
    const UP: &[u8] = b"lo\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0";
    let socket = builder.call(nr::SOCKET, &[Number(INET), Number(DATAGRAMS)])?;
    builder
        .call(nr::IOCTL, &[Number(socket), Number(SET_FLAGS), Bytes(UP)])
        .map(drop)
}
