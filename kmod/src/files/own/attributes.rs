// SPDX-License-Identifier: GPL-2.0-only

//! What files of all kinds have beside their states and contents: flags, an owner, permissions, times and options.

use super::{nameless, options, state_in};
use crate::base::bytes::joined;
use crate::image::{Attribute, AttributeKind, OwnKind};
use crate::proto::file::{flag, Attr, Property, SetAttr};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use zerocopy::little_endian::U32;
use zerocopy::IntoBytes;

const O_TMPFILE: u32 = 0o20_000_000;
/// The flags of open(2) that are set neither with the file nor with its descriptors.
const FLAGS: u32 = flag::CARRIED & !(flag::ACCMODE | flag::PATH | flag::SETTABLE) | O_TMPFILE;
/// The flags of chattr(1) that a file in memory can have: `i`, `a`, `d` and `A`.
const INODE_FLAGS: u32 = 0xf0;
/// The kernel's limit for the value of an extended attribute, and for the list of their names.
const XATTR_BYTES: usize = 64 << 10;
/// Maximum size of the attributes of all files.
const MAX_BYTES: usize = 256 << 20;

/// The attributes of some files, in the order in which they are set.
#[derive(Default)]
pub struct Attributes {
    all: KVVec<(Attribute, KVVec<u8>)>,
    bytes: usize,
}

/// Whether the target creates the inode, too, and for this file alone.
fn has_own_inode(kind: OwnKind, file: &Held) -> bool {
    match kind {
        OwnKind::Memory
        | OwnKind::Pipe
        | OwnKind::Socket
        | OwnKind::Listener
        | OwnKind::Named
        | OwnKind::Inet => true,
        OwnKind::Fifo => {
            let look = file.own();
            look.kind != 0 && look.has_name == 0
        }
        OwnKind::Queue => true,
        OwnKind::Terminal => file.own().end != 0,
        _ => false,
    }
}

/// Security modules give a new file their own labels.
fn is_carried(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name.starts_with(b"trusted.")
}

/// The flags of chattr(1), or 0 if its file system has none.
fn inode_flags(file: &Held) -> u32 {
    let mut flags = 0u32;
    let read = file.property(Property::Flags, b"", flags.as_mut_bytes());
    read.map_or(0, |_| flags)
}

impl Attributes {
    /// Their records.
    pub fn iter(&self) -> impl Iterator<Item = (&Attribute, &[u8])> {
        self.all
            .iter()
            .map(|(head, value)| (head, value.as_slice()))
    }

    /// Adds one.
    ///
    /// # Errors
    /// `E2BIG`, `ENOMEM`.
    pub fn add(&mut self, number: u32, kind: AttributeKind, parts: &[&[u8]]) -> Result {
        let value: KVVec<u8> = joined(parts)?;
        let more = size_of::<(Attribute, KVVec<u8>)>().saturating_add(value.len());
        self.bytes = self.bytes.saturating_add(more);
        if self.bytes > MAX_BYTES {
            return Err(E2BIG);
        }
        let kind = kind as u32;
        Ok(self
            .all
            .push((Attribute { number, kind }, value), GFP_KERNEL)?)
    }

    /// Adds the filter and the options of a socket. For [`OwnKind::Inet`], `scratch` is 8 bytes of the caller's memory.
    ///
    /// # Errors
    /// `E2BIG`, `ENOMEM`.
    pub fn note_options(
        &mut self,
        number: u32,
        kind: OwnKind,
        file: &Held,
        scratch: u64,
    ) -> Result {
        if let Some((socket, Ok(bytes @ 1..))) = file.as_socket().map(|s| (s, s.filter(&mut []))) {
            let mut program = KVVec::of_zeros(bytes)?;
            socket.filter(&mut program)?;
            self.add(number, AttributeKind::Filter, &[&program])?;
        }
        let all = options::unusual(kind, file, scratch)?;
        all.iter()
            .try_for_each(|o| self.add(number, AttributeKind::SocketOption, &[o.as_bytes()]))
    }

