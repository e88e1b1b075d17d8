// SPDX-License-Identifier: GPL-2.0-only

//! A round, at the node that has begun it. This node leads the segment afterwards.
//!
//! 1. `Freeze`: all members stop the protocol. Each answers with the members that it knows, which may be more.
//! 2. `Report`: they say which pages they have. [`crate::dsm::recovery`] finds the owners.
//! 3. `Assign`: the owners and the leader learn that; all members, if the segment has two copies.
//! 4. `Install`: all learn the new members. Nodes that no longer use the segment drop it, unless they have the only copy
//!    of a page.
//! 5. `Go`: programs go on.
//!
//! A *short* round takes no time for each page. It begins with `Pause`: members ask for nothing more, and answer when they have what
//! they asked for. Each message belongs to a request, so none is on its way then, and the directory stays right. Steps 2 and 3 concern
//! only the pages that a leaving member knows: the entries of no others can name it. [`super::parting`] limits their number.
//!
//! A round may fail at any step, and two nodes may begin one at the same time. The segment then stays stopped until a
//! round with a higher ballot succeeds.

use super::alive::is_given_up;
use super::calls::{self, Data};
use super::member::{self, PAGES_AT_ONCE};
use super::parting::{Parting, PART_PAGES};
use super::segment::{Meta, Segment};
use crate::dsm::nodes::Nodes;
use crate::dsm::recovery::{Saves, Tally};
use crate::dsm::wire::{next_ballot, Assigned, Call, Change, Description, Frozen, Op, Reported};
use crate::link;
use crate::proto::id::{NodeId, MAX_NODE};
use crate::proto::wire;
use crate::sys::prelude::*;
use core::cmp::Ordering;
use core::ops::Sub;
use kernel::rbtree::RBTree;
use zerocopy::little_endian::U64;
use zerocopy::{FromBytes, IntoBytes};

/// By how much a round raises the serial of the attributes. A leader that has died may have shown later ones to somebody.
const SERIAL_STEP: u64 = 1 << 10;

type Tallies = RBTree<u64, Tally>;

struct Round<'a> {
    segment: &'a Segment,
    me: NodeId,
    ballot: u64,
    /// In a short round: the member that may leave, if any.
    leavers: Option<Nodes>,
    /// The latest members, attributes and names that any node has.
    meta: Meta,
    /// The nodes that take part.
    frozen: Nodes,
    /// Those of them that are members, and still have what they had.
    survivors: Nodes,
    /// Those of them whose programs use the segment.
    users: Nodes,
    /// The epochs of the survivors, by their numbers.
    epochs: [u64; MAX_NODE as usize + 1],
}

/// Carries out a round. `joiners` may become members. `change` is applied; it must begin while the segment runs. The caller holds `leading`.
///
/// # Errors
/// `ENOTCONN` while a member neither answers nor may be given up; `EAGAIN` when another round has come in between; the
/// errors of calls.
#[inline(never)]
pub(super) fn run(segment: &Segment, joiners: Nodes, change: Option<&Change>) -> Result {
    let mut round = Round::new(segment, joiners, None)?;
    let result = round.freeze(joiners).and_then(|()| round.complete(change));
    result.map_err(|e| failed(segment, e))
}

/// Whether `me` can carry out a short round. With two copies, each page may need another keeper when a member leaves, and each
/// needs one when the second member joins.
pub(super) fn may_be_short(d: &Description, me: NodeId, leavers: Nodes) -> bool {
    let others = d.members().without(me);
    d.leader() == Some(me)
        && others.iter().all(calls::was_linked)
        && (d.copies() == 1 || leavers.is_empty() && !others.is_empty())
}

/// Like [`run`] at the leader, but as a short round if that is possible. Then only `leavers` may leave.
pub(super) fn run_short(
    segment: &Segment,
    joiners: Nodes,
    leavers: Nodes,
    change: Option<&Change>,
) -> Result {
    let mut round = Round::new(segment, joiners, Some(leavers))?;
    let d = &round.meta.description;
    let members = d.members();
    if !may_be_short(d, round.me, leavers) {
        return run(segment, joiners, change);
    }
    match round.freeze(joiners).is_ok() && round.survivors == members {
        true => round.complete(change),
        false => run(segment, joiners, change),
    }
    .map_err(|e| failed(segment, e))
}

fn failed(segment: &Segment, e: Error) -> Error {
    segment.doubt(&mut segment.state.lock());
    // These would say that this node does not know the segment.
    if e == ENOENT || e == EINTR {
        EAGAIN
    } else {
        e
    }
}

