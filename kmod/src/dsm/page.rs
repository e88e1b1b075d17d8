// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The coherence protocol for one page on one node: write-invalidate, with a directory that moves.
//!
//! A page has one *owner*: the node that wrote to it last. The owner has a valid copy, and keeps the directory entry:
//! the *sharers*, which have copies for reading, and the nodes that wait. Every other node remembers the last owner that
//! it has heard of, at first the leader of the segment. It sends requests there, its own and those of others. Each such
//! step leads to a later owner, so a request reaches the present one.
//!
//! ```text
//! read                                   write
//!   node   --Request-->  owner             node   --Request-->     owner
//!   node   <--Copy-----  owner             node   <--Grant------   owner     without data if the node is a sharer
//!                                          node   --Invalidate-->  sharers   the node is the owner now
//!                                          node   <--Invalidated-  sharers   when all have answered, programs may write
//! ```
//!
//! Messages between two nodes must arrive once and in order. If that fails, [`super::recovery`] takes over.
//!
//! A node gives nothing up when a message arrives, but only at [`Event::Serve`]. So the caller decides how long programs
//! keep a page.
//!
//! In a segment with two copies, the owner *saves* what programs have written before it serves any other node:
//!
//! ```text
//!   owner  --Save----->  keeper    any other member; it keeps the contents, but its programs may not read them
//!   owner  <--Saved----  keeper
//! ```
//!
//! Each save has a *stamp*, which travels with the contents. So a recovery knows which invalid copy is the latest.

use super::broken::{is_broken, Line};
use super::nodes::Nodes;
use super::recovery::{Content, Holding, Placement};
use crate::proto::id::NodeId;

/// What programs of a node may do with a page.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Access {
    /// Nothing.
    #[default]
    Invalid,
    /// Read. Other nodes may read, too.
    Shared,
    /// Read and write. No other node has a copy.
    Modified,
}

/// A message about a page. A `version` counts the owners and the saves that the page has had.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Message {
    /// `node` wants to read, or also to write. The sender may be another node, which passes the request on.
    Request { node: NodeId, writes: bool },
    /// A copy for reading, from the owner. The data comes with it.
    Copy { version: u64, stamp: u64 },
    /// The receiver is the owner now. `sharers` have copies, and `writers` wait for their turns.
    Grant {
        version: u64,
        stamp: u64,
        sharers: Nodes,
        writers: Nodes,
        has_data: bool,
    },
    /// The owner wants to write: the receiver must give up its copy.
    Invalidate { version: u64 },
    /// The sender has given up its copy.
    Invalidated,
    /// The only copy was on a node that has died.
    Lost,
    /// The contents, for the case that the owner dies. The version is their stamp.
    Save { version: u64 },
    /// The sender has noted the stamp, and has the contents unless it had no memory.
    Saved { is_kept: bool },
}

impl Message {
    /// Whether the contents of the page come with it.
    pub fn has_data(self) -> bool {
        matches!(
            self,
            Self::Copy { .. } | Self::Save { .. } | Self::Grant { has_data: true, .. }
        )
    }
}

/// What happens to a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// A program needs this access.
    Need(Access),
    /// A message has arrived from this node.
    Received(NodeId, Message),
    /// Programs have had their turn: other nodes get what they wait for.
    Serve,
    /// With two copies: a program is about to write. It may if [`Page::safety`] is [`Safety::Unsaved`] afterwards.
    Write,
    /// The page is about to be saved: programs must stop writing.
    Protect,
    /// Saves a protected page on this node.
    Save(NodeId),
}

/// At the owner of a page with two copies: how far another node has its contents.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Safety {
    /// Nothing is left to do.
    #[default]
    Saved,
    /// The keeper had no memory. It knows that what it has is outdated.
    Refused,
    /// No other node has them, and programs may write.
    Unsaved,
    /// Programs cannot write.
    Protected,
    /// They are on their way.
    Sent,
}

