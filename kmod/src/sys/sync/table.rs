// SPDX-License-Identifier: GPL-2.0-only

//! Tables of the module, which map numbers to shared objects. They can be used wherever a spinlock may be taken.

/// Defines a module `$name` with a table from `u64` to `Arc<$ty>`: `init`, `get`, `peek`, `insert`, `replace`, `remove`,
/// `remove_exact`, `next`, `all`, `count`, `lock`.
macro_rules! table {
    ($(#[$meta:meta])* $name:ident: $ty:ty) => {
        $(#[$meta])*
        #[allow(dead_code, reason = "not every table needs every operation")]
        pub mod $name {
            use super::*;
            #[allow(unused_imports)]
            use $crate::sys::prelude::*;
            #[allow(unused_imports)]
            use kernel::sync::Arc;
            use kernel::rbtree::{RBTree, RBTreeNode};
            use $crate::sys::sync::{turn::Releases, wait::Until};

            type Tree = RBTree<u64, Arc<$ty>>;

            kernel::sync::global_lock! {
                unsafe(uninit) static TABLE: SpinLock<Option<Tree>> = None;
            }
            static INITIALISED: $crate::sys::sync::single::Initialised =
                $crate::sys::sync::single::Initialised::new();

            /// Creates the table when the module is loaded. Before that it is empty, and nothing can be added.
            pub fn init() {
                INITIALISED.once(|| {
                    $crate::sys::sync::table::table!(@init TABLE);
                    *TABLE.lock() = Some(Tree::new());
                });
            }

            /// Runs `f` on the table, with its lock held.
            fn with<R>(f: impl FnOnce(&mut Tree) -> R) -> Option<R> {
                if !INITIALISED.is_done() {
                    return None;
                }
                TABLE.lock().as_mut().map(f)
            }

            /// The object with this number.
            pub fn get(key: u64) -> Option<Arc<$ty>> {
                with(|t| t.get(&key).cloned()).flatten()
            }

            /// Runs `f` on the object with this number, with the lock of the table held. Takes no reference, because
            /// that could become the last one.
            pub fn peek<R>(key: u64, f: impl FnOnce(&$ty) -> R) -> Option<R> {
                with(|t| t.get(&key).map(|v| f(v))).flatten()
            }

            /// Adds an object.
            ///
            /// # Errors
            /// `EEXIST` when the number is taken; `ENOMEM`.
            pub fn insert(key: u64, value: Arc<$ty>) -> Result {
                // If the object is not added, it is dropped after the lock was released.
                let mut new = Some(RBTreeNode::new(key, value, GFP_KERNEL)?);
                with(|t| {
                    if t.get(&key).is_some() {
                        return Err(EEXIST);
                    }
                    if let Some(n) = new.take() {
                        t.insert(n);
                    }
                    Ok(())
                })
                .unwrap_or(Err(ENODEV))
            }

            /// Adds an object in place of the one with this number, if there is one.
            ///
            /// # Errors
            /// `ENOMEM`: nothing has changed.
            pub fn replace(key: u64, value: Arc<$ty>) -> Result {
                let new = RBTreeNode::new(key, value, GFP_KERNEL)?;
                // The old object is dropped after the lock was released.
                with(|t| t.insert(new)).map(drop).ok_or(ENODEV)
            }

            /// Like `replace`, where the caller must not sleep.
            pub fn replace_atomic(key: u64, value: Arc<$ty>) -> Result {
                let new = RBTreeNode::new(key, value, GFP_ATOMIC)?;
                with(|t| t.insert(new)).map(drop).ok_or(ENODEV)
            }

            /// Removes an object.
            pub fn remove(key: u64) -> Option<Arc<$ty>> {
                with(|t| t.remove_node(&key))
                    .flatten()
                    .map(|n| n.to_key_value().1)
            }

            /// Removes `value`, if it is the object with this number.
            pub fn remove_exact(key: u64, value: &Arc<$ty>) -> bool {
                let is_it = |t: &Tree| t.get(&key).is_some_and(|v| Arc::ptr_eq(v, value));
                with(|t| is_it(t).then(|| t.remove_node(&key))).flatten().is_some()
            }

            /// Tells of the end of each [`lock`].
            pub(super) static UNLOCKED: Releases = Releases::new();

            /// Waits like [`Releases::wait`] until a number is free. `holder` has it until the result is dropped.
            pub(super) fn lock(key: u64, holder: Arc<$ty>, limit_ms: u32) -> Result<impl Sized> {
                let take = || insert(key, holder.clone()).is_ok();
                UNLOCKED.wait(Until::KillHoldingLock, limit_ms, take)?;
                Ok(kernel::types::ScopeGuard::new(move || {
                    remove(key);
                    UNLOCKED.notify();
                }))
            }

            /// The number of objects. Holds the lock of the table while it counts.
            pub fn count() -> usize {
                with(|t| t.keys().count()).unwrap_or(0)
            }

            /// The first object with a number above `after`.
            pub fn next(after: Option<u64>) -> Option<(u64, Arc<$ty>)> {
                let from = after.map_or(Some(0), |key| key.checked_add(1))?;
                with(|t| {
                    let c = t.cursor_lower_bound(&from)?;
                    let (k, v) = c.current();
                    Some((*k, v.clone()))
                })
                .flatten()
            }

            /// The numbers of [`all`]. Takes no reference, like [`peek`].
            pub fn keys() -> impl Iterator<Item = u64> {
                let first = |from| with(|t| Some(*t.cursor_lower_bound(&from)?.current().0))?;
                core::iter::successors(first(0), move |key: &u64| first(key.checked_add(1)?))
            }

            /// All objects with their numbers, in ascending order. The lock of the table is not held in between, so objects can be
            /// added and removed meanwhile.
            pub fn all() -> impl Iterator<Item = (u64, Arc<$ty>)> {
                let mut after = None;
                core::iter::from_fn(move || {
                    let found = next(after)?;
                    after = Some(found.0);
                    Some(found)
                })
            }
        }
    };
    (@init $table:ident) => {
        // SAFETY: This runs in `Initialised::once`, and nothing uses the table before that has returned.
        unsafe { $table.init() }
    };
}
pub(crate) use table;