fn add_reports(tallies: &mut Tallies, node: NodeId, reports: &[u8]) -> Result {
    for one in <[Reported]>::ref_from_bytes(reports).map_err(|_| EPROTO)? {
        let mut tally = tallies.get(&one.page.get()).copied().unwrap_or_default();
        tally.add(node, one.holding());
        tallies.try_create_and_insert(one.page.get(), tally, GFP_KERNEL)?;
    }
    Ok(())
}

/// The page behind the reports from `first` on, if they are the `most` that an answer has.
fn next_to_report(reports: &[u8], first: u64, most: usize) -> Result<Option<u64>> {
    let all = <[Reported]>::ref_from_bytes(reports).map_err(|_| EPROTO)?;
    let last = all.get(most.saturating_sub(1)).map(|last| last.page.get());
    Ok(last
        .filter(|last| *last >= first)
        .and_then(|last| last.checked_add(1)))
}

impl<'a> Round<'a> {
    fn new(segment: &'a Segment, joiners: Nodes, leavers: Option<Nodes>) -> Result<Self> {
        let (state, me) = (segment.state.lock(), segment.mount.me);
        let is_unclear = |node: NodeId| !link::is_up(node) && !is_given_up(node);
        if !state.is_member() || (state.others() | joiners).iter().any(is_unclear) {
            return Err(ENOTCONN);
        }
        Ok(Self {
            segment,
            me,
            ballot: next_ballot(state.ballot, me),
            leavers,
            meta: Meta::new(state.meta.description, &state.meta.names)?,
            frozen: Nodes::NONE,
            survivors: Nodes::NONE,
            users: Nodes::NONE,
            epochs: Default::default(),
        })
    }

    fn ask(&self, node: NodeId, op: Op, first: u64, data: &[u8]) -> Result<Data> {
        let call = Call {
            ballot: self.ballot.into(),
            first: first.into(),
            ..calls::call(op, self.segment.id)
        };
        match node == self.me {
            true => member::answer(node, op, &call, data),
            false => calls::ask(node, &call, data),
        }
    }

    /// This node first, then the others of these.
    fn in_order(&self, nodes: Nodes) -> impl Iterator<Item = NodeId> {
        [Nodes::of(self.me), nodes.without(self.me)]
            .into_iter()
            .flat_map(Nodes::iter)
    }

    fn freeze(&mut self, joiners: Nodes) -> Result {
        let mut asked = Nodes::NONE;
        loop {
            let all = self.meta.description.members() | joiners;
            let Some(node) = self.in_order(all).find(|node| !asked.has(*node)) else {
                // These have missed the round that left them out. Nobody has kept track of their copies since.
                let left_out = self.survivors.sub(self.meta.description.members());
                self.survivors = self.survivors.sub(left_out);
                self.users = self.users.sub(left_out);
                return Ok(());
            };
            asked = asked.with(node);
            let op = match self.leavers.is_some() && self.meta.description.members().has(node) {
                true => Op::Pause,
                false => Op::Freeze,
            };
            match self.ask(node, op, self.meta.description.epoch.get(), &[]) {
                Err(e)
                    if node != self.me && (e == ENOENT || e == ENOTCONN && is_given_up(node)) => {}
                answer => self.take_frozen(node, &answer?)?,
            }
        }
    }

    fn take_frozen(&mut self, node: NodeId, answer: &[u8]) -> Result {
        let (frozen, rest) = wire::split::<Frozen>(answer)?;
        let Meta {
            description: theirs,
            names,
        } = Meta::read(self.segment.id, rest)?;
        let mine = &mut self.meta.description;
        if theirs.members().has(node) {
            self.survivors = self.survivors.with(node);
            *self.epochs.get_mut(usize::from(node.get())).ok_or(EPROTO)? = theirs.epoch.get();
            // Only the leader reserves, without a change of the serial.
            let reserved_end = match theirs
                .attributes
                .serial
                .get()
                .cmp(&mine.attributes.serial.get())
            {
                Ordering::Less => mine.reserved_end,
                Ordering::Equal => mine.reserved_end.max(theirs.reserved_end),
                Ordering::Greater => theirs.reserved_end,
            };
            if theirs.attributes.serial.get() > mine.attributes.serial.get() {
                mine.attributes = theirs.attributes;
                self.meta.names = names;
            }
            if theirs.epoch.get() > mine.epoch.get() {
                let attributes = mine.attributes;
                *mine = theirs;
                mine.attributes = attributes;
            }
            mine.reserved_end = reserved_end;
        }
        if !mine.members().has(self.me) {
            self.segment.forget();
            return Err(EAGAIN);
        }
        if frozen.ballot.get() != self.ballot {
            let mut state = self.segment.state.lock();
            state.ballot = state.ballot.max(frozen.ballot.get());
            return Err(EAGAIN);
        }
        self.frozen = self.frozen.with(node);
        if frozen.is_used.get() != 0 {
            self.users = self.users.with(node);
        }
        Ok(())
    }