/// The node on which the protocol runs.
pub trait Host {
    /// This node.
    fn me(&self) -> NodeId;
    /// The leader of the segment.
    fn leader(&self) -> NodeId;
    /// Sends a message, with the contents of the page if [`Message::has_data`].
    fn send(&mut self, to: NodeId, message: Message);
    /// Takes from programs all access beyond this one. Returns false if that is not possible now.
    fn restrict(&mut self, to: Access) -> bool;
    /// Makes the data of the received message the contents of the page. Returns false if there is no memory.
    fn store(&mut self) -> bool;
    /// Wakes the programs that wait for the page.
    fn wake(&mut self);
}

/// An event could not be handled, and the page is unchanged. The segment needs a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stuck;

/// What a node knows of a page. By default: nothing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Page {
    access: Access,
    /// The access that this node has asked for and has not got yet.
    wanted: Access,
    /// The version of the last owner that this node has heard of; 0 for none.
    version: u64,
    /// That owner, which may be this node; none for the leader.
    owner: Option<NodeId>,
    /// At the owner: the other nodes that have a copy. While it wants to write: those that have not confirmed yet.
    sharers: Nodes,
    /// At the owner: the nodes that wait for a copy.
    readers: Nodes,
    /// At the owner: the nodes that wait to become the owner.
    writers: Nodes,
    /// The owner that waits until this node gives up its copy, and its version.
    invalidation: Option<(NodeId, u64)>,
    /// The node to which this one has granted the page, as long as it has the contents of that moment.
    given_to: Option<NodeId>,
    is_lost: bool,
    /// The stamp of the last save that this node has heard of; 0 for the zeros of a new page.
    stamp: u64,
    /// Whether it lacks the contents of that save.
    is_behind: bool,
    safety: Safety,
}

impl Page {
    /// A page that no node has touched yet, at the leader of its segment.
    pub fn untouched(leader: NodeId) -> Self {
        Self {
            access: Access::Modified,
            version: 1,
            owner: Some(leader),
            ..Self::default()
        }
    }

    /// A page that no node has heard of, although a leader that has died may have written to it.
    pub fn lost() -> Self {
        Self {
            is_lost: true,
            ..Self::default()
        }
    }

    /// What programs may do.
    pub fn access(&self) -> Access {
        self.access
    }

    /// The last owner that this node has heard of; none for the leader.
    pub fn owner(&self) -> Option<NodeId> {
        self.owner
    }

    /// Whether this node has heard nothing of the page.
    pub fn is_unknown(&self) -> bool {
        self.version == 0 && !self.is_lost
    }

    /// Whether its only copy was on a node that has died.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether this node waits for the answer to a request.
    pub fn is_requested(&self) -> bool {
        self.wanted != Access::Invalid
    }

    /// How far another node has its contents.
    pub fn safety(&self) -> Safety {
        self.safety
    }

    /// Whether it has to be saved before other nodes get it.
    pub fn is_unsaved(&self) -> bool {
        !matches!(self.safety, Safety::Saved | Safety::Refused)
    }

    /// Whether other nodes wait for [`Event::Serve`].
    pub fn is_demanded(&self) -> bool {
        match self.invalidation {
            // It can overtake the copy that it concerns, which comes from the owner before.
            Some(_) => self.access != Access::Invalid,
            None => !self.is_requested() && !(self.readers | self.writers).is_empty(),
        }
    }

    /// Handles an event.
    ///
    /// # Errors
    /// [`Stuck`] for a message that the protocol does not allow now, and when [`Host::store`] fails.
    pub fn step(&mut self, event: Event, host: &mut impl Host) -> Result<(), Stuck> {
        match event {
            Event::Need(access) => self.need(access, host),
            Event::Received(from, message) => return self.receive(from, message, host),
            Event::Serve if !self.is_demanded() => {}
            Event::Serve if self.is_unsaved() && !is_broken(Line::SavesFirst) => {}
            Event::Serve => match self.invalidation {
                Some((owner, version)) => self.give_up_copy(owner, version, host),
                None => self.serve(host),
            },
            Event::Write if self.access == Access::Modified && self.safety != Safety::Sent => {
                self.safety = Safety::Unsaved;
            }
            Event::Protect if self.safety == Safety::Unsaved => {
                if is_broken(Line::ProtectsPage) || host.restrict(Access::Shared) {
                    self.safety = Safety::Protected;
                }
            }
            Event::Save(keeper) if self.safety == Safety::Protected => {
                let version = self.version.saturating_add(1);
                (self.version, self.safety) = (version, Safety::Sent);
                host.send(keeper, Message::Save { version });
            }
            Event::Write | Event::Protect | Event::Save(_) => {}
        }
        Ok(())
    }

