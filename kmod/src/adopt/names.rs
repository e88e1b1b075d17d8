// SPDX-License-Identifier: GPL-2.0-only

//! What others can find of that which arrives with the processes: files in `/dev/shm`, System V objects, and their address.

use super::following::Following;
use super::locks::Locks;
use super::network::Restored;
use super::root::Root;
use crate::files::own::{shared_name_in, Attaching, Creator, Object};
use crate::image::{fixed, OwnKind, SegmentState};
use crate::puppet::{Expect, Puppet};
use crate::sys::fs::file::Held;
use crate::sys::fs::shared_name::NewNames;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// A System V object that a puppet has created.
struct Created {
    puppet: Arc<Puppet>,
    object: Object,
    is_doomed: bool,
    /// Whether the puppet is a deputy. Its user may have frozen it, so nobody waits for it.
    is_deputy: bool,
}

/// All of this. It is deleted when this is dropped, unless it is kept.
#[derive(Default)]
pub struct Findable {
    /// Their TCP and UDP sockets.
    pub(super) network: Option<Restored>,
    /// The files whose pages follow. Whoever finds one of them waits.
    pub(super) following: Following,
    /// The locks on their files.
    pub locks: Option<KBox<Locks>>,
    files: NewNames,
    objects: KVec<Created>,
    queues: KVec<Held>,
    /// The aliases of segments stay in any case, until they are removed on all nodes.
    attaching: KVVec<Attaching>,
}

impl Findable {
    /// Adds a new file of this kind, if others can find it. `by` has created it.
    ///
    /// # Errors
    /// `EBADMSG` when the state is invalid; `ENOMEM`.
    pub(super) fn add(&mut self, kind: OwnKind, file: &Held, state: &[u8], by: &Root) -> Result {
        match kind {
            OwnKind::Memory if shared_name_in(state).is_some() => self.files.add(file),
            OwnKind::Queue => Ok(self.queues.push(file.clone(), GFP_KERNEL)?),
            OwnKind::Segment => {
                let (s, _) = fixed::<SegmentState>(state).map_err(|_| EBADMSG)?;
                self.add_object(
                    Object::Segment(s.id),
                    s.mode & SegmentState::DOOMED != 0,
                    by,
                )
            }
            _ => Ok(()),
        }
    }

    /// The locks, to add one.
    #[inline(never)]
    pub(super) fn locks(&mut self) -> Result<&mut Locks> {
        if self.locks.is_none() {
            self.locks = Some(KBox::new(Locks::default(), GFP_KERNEL)?);
        }
        self.locks.as_deref_mut().ok_or(ENOMEM)
    }

    /// Prepares for an attachment with this state.
    ///
    /// # Errors
    /// Those of [`Attaching::new`]; `ENOMEM`.
    #[inline(never)]
    pub(super) fn add_attaching(&mut self, by: &Creator<'_>, state: &[u8]) -> Result {
        Ok(self
            .attaching
            .push(Attaching::new(by, state)?, GFP_KERNEL)?)
    }

    /// Adds a System V object that `by` has created. `is_doomed`: it is removed even if the processes arrive.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn add_object(&mut self, object: Object, is_doomed: bool, by: &Root) -> Result {
        let one = Created {
            puppet: by.puppet.clone(),
            object,
            is_doomed,
            is_deputy: by.at_home,
        };
        Ok(self.objects.push(one, GFP_KERNEL)?)
    }

    /// The processes are built. From now on, they wait for the pages of large files in memory, too.
    ///
    /// # Errors
    /// `EBUSY` when another process has attached one; `EBADMSG`.
    pub fn guard(&self) -> Result {
        self.following.guard()
    }

    /// Whether the processes have left the network of their home for that of this node.
    pub fn has_ports(&self) -> bool {
        matches!(self.network, Some(Restored::OfNode(_)))
    }

    /// From now on, it belongs to the processes, which have it mapped.
    pub fn keep(mut self) {
        if let Some(network) = self.network.take() {
            network.keep();
        }
        core::mem::take(&mut self.files).keep();
        core::mem::take(&mut self.following).keep();
        self.objects.retain(|s| s.is_doomed);
        self.queues.clear();
    }
}

impl Drop for Findable {
    fn drop(&mut self) {
        self.queues.iter().for_each(Held::delete_queue);
        for s in &self.objects {
            let removal = s.object.removal();
            let removed = match s.is_deputy {
                true => s
                    .puppet
                    .post_call(removal.expecting(Expect::Anything), 0)
                    .map(drop),
                false => s.puppet.call(removal).map(drop),
            };
            if let Err(e) = removed {
                pr_warn!("{:?} is left over: {:?}\n", s.object, e);
            }
        }
    }
}
