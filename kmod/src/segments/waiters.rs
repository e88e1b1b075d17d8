// SPDX-License-Identifier: GPL-2.0-only

//! The threads of this node that wait for futexes in segments. Nothing here sleeps.
//!
//! They sleep in the kernel's own call, but only this queue decides which of them are woken. A thread is queued if its word has
//! the expected value. So no wake-up is lost: it was queued before the write completed, and so before the waker asked this node.

use crate::dsm::futex::{FutexOrder, Word};
use crate::sys::prelude::*;
use crate::sys::probe::futex::{self, interrupt};
use crate::sys::probe::syscall;
use crate::sys::sync::slot::Slot;
use crate::sys::task;
use kernel::alloc::flags::__GFP_NOWARN;
use kernel::rbtree::{RBTree, RBTreeNode};
use kernel::sync::aref::ARef;
use kernel::sync::{new_spinlock, Arc, SpinLock};
use kernel::task::Task;
use kernel::types::ScopeGuard;

/// A thread, and what its call returns if it is woken: futex_waitv(2) waits for several words.
type Id = (u32, u32);

/// A place in the queue: the word, the priority, and the number of the arrival. As in the kernel, real-time threads come first.
type Place = (Word, i32, u64);

struct Waiter {
    thread: ARef<Task>,
    place: Place,
    bitset: u32,
    is_robust: bool,
    is_requeued: bool,
}

#[derive(Default)]
struct Threads {
    /// Each stays until its call returns.
    waiters: RBTree<Id, Waiter>,
    /// Those that are not woken yet.
    queue: RBTree<Place, Id>,
    arrivals: u64,
    /// The threads that will wake others when their calls return.
    wakers: RBTree<u32, ()>,
}

static THREADS: Slot<SpinLock<Threads>> = Slot::new();

/// Threads can wait until the result is dropped. It outlasts the mounts, whose waiters may still be on their way out.
pub(super) fn start() -> Result<ScopeGuard<(), fn(())>> {
    let threads = new_spinlock!(Threads::default());
    THREADS.put(Arc::pin_init(threads, GFP_KERNEL)?)?;
    Ok(ScopeGuard::new_with_data((), |()| drop(THREADS.take())))
}

fn with<T>(f: impl FnOnce(&mut Threads) -> T) -> Option<T> {
    THREADS.get().map(|threads| f(&mut threads.lock()))
}

fn node<K, V>(key: K, value: V) -> Result<RBTreeNode<K, V>> {
    RBTreeNode::new(key, value, GFP_ATOMIC | __GFP_NOWARN)
}

/// Carries out an order for the threads of this node. Returns their number.
pub(super) fn carry_out(order: &FutexOrder) -> u32 {
    let (mut next, mut done) = ((order.from, i32::MIN, 0), 0u32);
    with(|threads| {
        // Threads that are requeued to the same word must not be found again.
        let last_arrival = threads.arrivals;
        while let Some(found) = threads.queue.cursor_lower_bound(&next) {
            let (&(word, priority, arrival), &id) = found.current();
            if word != order.from || done == order.left() {
                break;
            }
            next = (word, priority, arrival.saturating_add(1));
            let is_meant =
                |bitset: u32| arrival <= last_arrival && bitset & order.bitset.get() != 0;
            let Some(waiter) = threads.waiters.get_mut(&id).filter(|w| is_meant(w.bitset)) else {
                continue;
            };
            match threads.queue.remove_node(&waiter.place) {
                Some(node) if done >= order.wakes.get() && order.to.segment != 0 => {
                    threads.arrivals = threads.arrivals.saturating_add(1);
                    waiter.place = (order.to, priority, threads.arrivals);
                    (waiter.is_requeued, waiter.is_robust) = (true, false);
                    let node = node.into_reservation().into_node(waiter.place, id);
                    threads.queue.insert(node);
                }
                _ => interrupt(&waiter.thread),
            }
            done = done.saturating_add(1);
        }
    });
    done
}

fn in_segment(t: &Threads, id: u64) -> impl Iterator<Item = &Waiter> {
    t.waiters.values().filter(move |w| w.place.0.segment == id)
}

/// Has all threads that wait in a segment read their words again, because wake-ups may have been lost.
pub(super) fn recheck(segment: u64) {
    with(|t| in_segment(t, segment).for_each(|w| interrupt(&w.thread)));
}

/// The first robust mutex from the offset `from` on for which a thread waits.
pub(super) fn next_robust_mutex(segment: u64, from: u64) -> Option<Word> {
    with(|threads| {
        let robust = in_segment(threads, segment).filter(|w| w.is_robust);
        robust.map(|w| w.place.0).filter(|w| w.offset >= from).min()
    })?
}

/// Queues the caller until its call returns, with `index` if it was woken. If that fails, the call is restarted instead of sleeping.
pub(super) fn wait(word: Word, address: u64, value: u32, bitset: u32, index: u32) {
    let (id, site) = ((task::tid(), index), futex::call_site());
    let queued = with(|threads| {
        // After a page fault, the same call comes here again.
        if threads.waiters.get(&id).is_some() {
            return Ok(());
        }
        if !futex::has_value_now(address, value) {
            return Err(EAGAIN);
        }
        threads.arrivals = threads.arrivals.saturating_add(1);
        let place = (word, futex::priority(), threads.arrivals);
        let waiter = Waiter {
            thread: ARef::from(&**current!()),
            place,
            bitset,
            is_robust: futex::is_robust(address),
            is_requeued: false,
        };
        let (waiter, place) = (node(id, waiter)?, node(place, id)?);
        syscall::on_return(move || end_wait(id, site))?;
        threads.waiters.insert(waiter);
        threads.queue.insert(place);
        Ok(())
    });
    if queued != Some(Ok(())) {
        futex::skip_sleep();
    }
}

/// Runs in a waiter when its call has ended, and before the kernel decides whether to restart it.
fn end_wait(id: Id, site: (usize, usize)) {
    let result = syscall::result();
    let is = |error: Error| result == i64::from(error.to_errno());
    let is_woken = with(|threads| {
        threads.waiters.remove(&id).is_some_and(|waiter| {
            let restarts = (is(ERESTARTSYS) || is(ERESTART_RESTARTBLOCK)) && !futex::has_signal();
            // After a restart, a requeued thread would wait for its first futex again.
            threads.queue.remove(&waiter.place).is_none() || (waiter.is_requeued && restarts)
        })
    });
    if is_woken == Some(true) && futex::call_site() == site {
        syscall::set_result(result.max(id.1.into()));
    }
}

/// Has the caller run `wake` when its call returns. Returns false if that call has come here before: it does so for each of its
/// futexes, and again after a page fault.
pub(super) fn once_on_return(wake: impl FnOnce() + 'static) -> Result<bool> {
    let me = task::tid();
    let add = |threads: &mut Threads| {
        if threads.wakers.get(&me).is_some() {
            return Ok(false);
        }
        let waker = node(me, ())?;
        syscall::on_return(move || {
            with(|threads| threads.wakers.remove(&me));
            wake();
        })?;
        threads.wakers.insert(waker);
        Ok(true)
    };
    with(add).ok_or(ENODEV)?
}
