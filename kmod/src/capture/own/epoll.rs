// SPDX-License-Identifier: GPL-2.0-only

//! The entries of epoll files that only the processes use that move together.

use super::super::limits::Limit;
use super::{add, Judged, OwnFiles, Refusal, Together};
use crate::base::index::index;
use crate::files::own::{entries_of, Descriptors};
use crate::image::OwnKind;
use crate::proto::uapi::Reason;
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use kernel::rbtree::RBTree;

impl OwnFiles {
    /// Notes the entries of the epoll files.
    pub(super) fn note_epoll_entries(&mut self, together: &Together<'_>) -> Judged<()> {
        if !self.open.iter().any(|o| o.kind == OwnKind::Epoll) {
            return Ok(());
        }
        let mut all = RBTree::new();
        for (pid, t) in together.processes {
            for d in together.descriptors(*pid, t)? {
                all.try_create_and_insert((*pid, d.fd), d.file, GFP_KERNEL)?;
            }
        }
        let descriptors = Descriptors::new(all)?;
        // Only the stopped processes can cause events on these. On other files, a new event could be taken for an old one.
        let mut still = RBTree::<usize, ()>::new();
        for o in &self.open {
            if matches!(o.kind, OwnKind::Pipe | OwnKind::Socket | OwnKind::Event) {
                still.try_create_and_insert(o.file.identity(), (), GFP_KERNEL)?;
            }
        }
        let mut meter = Meter::default();
        // How many entries of each file were found.
        let mut given = RBTree::<usize, u32>::new();
        let epolls = self.open.iter().filter(|o| o.kind == OwnKind::Epoll);
        let mut holders = index(epolls.map(|o| (o.file.identity(), KVec::<(u32, u32)>::new())))?;
        for (&(pid, fd), file) in descriptors.all.iter() {
            // One descriptor of each process is enough.
            match holders.get_mut(&file.identity()) {
                Some(its) if its.last().is_none_or(|h| h.0 != pid) => {
                    its.push((pid, fd), GFP_KERNEL)?
                }
                _ => {}
            }
        }
        let mut count = 0;
        for o in self.open.iter_mut() {
            let Some(holders) = holders.get(&o.file.identity()) else {
                continue;
            };
            let entries = entries_of(&o.file, holders, &descriptors);
            o.epoll_entries = entries.map_err(|e| o.refusal(e))?;
            count = o.epoll_entries.len().saturating_add(count);
            Limit::EPOLL_ENTRIES.judge(count)?;
            meter.count(size_of_val(o.epoll_entries.as_slice()))?;
            for w in o.epoll_entries.iter_mut() {
                if let Some(file) = descriptors.all.get(&(w.pid, w.file)) {
                    add(&mut given, file.identity(), 1)?;
                    if w.is_edge_triggered() && still.get(&file.identity()).is_some() {
                        w.reported = file.reported_by(&o.file, w.fd);
                    }
                }
            }
        }
        // These have their inode in common. So one may have been taken for another.
        for o in &self.open {
            let found = given.get(&o.file.identity()).copied().unwrap_or(0);
            let can_mistake = matches!(
                o.kind,
                OwnKind::Event | OwnKind::Timer | OwnKind::Epoll | OwnKind::Inotify
            );
            if can_mistake && found != o.file.watchers() {
                return Err(Refusal::named(
                    Reason::FileKind,
                    o.fd.into(),
                    b"epoll with an entry whose descriptor was closed",
                ));
            }
        }
        Ok(())
    }
}
