// SPDX-License-Identifier: GPL-2.0-only

//! Files of `/proc` about the arriving processes that can be opened only when all threads exist and have their memory.

use crate::base::bytes::joined;
use crate::files::own::TaskPath;
use crate::image::fixed;
use crate::proto::file::{flag, MAX_FDS, MAX_PATH_BYTES};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::{descriptors, Held};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;

type PuppetOf<'a> = &'a dyn Fn(u32) -> Option<Arc<Puppet>>;

/// The files that are yet to be opened.
#[derive(Default)]
pub(super) struct TaskFiles {
    /// The arriving processes.
    pub(super) members: KVVec<u32>,
    /// By the [`Held::identity`] of what the processes have in their places.
    paths: RBTree<usize, KVec<u8>>,
}

/// Opens `path` with the flags and the position of `placeholder`, which `holder` has.
fn open(
    path: &[u8],
    placeholder: &Held,
    holder: &Arc<Puppet>,
    puppet_of: PuppetOf<'_>,
) -> Result<Held> {
    let parsed = TaskPath::parse(path).ok_or(EBADMSG)?;
    let subject = puppet_of(parsed.pid).ok_or(EBADMSG)?;
    let opener = if parsed.is_public() { holder } else { &subject };
    let path: KVec<u8> = joined(&[path])?;
    // Without regard to its mode: the files of a process belong to root until it has arrived.
    let file = opener.ask(move || Held::open(&path, flag::PATH)?.again(flag::LARGE))?;
    let (facts, _) = placeholder.look(None, &mut KVec::of_zeros(MAX_PATH_BYTES + 1)?)?;
    file.set_flags(facts.flags, flag::SETTABLE);
    file.resume_at(facts.pos.try_into()?)?;
    Ok(file)
}

impl TaskFiles {
    /// Notes a file of the kind `TaskFile`, if its state names an arriving process.
    pub(super) fn add(&mut self, placeholder: &Held, state: &[u8]) -> Result {
        if let Ok((0u64, path @ [_, ..])) = fixed(state) {
            self.paths.try_create_and_insert(
                placeholder.identity(),
                joined(&[path])?,
                GFP_KERNEL,
            )?;
        }
        Ok(())
    }

    /// Opens the files, and gives them the descriptors of their placeholders.
    #[inline(never)]
    pub(super) fn replace(&self, puppet_of: PuppetOf<'_>) -> Result {
        if self.paths.is_empty() {
            return Ok(());
        }
        let mut opened = RBTree::<usize, Held>::new();
        for holder in self.members.iter().filter_map(|pid| puppet_of(*pid)) {
            for d in descriptors(Some(&TaskRef::find(holder.tid).ok_or(ESRCH)?), MAX_FDS)? {
                let id = d.file.identity();
                let file = match (opened.get(&id), self.paths.get(&id)) {
                    (Some(file), _) => file.clone(),
                    (None, Some(path)) => open(path, &d.file, &holder, puppet_of)?,
                    (None, None) => continue,
                };
                opened.try_create_and_insert(id, file.clone(), GFP_KERNEL)?;
                let flags = if d.cloexec { super::O_CLOEXEC } else { 0 };
                holder.lend(file, |fd| {
                    holder.call(Syscall::new(nr::DUP3, &[fd.into(), d.fd.into(), flags]))
                })?;
            }
        }
        Ok(())
    }
}