    fn is_owner(&self, host: &impl Host) -> bool {
        self.owner == Some(host.me())
    }

    fn need(&mut self, access: Access, host: &mut impl Host) {
        if self.access >= access || self.is_requested() || self.is_lost {
            return;
        }
        self.wanted = access;
        if self.is_owner(host) {
            return self.invalidate_sharers(host);
        }
        let (node, writes) = (host.me(), access == Access::Modified);
        let to = self.owner.unwrap_or(host.leader());
        host.send(to, Message::Request { node, writes });
    }

    fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        host: &mut impl Host,
    ) -> Result<(), Stuck> {
        let is_owner = self.is_owner(host);
        match message {
            Message::Request { node, .. } if node == host.me() => return Err(Stuck),
            Message::Request { node, .. } if self.is_lost => host.send(node, Message::Lost),
            Message::Request { node, writes } => match (is_owner, writes) {
                (true, true) => self.writers = self.writers.with(node),
                (true, false) => self.readers = self.readers.with(node),
                (false, _) => host.send(self.owner.ok_or(Stuck)?, message),
            },
            Message::Copy { version, stamp } => {
                if self.wanted != Access::Shared || !host.store() {
                    return Err(Stuck);
                }
                self.learn(from, version);
                (self.stamp, self.is_behind) = (stamp, false);
                self.reach(Access::Shared, host);
            }
            Message::Grant {
                version,
                stamp,
                sharers,
                writers,
                has_data,
            } => {
                let is_expected = self.wanted == Access::Modified && !is_owner;
                if !is_expected
                    || has_data != (self.access == Access::Invalid)
                    || has_data && !host.store()
                {
                    return Err(Stuck);
                }
                self.learn(host.me(), version);
                (self.stamp, self.is_behind) = (stamp, false);
                self.access = Access::Shared;
                self.sharers = sharers.without(host.me());
                self.writers = writers.without(host.me());
                self.invalidate_sharers(host);
            }
            Message::Invalidate { .. } if is_owner || self.invalidation.is_some() => {
                return Err(Stuck)
            }
            Message::Invalidate { version } => self.invalidation = Some((from, version)),
            Message::Invalidated if !self.is_requested() || !self.sharers.has(from) => {
                return Err(Stuck)
            }
            Message::Invalidated => {
                self.sharers = self.sharers.without(from);
                self.write_if_alone(host);
            }
            Message::Lost if self.access != Access::Invalid => return Err(Stuck),
            Message::Lost => {
                self.is_lost = true;
                self.reach(Access::Invalid, host);
            }
            Message::Save { .. } if self.access != Access::Invalid => return Err(Stuck),
            Message::Save { version } => {
                let is_kept = host.store();
                self.learn(from, version);
                (self.stamp, self.is_behind) = (version, !is_kept);
                host.send(from, Message::Saved { is_kept });
            }
            Message::Saved { .. } if self.safety != Safety::Sent => return Err(Stuck),
            Message::Saved { is_kept } => {
                self.stamp = self.version;
                self.safety = if is_kept {
                    Safety::Saved
                } else {
                    Safety::Refused
                };
                host.wake();
            }
        }
        Ok(())
    }

    /// Notes a later owner.
    fn learn(&mut self, owner: NodeId, version: u64) {
        self.owner = Some(owner);
        self.version = version;
        self.given_to = None;
    }

    /// Ends the request of this node.
    fn reach(&mut self, access: Access, host: &mut impl Host) {
        self.access = access;
        self.wanted = Access::Invalid;
        if !is_broken(Line::WakesPrograms) {
            host.wake();
        }
    }

    fn invalidate_sharers(&mut self, host: &mut impl Host) {
        let version = self.version;
        for sharer in self.sharers.iter() {
            host.send(sharer, Message::Invalidate { version });
        }
        self.write_if_alone(host);
    }

    fn write_if_alone(&mut self, host: &mut impl Host) {
        if self.sharers.is_empty() || is_broken(Line::WaitsForSharers) {
            self.reach(Access::Modified, host);
        }
    }

    fn give_up_copy(&mut self, owner: NodeId, version: u64, host: &mut impl Host) {
        if is_broken(Line::UnmapsCopy) || host.restrict(Access::Invalid) {
            self.access = Access::Invalid;
            self.invalidation = None;
            self.learn(owner, version);
            host.send(owner, Message::Invalidated);
        }
    }

    /// At the owner: all readers get a copy, and then the next writer gets the page.
    fn serve(&mut self, host: &mut impl Host) {
        let writer = self.writers.next_after(host.me());
        let left = writer.map_or(Access::Shared, |_| Access::Invalid);
        if self.access > left && !host.restrict(left) {
            return;
        }
        (self.access, self.safety) = (left, Safety::Saved);
        let (version, stamp) = (self.version, self.stamp);
        for reader in self.readers.iter() {
            host.send(reader, Message::Copy { version, stamp });
        }
        self.sharers = self.sharers | core::mem::take(&mut self.readers);
        let Some(writer) = writer else { return };
        let sharers = core::mem::take(&mut self.sharers);
        let grant = Message::Grant {
            version: version.saturating_add(1),
            stamp,
            sharers: sharers.without(writer),
            writers: core::mem::take(&mut self.writers).without(writer),
            has_data: !sharers.has(writer),
        };
        host.send(writer, grant);
        self.owner = Some(writer);
        self.given_to = (!is_broken(Line::RemembersGrant)).then_some(writer);
    }

    /// Begins a recovery: the node forgets all requests and the directory, and keeps its copy.
    pub fn freeze(&mut self) {
        *self = Self {
            access: self.access,
            version: self.version,
            given_to: self.given_to,
            stamp: self.stamp,
            is_behind: self.is_behind,
            safety: match self.is_unsaved() {
                true => Safety::Unsaved,
                false => Safety::Saved,
            },
            ..Self::default()
        };
    }

    /// Has a recovery tell all nodes that their contents are too old to go back to, if the page is not saved.
    pub fn outdate_saves(&mut self) {
        if self.is_unsaved() && !is_broken(Line::OutdatesSaves) {
            self.version = self.version.saturating_add(1);
            self.stamp = self.version;
        }
    }

    /// What this node reports in a recovery, if it has ever heard of the page.
    pub fn holding(&self) -> Option<Holding> {
        let content = match self.access {
            Access::Invalid => self.given_to.map_or(Content::None, Content::GivenTo),
            Access::Shared | Access::Modified => Content::Valid,
        };
        (self.version != 0).then_some(Holding {
            version: self.version,
            content,
            stamp: self.stamp,
            is_behind: self.is_behind,
        })
    }

    /// Takes over the result of a recovery, at the leader and at the new owner; with two copies, at all members.
    pub fn assign(&mut self, me: NodeId, placement: Placement) {
        self.owner = placement.owner;
        self.version = placement.version;
        self.given_to = None;
        self.is_lost = placement.owner.is_none();
        if placement.owner == Some(me) {
            self.sharers = placement.sharers.without(me);
            self.access = self.access.max(Access::Shared);
        }
        self.is_behind =
            self.access == Access::Invalid && (self.is_behind || self.stamp < placement.stamp);
        self.stamp = placement.stamp;
        let is_single = self.stamp != 0 && placement.keepers.without(me).is_empty();
        let is_alone = placement.owner == Some(me) && self.sharers.is_empty();
        self.safety = match is_alone && (is_single || self.is_unsaved()) {
            true => Safety::Unsaved,
            false => Safety::Saved,
        };
    }

    /// Ends a recovery.
    pub fn thaw(&mut self) {
        self.given_to = None;
    }
}
