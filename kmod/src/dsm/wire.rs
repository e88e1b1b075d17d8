// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The formats of the frames about segments.

mod record;

pub use self::record::*;

use super::nodes::Nodes;
use super::recovery::{Content, Holding, Placement};
use crate::formats::{numbered, unaligned};
use crate::proto::id::NodeId;
use zerocopy::little_endian::{I32, I64, U16, U32, U64};

/// Size of a page.
pub const PAGE_BYTES: usize = 4096;
const PAGE64: u64 = PAGE_BYTES as u64;
/// The ID of the top directory, which is no segment.
pub const ROOT: u64 = 1;
/// The directory of the names that keep segments with aliases. No path leads to it, and each name is the ID of its segment.
pub const HIDDEN: u64 = 0;
/// The bits that an ID can have. In the key of a futex, the others show that it lies in a segment.
pub const ID_BITS: u64 = (1 << 56) - 1;
/// Maximum number of names of a segment.
pub const MAX_NAMES: usize = 16;
/// Maximum size of a segment.
pub const MAX_BYTES: u64 = 1 << 46;
/// The type of the file system, for mount(2).
pub const FILE_SYSTEM: &str = "ssi_shm";
/// Where ssid mounts it.
pub const MOUNT_POINT: &str = "/run/ssi_shm";
/// The extended attribute of a segment that has the [`Figures`] of its members.
pub const FIGURES: &str = "user.ssi.figures";
/// Extended attributes of the top directory, for the segments that no path leads to. This and a number has the next one above that
/// number which this node holds and the caller owns, or any for root: its [`Attributes`], and the name of its alias if it has one.
pub const UNNAMED: &str = "user.ssi.unnamed.";
/// This and the ID of such a segment has its [`Figures`].
pub const FIGURES_OF: &str = "user.ssi.figures.";
/// The extended attribute of a segment that has the number of its copies, as text.
pub const COPIES: &str = "user.ssi.copies";
/// Number of pages in [`Figures`].
pub const HOT_PAGES: usize = 8;

numbered! {
    /// What a [`Call`] asks for. From [`Op::Join`] on, the node asks others before it answers.
    pub enum Op: u32 {
        /// A [`Name`]. Answer: its [`Attributes`]; `EBUSY` while the node gives this name to a segment.
        Lookup = 1,
        /// A [`Name`]. Answer: the next names of its directory, as [`Listed`].
        List = 2,
        /// Answer: the [`Description`] and the names of the segment.
        Find = 3,
        /// Answer: the [`Figures`] of the segment on this node.
        Figures = 4,
        /// Whether the thread [`Call::first`] runs on this node; otherwise `ENOENT`.
        Lives = 5,
        /// Stop the protocol for a round. [`Call::first`] is the caller's epoch. Answer: [`Frozen`], [`Description`], names.
        Freeze = 6,
        /// Answer: the next [`Reported`] pages from [`Call::first`] on.
        Report = 7,
        /// [`Assigned`] pages.
        Assign = 8,
        /// [`Description`] and names from now on.
        Install = 9,
        /// All members have installed the result of the round: programs go on.
        Go = 10,
        /// [`Description`] and names after a change.
        Update = 11,
        /// The caller has dropped the segment without a round.
        Dropped = 12,
        /// Whether the segment, a directory, has no entry on this node; otherwise `ENOTEMPTY`, or `EBUSY` while one is added.
        IsEmpty = 13,
        /// Remove the alias of the segment on this node. The answer to this call and the next two is a [`U64`].
        RemoveAlias = 14,
        /// Answer: how often that alias is attached.
        Attachments = 15,
        /// Give that alias the permissions and the owners that the segment has now.
        Follow = 16,
        /// A [`FutexOrder`](super::futex::FutexOrder). Answer: for how many threads it was carried out, as a [`U32`].
        Futex = 17,
        /// To the leader. Answer: the first page from [`Call::first`] on that is no hole, and an end of such pages, as [`U64`].
        Extent = 18,
        /// Answer: for how many pages of the segment the node has or keeps room, and for how many more of any, as [`U64`].
        Room = 19,
        /// Like [`Op::Freeze`] for a short round: ask for no more pages, and answer when all have arrived.
        Pause = 20,
        /// In a short round: the [`Reported`] pages of a member that leaves. Stop these. Answer: the node's own reports of them.
        Recover = 21,
        /// In a short round, to a member that leaves: drop these pages, as [`U64`]. No entry of another node names it for them.
        Forget = 22,
        /// To the leader: make the caller a member.
        Join = 32,
        /// To the leader: no program of the caller uses the segment.
        Leave = 33,
        /// From the leader: lead the segment, if programs of this node use it.
        Lead = 34,
        /// To the node that began the last round: the caller needs another one.
        Repair = 35,
        /// To the leader: a [`Change`], the name to add, and the name to remove. Answer: [`Changed`].
        Change = 36,
    }
}

