// SPDX-License-Identifier: GPL-2.0-only

//! The numbers by which an image names the files that only the processes use that move together.

use super::areas::Shared;
use super::OwnFiles;
use crate::image::OwnKind;
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

impl OwnFiles {
    /// Finds the ends that belong together. Somebody else may have the other end of a pipe or of a pair of sockets. Then both
    /// ends stay where they are.
    pub(super) fn pair_up(&mut self) -> Result {
        // The number of files at each end. One that was opened once more through /proc would need a number of its own.
        let mut pairs = RBTree::<u64, [u32; 2]>::new();
        for o in self.open.iter().filter(|o| o.own.pair != 0) {
            let more = [u32::from(o.own.end == 0), u32::from(o.own.end != 0)];
            match pairs.get_mut(&o.own.pair) {
                Some(n) => *n = [n[0].saturating_add(more[0]), n[1].saturating_add(more[1])],
                None => {
                    pairs.try_create_and_insert(o.own.pair, more, GFP_KERNEL)?;
                }
            }
        }
        self.open.retain(|o| match pairs.get(&o.own.pair) {
            Some([first, second]) => {
                // A terminal may be open several times.
                let is_sound = match o.kind {
                    OwnKind::Terminal => *first == 1,
                    OwnKind::Fifo => true,
                    _ => *first <= 1 && *second <= 1,
                };
                is_sound && first.checked_add(*second) == Some(o.own.files)
            }
            None => true,
        });
        self.separate_terminals()?;
        let mut seen = RBTree::<u64, usize>::new();
        for k in 0..self.open.len() {
            // Each open file of a named pipe has a number of its own.
            let has_ends = self.open.get(k).filter(|o| o.kind != OwnKind::Fifo);
            let Some(pair) = has_ends.map(|o| o.own.pair).filter(|p| *p != 0) else {
                continue;
            };
            let Some(other) = seen.get(&pair).copied() else {
                seen.try_create_and_insert(pair, k, GFP_KERNEL)?;
                continue;
            };
            for (k, other) in [(k, other), (other, k)] {
                if let Some(o) = self.open.get_mut(k) {
                    o.other = Some(other);
                }
            }
        }
        Ok(())
    }

    /// Has the target open a terminal as often as it is open here. sudo sets `O_NONBLOCK` on its `/dev/tty`, and the shell must not
    /// get that flag.
    #[inline(never)]
    fn separate_terminals(&mut self) -> Result {
        let (mut seen, mut again) = (RBTree::new(), KVVec::new());
        for mut o in core::mem::take(&mut self.open) {
            if o.is_terminal() {
                o.shared = Shared::Inode((0, 0), o.own.pair);
                if seen
                    .try_create_and_insert(o.own.pair, (), GFP_KERNEL)?
                    .is_some()
                {
                    (o.own.pair, o.own.end) = (0, 0);
                    again.push(o, GFP_KERNEL)?;
                    continue;
                }
            }
            self.open.push(o, GFP_KERNEL)?;
        }
        // Last, because the terminal must exist by then.
        again
            .into_iter()
            .try_for_each(|o| Ok(self.open.push(o, GFP_KERNEL)?))
    }

    /// The numbers of areas come first. Each other file has two, for its ends.
    pub(super) fn number(&mut self) -> Result {
        let mut free = (self.areas.all.len() as u32..u32::MAX).skip(1).step_by(2);
        let mut inodes = RBTree::<Shared, u32>::new();
        for k in 0..self.open.len() {
            let Some(o) = self.open.get(k) else { continue };
            let first = inodes.get(&o.shared).copied();
            let area = self.areas.number_of(o.shared);
            let other = o.other.and_then(|k| self.open.get(k));
            let number = match (area, other.filter(|o| o.number != 0)) {
                (Some(number), _) if first.is_none() => number,
                (_, Some(other)) => other.first_number().saturating_add(o.own.end),
                _ => free.next().ok_or(E2BIG)?.saturating_add(o.own.end),
            };
            if matches!(o.shared, Shared::Inode(..)) && first.is_none() {
                inodes.try_create_and_insert(o.shared, number, GFP_KERNEL)?;
            }
            if let Some(o) = self.open.get_mut(k) {
                o.number = number;
                if first.is_some() {
                    (o.kind, o.first) = (OwnKind::Again, first);
                }
            }
        }
        Ok(())
    }
}
