// SPDX-License-Identifier: GPL-2.0-only

//! The attributes of the files that only the arriving processes use.

use super::{of_any_size, OwnFiles};
use crate::files::own::set_attribute;
use crate::image::{fixed, Attribute, AttributeKind, OwnKind};
use crate::proto::file::Attr;
use crate::puppet::Puppet;
use crate::sys::prelude::*;

impl OwnFiles {
    /// Takes a record. Sockets need some options before they are bound. All else waits until nothing changes the files any more.
    #[inline(never)]
    pub(super) fn add_attribute(&mut self, body: &[u8], puppet: &Puppet) -> Result {
        let (head, value) = fixed::<Attribute>(body).map_err(|_| EBADMSG)?;
        if head.kind == AttributeKind::Inode as u32 {
            self.reserve(head.number, value, puppet)?;
        }
        match AttributeKind::from_u32(head.kind).ok_or(EBADMSG)? {
            AttributeKind::SocketOption => self.set_one(&head, value),
            // Before it is bound. A unix socket first gets its messages again, which its filter must not see.
            AttributeKind::Filter
                if self
                    .ends
                    .get(&head.number)
                    .is_some_and(|e| e.kind == OwnKind::Inet) =>
            {
                self.set_one(&head, value)
            }
            kind => self.attributes.add(head.number, kind, &[value]),
        }
    }

    /// Gives a small file in memory all its pages, if it had them. Those of fallocate(2) have looked like holes.
    fn reserve(&self, number: u32, value: &[u8], puppet: &Puppet) -> Result {
        const MAX_BYTES: u64 = 4 << 20;
        const KEEP_SIZE: i32 = 1;
        let (a, _) = fixed::<Attr>(value).map_err(|_| EBADMSG)?;
        let (end, bytes) = (self.ends.get(&number).ok_or(EBADMSG)?, a.size.get());
        let is_whole = |a: &Attr| a.blocks.get() >= bytes.div_ceil(512);
        if end.kind != OwnKind::Memory
            || !(end.file.is_in_memory() && end.file.is_written())
            || bytes > MAX_BYTES
            || !is_whole(&a)
            || is_whole(&end.file.getattr()?)
        {
            return Ok(());
        }
        // The pages count against the limits of the task that asks for them.
        let file = end.file.clone();
        puppet.ask(move || of_any_size(|| file.fallocate(KEEP_SIZE, 0, bytes as i64)))
    }

    /// Sets those that have waited.
    pub(super) fn set_attributes(&self) -> Result {
        self.attributes
            .iter()
            .try_for_each(|(head, value)| self.set_one(head, value))
    }

    fn set_one(&self, head: &Attribute, value: &[u8]) -> Result {
        let end = self.ends.get(&head.number).ok_or(EBADMSG)?;
        set_attribute(end.kind, &end.file, head, value).inspect_err(|e| {
            let (pid, name) = (self.first, end.kind.name());
            pr_info!(
                "process {pid}: attribute {} of a {name} not set: {e:?}\n",
                head.kind
            );
        })
    }
}