unaligned! {
    /// Start of [`Kind::SegmentCall`](crate::proto::wire::Kind).
    #[derive(Default)]
    pub struct Call {
        /// The answer has this number, too.
        pub number: U64,
        /// The ID of the segment.
        pub segment: U64,
        /// The round to which the call belongs: see [`next_ballot`].
        pub ballot: U64,
        /// Depends on the operation.
        pub first: U64,
        /// An [`Op`].
        pub op: U32,
    }

    /// Start of [`Kind::SegmentAnswer`](crate::proto::wire::Kind).
    pub struct Answer {
        /// [`Call::number`].
        pub number: U64,
        /// 0, or a negative errno. `ENOENT`: the node does not know the segment or the name.
        pub error: I32,
    }

    /// A name in a directory.
    #[derive(PartialOrd, Ord)]
    pub struct Name {
        /// The ID of the directory.
        pub directory: U64,
        /// The name, followed by zeros.
        pub text: [u8; 256],
    }

    /// An entry of a directory.
    #[derive(PartialOrd, Ord)]
    pub struct Listed {
        /// Its name.
        pub name: Name,
        /// The ID of its segment.
        pub id: U64,
        /// The bits of its mode that tell the type of a file.
        pub kind: U64,
    }

    /// What stat(2) shows of a segment.
    #[derive(Default)]
    pub struct Attributes {
        /// Its ID, which is its inode number on all nodes.
        pub id: U64,
        /// Grows with each change.
        pub serial: U64,
        /// Its size, bytes.
        pub size: U64,
        /// Time of the last access, ns since 1970.
        pub atime_ns: I64,
        /// Time of the last change of its contents.
        pub mtime_ns: I64,
        /// Time of the last change of these attributes.
        pub ctime_ns: I64,
        /// Its type and its permissions. From bit 16 on: its seals.
        pub mode: U32,
        /// Its owner.
        pub uid: U32,
        /// Its group.
        pub gid: U32,
        /// Number of its names.
        pub links: U32,
    }

    /// What all members know of a segment. Its names follow.
    #[derive(Default)]
    pub struct Description {
        /// Its attributes.
        pub attributes: Attributes,
        /// The ballot of the round that has chosen these members; 0 on a node that is no member yet.
        pub epoch: U64,
        /// Pages below this one are lost unless a member has heard of them: a leader has died, who may have written to them.
        pub lost_below: U64,
        /// The first page and the end of those that this round has removed. If it has failed half way, the next one repeats that.
        pub cut: [U64; 2],
        /// The end of the bytes that the leader has reserved for appending.
        pub reserved_end: U64,
        /// The [`Nodes`] that may have pages.
        pub members: U32,
        /// The member that changes this description, and owns the pages that no node has touched.
        pub leader: U16,
        /// 1 if a member has ever died. Its threads may have held locks.
        pub has_lost_member: U16,
        /// 1 if members save what they have written on other members.
        pub has_two_copies: U16,
    }

    /// Start of the answer to [`Op::Freeze`].
    pub struct Frozen {
        /// The round in which the node takes part now. It is not the caller's if the node has refused.
        pub ballot: U64,
        /// 1 if programs of the node use the segment.
        pub is_used: U32,
    }

    /// A change of a segment.
    #[derive(Default)]
    pub struct Change {
        /// Bits like [`Change::MODE`].
        pub what: U32,
        /// The new permissions.
        pub mode: U32,
        /// The new owner.
        pub uid: U32,
        /// The new group.
        pub gid: U32,
        /// The start of a hole, bytes.
        pub start: U64,
        /// The end of a hole, a size, or a length.
        pub end: U64,
        /// The new time of the last access.
        pub atime_ns: I64,
        /// The new time of the last change of the contents.
        pub mtime_ns: I64,
        /// The time now.
        pub now_ns: I64,
    }

    /// The result of a [`Change`].
    #[derive(Default)]
    pub struct Changed {
        /// The attributes afterwards.
        pub attributes: Attributes,
        /// For [`Change::APPEND`]: where the data belongs.
        pub offset: U64,
    }

    /// A [`Holding`].
    pub struct Reported {
        /// The number of the page.
        pub page: U64,
        version: U64,
        /// 0 for [`Content::None`], the number of a node for [`Content::GivenTo`], anything else for [`Content::Valid`].
        content: U16,
        stamp: U64,
        is_behind: u8,
    }

    /// A [`Placement`].
    pub struct Assigned {
        /// The number of the page.
        pub page: U64,
        version: U64,
        sharers: U32,
        owner: U16,
        stamp: U64,
        keepers: U32,
    }

    /// Start of [`Kind::SegmentPages`](crate::proto::wire::Kind). [`Record`]s follow.
    pub struct Pages {
        /// The ID of the segment.
        pub segment: U64,
        /// The epoch of the sender. Frames of other epochs are dropped.
        pub epoch: U64,
    }

    /// [`Kind::SegmentWake`](crate::proto::wire::Kind): wake threads that wait for a futex.
    pub struct Wake {
        /// The ID of the segment.
        pub segment: U64,
        /// Where the futex lies in it, bytes.
        pub offset: U64,
        /// Maximum number of threads.
        pub count: U32,
        /// As for `FUTEX_WAKE_BITSET`.
        pub bitset: U32,
    }

    /// A page that has often come to a node.
    #[derive(Default)]
    pub struct HotPage {
        /// Its number.
        pub page: U64,
        /// How often programs of the node have waited for it.
        pub waits: U64,
    }

    /// What a segment costs a node since that became a member.
    #[derive(Default)]
    pub struct Figures {
        /// The node.
        pub node: U16,
        /// 1 if it leads the segment.
        pub is_leader: U16,
        /// Number of copies that the segment has of each page.
        pub copies: U16,
        /// Number of its open files.
        pub users: U32,
        /// Number of pages that its programs may only read.
        pub shared: U64,
        /// Number of pages that its programs may write to.
        pub modified: U64,
        /// Number of pages of which it knows that they are lost.
        pub lost: U64,
        /// With two copies: number of pages of which no other node has the present contents.
        pub unsaved: U64,
        /// How often its programs have needed a page from another node, or the right to write.
        pub faults: U64,
        /// Number of pages that it has received.
        pub received: U64,
        /// Number of pages that it has sent.
        pub sent: U64,
        /// The pages that its programs have waited for most often, in that order.
        pub hot: [HotPage; HOT_PAGES],
    }
}
const _: () = assert!(size_of::<Attributes>() == 64 && size_of::<Change>() == 56);
const _: () = assert!(size_of::<Name>() == 264 && size_of::<Listed>() == 280);