    fn complete(&mut self, change: Option<&Change>) -> Result {
        let d = &mut self.meta.description;
        let dead = d.members().sub(self.survivors);
        let saves = match d.copies() {
            1 => Saves::None,
            _ => Saves::after(dead),
        };
        if saves != Saves::Known && d.leader().is_some_and(|leader| dead.has(leader)) {
            d.lost_below
                .set(d.lost_below.get().max(d.attributes.pages()));
        }
        d.has_lost_member |= u16::from(!dead.is_empty());
        // If a member lacks the result of the last round, no program has gone on since.
        let is_behind =
            |node: NodeId| self.epochs.get(usize::from(node.get())) < Some(&d.epoch.get());
        let undone = self
            .survivors
            .iter()
            .any(is_behind)
            .then(|| (d.cut[0].get(), d.cut[1].get()));
        let cut = undone
            .or_else(|| change.map(|change| d.apply(change)))
            .unwrap_or_default();
        d.cut = [cut.0.into(), cut.1.into()];
        d.attributes
            .serial
            .set(d.attributes.serial.get().saturating_add(SERIAL_STEP));

        let is_needed = !self.users.is_empty() || !self.meta.names.is_empty();
        let may_leave = self.leavers.unwrap_or(Nodes::ALL);
        let stay = self.users.with(self.me) | self.survivors.sub(may_leave);
        let (members, leader) = match self.leavers.map(|leavers| leavers.first()) {
            _ if !is_needed => (Nodes::NONE, self.me),
            None => {
                let owners = self.place_pages(&self.tallies()?, None, stay, cut, dead, saves)?;
                (stay | owners, self.me)
            }
            Some(Some(node)) if node == self.me => (stay, self.hand_over_part()?),
            Some(Some(node)) if self.release_part(node, stay)? => (stay.with(node), self.me),
            Some(_) => (stay, self.me),
        };
        let d = &mut self.meta.description;
        (d.epoch, d.members, d.leader) = (
            self.ballot.into(),
            members.bits().into(),
            leader.get().into(),
        );
        let meta = self.meta.write(&[])?;
        for node in self.in_order(self.frozen) {
            self.ask(node, Op::Install, 0, &meta)?;
        }
        for node in self.in_order(members).filter(|_| is_needed) {
            self.ask(node, Op::Go, 0, &[])?;
        }
        if !may_leave.is_empty() {
            let mut state = self.segment.state.lock();
            if state.parting.is_none() {
                state.leavers = (members.sub(stay), 0);
            }
        }
        self.segment.needs_upkeep();
        Ok(())
    }

    /// The reports of all survivors.
    fn tallies(&self) -> Result<Tallies> {
        let mut tallies = Tallies::new();
        for node in self.survivors.iter() {
            let mut next = Some(0);
            while let Some(first) = next {
                let answer = self.ask(node, Op::Report, first, &[])?;
                add_reports(&mut tallies, node, &answer)?;
                next = next_to_report(&answer, first, PAGES_AT_ONCE)?;
            }
        }
        Ok(tallies)
    }

    /// Finds owners for the pages of the next part. Returns the reports of them, and where the part after it begins.
    fn place_part(&self, parting: &Parting, stay: Nodes) -> Result<(Tallies, Option<u64>)> {
        let part = self.ask(parting.node, Op::Report, parting.next, &[])?;
        let mut tallies = Tallies::new();
        for pages in [&*part, parting.touched.as_slice().as_bytes()] {
            for node in self.survivors.iter().filter(|_| !pages.is_empty()) {
                add_reports(&mut tallies, node, &self.ask(node, Op::Recover, 0, pages)?)?;
            }
        }
        self.place_pages(
            &tallies,
            parting.heir,
            stay,
            (0, 0),
            Nodes::NONE,
            Saves::None,
        )?;
        Ok((tallies, next_to_report(&part, parting.next, PART_PAGES)?))
    }

    fn take_parting(&self, node: NodeId) -> Option<KBox<Parting>> {
        let parting = self.segment.state.lock().parting.take();
        parting.filter(|parting| parting.node == node)
    }

