// SPDX-License-Identifier: GPL-2.0-only

//! The attributes of the files that only the arriving processes use.

use super::OwnFiles;
use crate::files::own::set_attribute;
use crate::image::{fixed, Attribute, AttributeKind};
use crate::sys::prelude::*;

impl OwnFiles {
    /// Takes a record. Sockets need some options before they are bound. All else waits until nothing changes the files any more.
    #[inline(never)]
    pub(super) fn add_attribute(&mut self, body: &[u8]) -> Result {
        let (head, value) = fixed::<Attribute>(body).map_err(|_| EBADMSG)?;
        match AttributeKind::from_u32(head.kind).ok_or(EBADMSG)? {
            AttributeKind::SocketOption => self.set_one(&head, value),
            kind => self.attributes.add(head.number, kind, &[value]),
        }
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
