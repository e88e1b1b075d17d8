// SPDX-License-Identifier: GPL-2.0-only

//! The attributes of the files that only the processes use that move together.

use super::{Judged, OwnFiles};
use crate::base::mailbox::mailbox;
use crate::files::own::Attributes;
use crate::image::OwnKind;
use crate::puppet::{Next, Puppet};
use crate::sys::prelude::*;
use zerocopy::IntoBytes;

impl OwnFiles {
    /// Notes them. That must come before the contents are read. The puppet is stopped.
    #[inline(never)]
    pub(super) fn note_attributes(&mut self, puppet: &Puppet) -> Judged<()> {
        let (mut all, mut sockets) = (Attributes::default(), KVVec::new());
        for o in &self.open {
            all.note(o.number, o.kind, &o.file)
                .map_err(|e| o.refusal(e))?;
            match o.kind {
                OwnKind::Inet => sockets.push((o.number, o.file.clone()), GFP_KERNEL)?,
                kind => all.note_options(o.number, kind, &o.file, 0)?,
            }
        }
        if !sockets.is_empty() {
            let (scratch, mailbox) = (puppet.scratch(), mailbox()?);
            let out = mailbox.clone();
            puppet.act_stopped(move |_| {
                for (number, file) in sockets {
                    all.note_options(number, OwnKind::Inet, &file, scratch)?;
                }
                out.set(all);
                Ok(Next::Stay)
            })?;
            all = mailbox.get().ok_or(EIO)?;
        }
        self.attributes = all;
        Ok(())
    }

    /// Passes the parts of each record to `record`.
    #[inline(never)]
    pub(crate) fn write_attributes(&self, mut record: impl FnMut(&[&[u8]]) -> Result) -> Result {
        let mut all = self.attributes.iter();
        all.try_for_each(|(head, value)| record(&[head.as_bytes(), value]))
    }
}