impl Change {
    /// Sets the permissions.
    pub const MODE: u32 = 1;
    /// Sets the owner.
    pub const UID: u32 = 1 << 1;
    /// Sets the group.
    pub const GID: u32 = 1 << 2;
    /// Sets the time of the last access.
    pub const ATIME: u32 = 1 << 3;
    /// Sets the time of the last change of the contents.
    pub const MTIME: u32 = 1 << 4;
    /// Sets the size to `end`.
    pub const RESIZE: u32 = 1 << 5;
    /// Sets the size to `end` if it is smaller.
    pub const EXTEND: u32 = 1 << 6;
    /// Reserves `end` bytes behind all that was written or reserved.
    pub const APPEND: u32 = 1 << 7;
    /// Removes the whole pages between `start` and `end`.
    pub const PUNCH: u32 = 1 << 8;
    /// Adds the first name that follows.
    pub const LINK: u32 = 1 << 9;
    /// Removes the last name that follows.
    pub const UNLINK: u32 = 1 << 10;
    /// Of the bytes that were reserved up to `start`, only those up to `end` were written.
    pub const UNRESERVE: u32 = 1 << 11;
    /// Sets the number of copies to `end`.
    pub const COPIES: u32 = 1 << 12;

    /// Whether it has one of these bits.
    pub fn has(&self, bits: u32) -> bool {
        self.what.get() & bits != 0
    }
}

impl Attributes {
    /// The bits of a mode that tell the type of a file.
    pub const KIND: u32 = 0o170_000;
    /// These bits for a directory.
    pub const DIRECTORY: u32 = 0o040_000;

    /// Number of pages that lie below the end.
    pub fn pages(&self) -> u64 {
        self.size.get().div_ceil(PAGE64)
    }

    /// Whether this is a directory, which is a segment without pages.
    pub fn is_directory(&self) -> bool {
        self.mode.get() & Self::KIND == Self::DIRECTORY
    }

