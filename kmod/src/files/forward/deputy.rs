// SPDX-License-Identifier: GPL-2.0-only

//! Chooses who carries out an operation, and has deputies carry out theirs, with their credentials, their limits and
//! their terminal.
//!
//! A deputy carries out one operation at a time. An operation that waits, for input at a terminal for example, is
//! interrupted when the deputy gets another order, and is done again after that order. An operation for a thread that
//! was captured a moment ago waits until that thread is a deputy.
//!
//! Lock order: no other lock is held when `inner` is taken, and it is held only briefly.

use super::op::{Operation, Ran};
use super::pool::{self, Place};
use crate::puppet::{interrupt, Act, Next, Puppet};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::has_work;
use crate::sys::sync::work;
use crate::sys::task;
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// Number of interruptions in a row, each within a millisecond, after which a deputy pauses.
const HASTY: u32 = 8;
const REST_MS: u32 = 2;
/// How long to wait before an operation that job control has stopped is tried again, ms. The caller can cancel it
/// meanwhile.
const STOPPED_MS: u32 = 100;

/// The operations that one deputy must carry out.
#[pin_data]
pub struct Duties {
    tid: u32,
    #[pin]
    inner: SpinLock<Inner>,
}

struct Inner {
    queue: KVec<Arc<Operation>>,
    /// Whether it was removed from the table, so that nothing may be queued any more.
    left: bool,
    hasty: u32,
}

table! {
    /// The operations of deputies, by thread ID.
    duties: Duties
}

/// Creates the table when the module is loaded.
pub fn init() {
    duties::init();
}

/// Passes an operation to the deputy that must carry it out, or else to the pool.
pub fn dispatch(op: &Arc<Operation>) {
    if let Some(p) = op.deputy() {
        if enqueue(&p, op).is_ok() {
            return;
        }
    }
    op.run_soon();
}

/// Has the deputy `puppet` carry out `op`.
///
/// # Errors
/// `ESRCH` when the puppet has ended; `ENOMEM`. Nobody carries out the operation then.
fn enqueue(puppet: &Arc<Puppet>, op: &Arc<Operation>) -> Result {
    loop {
        let duties = match duties::get(u64::from(puppet.tid)) {
            Some(s) => s,
            None => {
                let s = Arc::pin_init(
                    pin_init!(Duties {
                        tid: puppet.tid,
                        inner <- new_spinlock!(Inner {
                            queue: KVec::new(),
                            left: false,
                            hasty: 0,
                        }),
                    }),
                    GFP_KERNEL,
                )?;
                match duties::insert(u64::from(puppet.tid), s.clone()) {
                    Err(e) if e == EEXIST => continue,
                    r => r?,
                }
                s
            }
        };
        {
            let mut i = duties.inner.lock();
            if i.left {
                drop(i);
                duties::remove_exact(u64::from(puppet.tid), &duties);
                continue;
            }
            i.queue.push(op.clone(), GFP_ATOMIC)?;
        }
        if let Err(e) = duties.post(puppet) {
            duties.inner.lock().queue.retain(|o| !Arc::ptr_eq(o, op));
            return Err(e);
        }
        return Ok(());
    }
}

/// The turn of one operation. If it never comes, because the deputy has ended, the operation fails.
struct Turn(Option<Arc<Duties>>);

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(op) = self.0.take().and_then(|s| s.pop()) {
            op.fail_soon(EIO);
        }
    }
}

impl Duties {
    fn post(self: &Arc<Self>, puppet: &Puppet) -> Result {
        let mut turn = Turn(Some(self.clone()));
        let act = KBox::new(
            move |p: &Arc<Puppet>| Ok(turn.0.take().map_or(Next::Stay, |duties| duties.turn(p))),
            GFP_KERNEL,
        )? as Act;
        puppet.post(act).map(|_| ())
    }

    fn pop(&self) -> Option<Arc<Operation>> {
        let mut i = self.inner.lock();
        if i.queue.is_empty() {
            None
        } else {
            i.queue.remove(0).ok()
        }
    }

    /// Carries out the next operation. Called in the deputy.
    fn turn(self: &Arc<Self>, p: &Arc<Puppet>) -> Next {
        let Some(op) = self.pop() else {
            return Next::Stay;
        };
        p.set_busy(true);
        if p.has_orders() && op.may_wait() {
            interrupt(p.tid);
        }
        let start = task::now_ns();
        let ran = op.run_on_puppet(p);
        p.set_busy(false);
        let hasty = task::now_ns().saturating_sub(start) < 1_000_000;
        let (empty, rest) = {
            let mut i = self.inner.lock();
            i.hasty = if ran == Ran::Again && hasty {
                i.hasty.saturating_add(1)
            } else {
                0
            };
            let rest = i.hasty >= HASTY;
            if rest {
                i.hasty = 0;
            }
            let empty = i.queue.is_empty() && ran != Ran::Again;
            i.left = empty;
            (empty, rest)
        };
        if empty {
            duties::remove_exact(u64::from(self.tid), self);
        }
        match ran {
            // Files that the kernel has dropped meanwhile are closed on the way to user mode.
            Ran::Done if has_work() => Next::Breathe,
            Ran::Done => Next::Stay,
            Ran::Later => {
                pool::push(Place::Brief(op.user), move |thread| match thread {
                    Ok(_) => {
                        work::sleep(STOPPED_MS);
                        dispatch(&op);
                    }
                    Err(e) => op.fail(e),
                });
                Next::Breathe
            }
            Ran::Again => {
                if rest {
                    work::sleep(REST_MS);
                }
                let queued = self.inner.lock().queue.push(op.clone(), GFP_ATOMIC);
                if queued
                    .map_err(Error::from)
                    .and_then(|()| self.post(p))
                    .is_err()
                {
                    self.inner.lock().queue.retain(|o| !Arc::ptr_eq(o, &op));
                    op.fail_soon(EIO);
                }
                Next::Breathe
            }
        }
    }
}
