// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The queues of a session.

use core::marker::PhantomData;
use core::ops::DerefMut;

/// A first-in first-out queue, in storage that the caller provides.
#[derive(Debug)]
pub struct Ring<T, S> {
    slots: S,
    head: usize,
    len: usize,
    _items: PhantomData<T>,
}

impl<T, S: DerefMut<Target = [Option<T>]>> Ring<T, S> {
    /// An empty queue with as many places as `slots` has.
    pub fn new(slots: S) -> Self {
        Self {
            slots,
            head: 0,
            len: 0,
            _items: PhantomData,
        }
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Maximum number of items.
    pub fn capacity(&self) -> usize {
        self.slots.len()
    }

    /// Index of item `i` in the storage. The sum cannot overflow: `head` and `i` are below the capacity.
    fn place(&self, i: usize) -> usize {
        let at = self.head.saturating_add(i);
        at.checked_sub(self.slots.len()).unwrap_or(at)
    }

    /// Appends an item, or returns it when the queue is full.
    pub fn push(&mut self, item: T) -> Result<(), T> {
        if self.len >= self.slots.len() {
            return Err(item);
        }
        let at = self.place(self.len);
        match self.slots.get_mut(at) {
            Some(slot) => {
                *slot = Some(item);
                self.len = self.len.saturating_add(1);
                Ok(())
            }
            None => Err(item),
        }
    }

    /// Removes the first item.
    pub fn pop(&mut self) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        let item = self.slots.get_mut(self.head).and_then(Option::take);
        self.head = self.place(1);
        item
    }

    /// Item `i`, counted from the first.
    pub fn get(&self, i: usize) -> Option<&T> {
        if i >= self.len {
            return None;
        }
        self.slots.get(self.place(i)).and_then(Option::as_ref)
    }

    /// Moves the items into `slots` if that is larger; returns the storage that is no longer needed.
    pub fn grow(&mut self, slots: S) -> S {
        if slots.len() <= self.slots.len() {
            return slots;
        }
        let mut new = Ring::new(slots);
        while let Some(item) = self.pop() {
            // The new storage has more places than there are items.
            if new.push(item).is_err() {
                break;
            }
        }
        core::mem::swap(self, &mut new);
        new.slots
    }

    /// Drops all items.
    pub fn clear(&mut self) {
        while self.pop().is_some() {}
    }
}