    /// Has the thread of upkeep go on at the page `next`, unless a full round has come in between.
    fn keep_parting(&self, mut parting: KBox<Parting>, next: u64) {
        parting.next = next;
        parting.touched.clear();
        let mut state = self.segment.state.lock();
        if state.ballot == self.ballot {
            state.parting = Some(parting);
        }
    }

    /// Tells a user of the segment of the next part of its pages. Returns the leader after this round.
    #[inline(never)]
    fn hand_over_part(&self) -> Result<NodeId> {
        let begun = self.take_parting(self.me);
        let parting = begun.map_or_else(|| Parting::new(self.me, self.users.first()), Ok)?;
        let is_better = |heir: &NodeId| self.users.has(*heir) && !self.users.has(self.me);
        let Some(heir) = parting.heir.filter(is_better) else {
            return Ok(self.me);
        };
        let Some(next) = self.place_part(&parting, self.survivors)?.1 else {
            return Ok(heir);
        };
        self.keep_parting(parting, next);
        Ok(self.me)
    }

    /// Takes the next part of its pages from a member that leaves. Returns whether it has any left.
    #[inline(never)]
    fn release_part(&self, node: NodeId, stay: Nodes) -> Result<bool> {
        let begun = self.take_parting(node);
        if !self.survivors.sub(stay).has(node) {
            return Ok(false);
        }
        let mut parting = begun.map_or_else(|| Parting::new(node, None), Ok)?;
        let (tallies, next) = self.place_part(&parting, stay)?;
        let mut spare = KVVec::new();
        for (page, tally) in &tallies {
            match tally.placement(self.survivors, stay, Saves::None).owner == Some(node) {
                true => parting.has_kept = true,
                false => spare.push(U64::new(*page), GFP_KERNEL)?,
            }
        }
        if parting.next == 0 && next.is_none() && !parting.has_kept {
            return Ok(false);
        }
        self.ask(node, Op::Forget, 0, spare.as_slice().as_bytes())?;
        // It may have used the segment again between two parts, so only a round that sees all its pages leaves it out.
        if let Some(next) = next.or((!parting.has_kept).then_some(0)) {
            self.keep_parting(parting, next);
        }
        Ok(true)
    }

    /// Finds an owner for each page outside `cut`, and tells it and the `heir`. Returns the owners.
    #[inline(never)]
    fn place_pages(
        &self,
        tallies: &Tallies,
        heir: Option<NodeId>,
        stay: Nodes,
        cut: (u64, u64),
        dead: Nodes,
        saves: Saves,
    ) -> Result<Nodes> {
        let placements = || {
            let kept = tallies
                .iter()
                .filter(|(page, _)| !(cut.0..cut.1).contains(*page));
            kept.map(|(page, tally)| (*page, tally.placement(self.survivors, stay, saves)))
        };
        let owners: Nodes = placements().filter_map(|(_, p)| p.owner).collect();
        let mut batch = KVVec::new();
        let hear_all = match saves {
            Saves::None => Nodes::of(self.me).with(heir.unwrap_or(self.me)),
            Saves::Known | Saves::Unknown => stay | owners,
        };
        for node in self.in_order(owners | hear_all) {
            let mut theirs =
                placements().filter(|(_, p)| hear_all.has(node) || p.owner == Some(node));
            loop {
                batch.clear();
                for (page, mut placement) in theirs.by_ref().take(PAGES_AT_ONCE) {
                    let remain = match self.leavers {
                        Some(_) => stay.with(placement.owner.unwrap_or(self.me)),
                        None => stay | owners,
                    };
                    placement.sharers = placement.sharers & remain;
                    placement.keepers = placement.keepers & (stay | owners);
                    batch.push(Assigned::new(page, placement), GFP_KERNEL)?;
                }
                if batch.is_empty() {
                    break;
                }
                self.ask(node, Op::Assign, 0, batch.as_slice().as_bytes())?;
            }
        }
        if let Some(node) = dead.first() {
            let lost = placements().filter(|(_, p)| p.owner.is_none()).count();
            let more = match self.meta.description.lost_below.get() {
                0 => "",
                _ => ", and so are those that no other node has touched",
            };
            let undone = match saves {
                Saves::Known => "what it had not saved is undone; ",
                Saves::None | Saves::Unknown => "",
            };
            pr_warn!(
                "segment {}: goes on without {node}; {undone}{lost} pages that only a dead node had are lost{more}\n",
                self.segment.id
            );
        }
        Ok(owners)
    }
}