    /// Carries out a change, but for its names. Returns the pages that are removed, as the first one and the end.
    pub fn apply(&mut self, c: &Change) -> (u64, u64) {
        let (old_pages, end) = (self.pages(), c.end.get().min(MAX_BYTES));
        if c.has(Change::MODE) {
            self.mode
                .set(self.mode.get() & !0o7777 | c.mode.get() & 0o7777);
        }
        if c.has(Change::UID) {
            self.uid = c.uid;
        }
        if c.has(Change::GID) {
            self.gid = c.gid;
        }
        if c.has(Change::ATIME) {
            self.atime_ns = c.atime_ns;
        }
        if c.has(Change::MTIME) {
            self.mtime_ns = c.mtime_ns;
        }
        if c.has(Change::RESIZE) || c.has(Change::EXTEND) && end > self.size.get() {
            self.size.set(end);
        }
        self.ctime_ns = c.now_ns;
        self.serial.set(self.serial.get().saturating_add(1));
        match c.has(Change::PUNCH) {
            true => (c.start.get().div_ceil(PAGE64), end / PAGE64),
            false if self.pages() < old_pages => (self.pages(), u64::MAX),
            false => (0, 0),
        }
    }
}

impl Description {
    /// Like [`Attributes::apply`], which includes what was reserved and what is lost.
    pub fn apply(&mut self, c: &Change) -> (u64, u64) {
        if c.has(Change::RESIZE) {
            self.reserved_end.set(0);
        }
        if c.has(Change::UNRESERVE) && self.reserved_end == c.start {
            self.reserved_end = c.end;
        }
        if c.has(Change::COPIES) {
            self.has_two_copies.set((c.end.get() > 1).into());
        }
        let (first, end) = self.attributes.apply(c);
        // Pages that are removed contain zeros, and are not lost any more. That can be noted only for the last ones.
        if first < end && end >= self.lost_below.get() {
            self.lost_below.set(self.lost_below.get().min(first));
        }
        (first, end)
    }

    /// Reserves bytes behind all that was written or reserved. Returns their offset.
    pub fn reserve(&mut self, bytes: u64) -> u64 {
        let offset = self.reserved_end.get().max(self.attributes.size.get());
        self.reserved_end.set(offset.saturating_add(bytes));
        offset
    }

    /// Number of copies of each page.
    pub fn copies(&self) -> u16 {
        match self.has_two_copies.get() {
            0 => 1,
            _ => 2,
        }
    }

    /// The members.
    pub fn members(&self) -> Nodes {
        Nodes::from_bits(self.members.get())
    }

    /// The leader; none on a node that is no member yet.
    pub fn leader(&self) -> Option<NodeId> {
        NodeId::new(self.leader.get())
    }
}

/// The ballot with which `node` begins a round after `ballot`. No two nodes have the same, and the higher one wins.
pub fn next_ballot(ballot: u64, node: NodeId) -> u64 {
    (ballot | 31).saturating_add(1) | u64::from(node.get())
}

/// The node that has begun the round with this ballot.
pub fn coordinator(ballot: u64) -> Option<NodeId> {
    NodeId::new((ballot & 31) as u16)
}

impl Reported {
    /// The report about a page.
    pub fn new(page: u64, holding: Holding) -> Self {
        let content = match holding.content {
            Content::None => 0,
            Content::GivenTo(node) => node.get(),
            Content::Valid => u16::MAX,
        };
        Self {
            page: page.into(),
            version: holding.version.into(),
            content: content.into(),
            stamp: holding.stamp.into(),
            is_behind: holding.is_behind.into(),
        }
    }

    /// What it says.
    pub fn holding(&self) -> Holding {
        let content = match self.content.get() {
            0 => Content::None,
            node => NodeId::new(node).map_or(Content::Valid, Content::GivenTo),
        };
        Holding {
            version: self.version.get(),
            content,
            stamp: self.stamp.get(),
            is_behind: self.is_behind != 0,
        }
    }
}

impl Assigned {
    /// The result for a page.
    pub fn new(page: u64, placement: Placement) -> Self {
        Self {
            page: page.into(),
            version: placement.version.into(),
            sharers: placement.sharers.bits().into(),
            owner: placement.owner.map_or(0, NodeId::get).into(),
            stamp: placement.stamp.into(),
            keepers: placement.keepers.bits().into(),
        }
    }

    /// What it says.
    pub fn placement(&self) -> Placement {
        Placement {
            version: self.version.get(),
            owner: NodeId::new(self.owner.get()),
            sharers: Nodes::from_bits(self.sharers.get()),
            stamp: self.stamp.get(),
            keepers: Nodes::from_bits(self.keepers.get()),
        }
    }
}