    /// Adds all other attributes of a file.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when one cannot be carried; `E2BIG`; `ENOMEM`.
    #[inline(never)]
    pub fn note(&mut self, number: u32, kind: OwnKind, file: &Held) -> Result {
        self.add(number, AttributeKind::Flags, &[file.flags().as_bytes()])?;
        if !has_own_inode(kind, file) {
            return Ok(());
        }
        nameless::unsquashed(file, || self.note_extended(number, file))?;
        let a = file.getattr()?;
        match kind {
            OwnKind::Terminal => self.add(number, AttributeKind::Lines, &[&file.lines()?])?,
            OwnKind::Memory => {
                let flags = inode_flags(file);
                if flags & INODE_FLAGS != 0 {
                    self.add(number, AttributeKind::InodeFlags, &[flags.as_bytes()])?;
                }
            }
            _ => {}
        }
        if kind == OwnKind::Socket {
            self.add(number, AttributeKind::Charge, &[file.charge(0).as_bytes()])?;
        }
        // Last, because the others change the times.
        self.add(number, AttributeKind::Inode, &[a.as_bytes()])
    }

    fn note_extended(&mut self, number: u32, file: &Held) -> Result {
        let room = match file.property(Property::List, b"", &mut []) {
            Ok(0) | Err(_) => return Ok(()),
            Ok(n) if n > XATTR_BYTES => return Err(E2BIG),
            Ok(n) => n,
        };
        let mut names = KVVec::of_zeros(room)?;
        file.property(Property::List, b"", &mut names)?;
        for name in names.split(|b| *b == 0) {
            if is_carried(name) {
                let mut value = KVVec::of_zeros(XATTR_BYTES)?;
                let n = file.property(Property::Get, name, &mut value)?;
                value.truncate(n);
                self.add(number, AttributeKind::Extended, &[name, &[0], &value])?;
            } else if name == b"system.posix_acl_access" && file.is_regular() {
                // Its IDs may be those of other people at the target, who would find the file.
                if file.has_shared_name() {
                    return Err(EOPNOTSUPP);
                }
                self.add(number, AttributeKind::Acl, &[&file.acl()?])?;
            }
        }
        Ok(())
    }
}

/// Gives an attribute to a file that the target has created or opened.
///
/// # Errors
/// `EBADMSG` when the image is invalid; the errors of setting it.
#[inline(never)]
pub fn set_attribute(kind: OwnKind, file: &Held, head: &Attribute, value: &[u8]) -> Result {
    match AttributeKind::from_u32(head.kind).ok_or(EBADMSG)? {
        AttributeKind::Flags => {
            file.set_flags(state_in(value)?, FLAGS);
        }
        _ if !has_own_inode(kind, file) => return Err(EBADMSG),
        AttributeKind::SocketOption => options::set(kind, file, state_in(value)?)?,
        AttributeKind::Filter => file.as_socket().ok_or(EBADMSG)?.set_filter(value)?,
        AttributeKind::Charge => {
            file.charge(state_in(value)?);
        }
        AttributeKind::Lines => file.set_lines(value),
        AttributeKind::InodeFlags => {
            // The others say how a disk stores the file.
            let others = inode_flags(file) & !INODE_FLAGS;
            file.set_inode_flags(state_in::<u32>(value)? & INODE_FLAGS | others)?;
        }
        AttributeKind::Acl if file.has_shared_name() => return Err(EBADMSG),
        AttributeKind::Acl => file.set_acl(value)?,
        AttributeKind::Extended => {
            let mut parts = value.splitn(2, |b| *b == 0);
            let name = parts
                .next()
                .filter(|name| is_carried(name))
                .ok_or(EBADMSG)?;
            file.set_xattr(name, Some(parts.next().ok_or(EBADMSG)?), 0)?;
        }
        AttributeKind::Inode => {
            let a: Attr = state_in(value)?;
            // Others may find these two, so their kinds have decided who may use them.
            if !matches!(kind, OwnKind::Memory | OwnKind::Terminal) {
                file.setattr(&SetAttr {
                    valid: U32::new(SetAttr::MODE | SetAttr::UID | SetAttr::GID),
                    mode: a.mode,
                    uid: a.uid,
                    gid: a.gid,
                    ..SetAttr::default()
                })?;
            }
            file.set_times(&a);
        }
    }
    Ok(())
}
