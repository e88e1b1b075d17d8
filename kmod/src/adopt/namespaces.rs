// SPDX-License-Identifier: GPL-2.0-only

//! The user namespaces of arriving processes. A stub creates or joins one when it has only the rights of its user, so the rules of this
//! node for such namespaces hold.

use crate::image::Namespaces;
use crate::puppet::{Puppet, Syscall, ORDER_MS};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::turn::TimedLock;
use crate::sys::sync::wait::Until;
use crate::sys::task::{namespaces, TaskRef};
use kernel::sync::{new_mutex, Arc, Mutex};

/// The flags of clone(2) and the files, in the order of [`Namespaces::keys`].
const KINDS: [(u64, &[u8]); 3] = [
    (0x1000_0000, b"/proc/self/ns/user"),
    (0x0400_0000, b"/proc/self/ns/uts"),
    (0x0800_0000, b"/proc/self/ns/ipc"),
];

/// The namespaces that members have created.
#[pin_data]
pub(super) struct Created {
    /// Members are built at the same time, and their user may stop the one that has its turn.
    turn: TimedLock,
    /// By their keys at the source.
    #[pin]
    files: Mutex<KVec<(u32, Held)>>,
}

impl Created {
    pub(super) fn new() -> Result<Arc<Self>> {
        Arc::pin_init(
            pin_init!(Self { turn: TimedLock::new(), files <- new_mutex!(KVec::new()) }),
            GFP_KERNEL,
        )
    }

    /// Has a stub with a single thread enter these namespaces.
    ///
    /// # Errors
    /// `EPERM` when the result differs; the errors of unshare(2) and setns(2).
    #[inline(never)]
    pub(super) fn enter(&self, wanted: &Namespaces, stub: &Puppet) -> Result {
        let _turn = self.turn.lock(Until::Kill, ORDER_MS)?;
        for (key, (flag, path)) in wanted.keys.into_iter().zip(KINDS).filter(|k| k.0 != 0) {
            let known = self
                .files
                .lock()
                .iter()
                .find(|f| f.0 == key)
                .map(|f| f.1.clone());
            if let Some(file) = known {
                stub.lend(file, |fd| {
                    stub.call(Syscall::new(nr::SETNS, &[fd.into(), flag]))
                })?;
            } else {
                stub.call(Syscall::new(nr::UNSHARE, &[flag]))?;
                let file = stub.ask(move || Held::open(path, 0))?;
                self.files.lock().push((key, file), GFP_KERNEL)?;
            }
        }
        let copy = KBox::new(*wanted, GFP_KERNEL)?;
        stub.ask(move || namespaces::complete(&copy))?;
        let mut now = TaskRef::find(stub.tid)
            .ok_or(ESRCH)?
            .namespaces()
            .map_err(|_| EPERM)?;
        now.keys = wanted.keys;
        (now == *wanted).then_some(()).ok_or(EPERM)
    }
}
