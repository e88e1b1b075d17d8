// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The frames on a link, which connects the modules of two nodes.
//!
//! A link has a session for each [`Class`] in use. Each session uses one stream socket at a time. A frame is a
//! [`Header`] and `len` bytes of payload. Numbered frames carry `seq`, which counts from 1 in each session. Every frame
//! carries `ack`, the last number that its sender has received. A sender keeps a numbered frame until it is
//! acknowledged.
//!
//! When a socket breaks and another one replaces it, both sides first send [`Kind::Hello`] with the last number that
//! they have received. Then they send the missing frames again. So no frame is lost, duplicated or reordered while both
//! nodes live. A session ends when either node declares the other dead or restarts; the next Hello says so.
//!
//! All integers are little endian. Lengths are checked against the `MAX_` limits before memory is allocated.
//!
//! # Versions
//!
//! One version number stands for everything that two modules send each other: frames, images and the records in them.
//! Each module speaks a range of versions ([`SPOKEN`]). For each pair of nodes, ssid chooses the highest version that
//! both speak, and gives it to the module with each link. What goes to a node is written for the version of its link.
//!
//! A later version may add
//! - fields at the end of a frame that has a fixed length: older modules ignore them, and newer ones must do without,
//! - kinds of frames, which are sent only where the version of the link has them,
//! - records of an image, which are written only for versions that have them.

use crate::formats::{numbered, unaligned};
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, IntoBytes};

/// A range of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The oldest version.
    pub oldest: u16,
    /// The newest version.
    pub newest: u16,
}

/// The versions that this module speaks.
pub const SPOKEN: Versions = Versions {
    oldest: 8,
    newest: 9,
};

/// The first version that has each feature. Without it, a module does not know the frames or records of that feature, so it
/// gets none. A process that needs the feature does not move there.
pub mod since {
    /// The target opens its own files of cgroups.
    pub const CGROUP_FILES: u16 = 8;
    /// Images name the credentials with which files were opened, and set-ID programs lend theirs to no file.
    pub const OPENERS: u16 = 8;
    /// The target creates deleted files in their directories.
    pub const NAMELESS: u16 = 8;
    /// A call with the relative path of a unix socket has the working directory of its caller.
    pub const SOCKET_DIRECTORIES: u16 = 8;
    /// Images have the contexts of io_setup(2).
    pub const AIO: u16 = 8;
    /// The target creates unix sockets that have names but no connection, and connects again to its system log.
    pub const DATAGRAMS: u16 = 8;
    /// The reader of a named pipe goes on waiting for its first writer.
    pub const FIRST_WRITERS: u16 = 8;
    /// The target opens files of `/proc` about any thread or process.
    pub const TASK_FILES: u16 = 8;
    /// The home of a process makes its appends on NFS.
    pub const APPENDS: u16 = 8;
    /// A home tells the nodes with pidfds of a process that this is detached.
    pub const DETACHED_PIDFDS: u16 = 8;
    /// A call on a socket names its caller if that uses the deputy of an ancestor.
    pub const SOCKET_CALLERS: u16 = 8;
    /// Stored images have copies of the System V objects that processes may have asked for before the module was loaded.
    pub const IPC_COPIES: u16 = 9;
}

impl Versions {
    /// The version with this number, if it is in the range.
    pub fn find(self, version: u32) -> Option<u16> {
        let version = u16::try_from(version).ok()?;
        (self.oldest..=self.newest)
            .contains(&version)
            .then_some(version)
    }

    /// The highest version that is in both ranges.
    pub fn common(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

/// Maximum size of the payload of one frame.
pub const MAX_PAYLOAD_BYTES: usize = 256 * 1024;

numbered! {
    /// What a session carries. Each class of each peer has a socket of its own.
    pub enum Class: u32 {
        /// Commands, images, signals, forwarded files.
        Control = 0,
        /// Requests for pages and pages that answer them.
        Memory = 1,
        /// Pages sent without a request. In a class of their own, they delay no frame for which somebody waits.
        Bulk = 2,
        /// The second lane for such pages. ssid connects as many as both modules ask for.
        Bulk2 = 3,
        /// The third lane.
        Bulk3 = 4,
        /// The fourth lane.
        Bulk4 = 5,
    }
}

impl Class {
    /// The classes that every link has.
    pub const BASIC: [Self; 3] = [Self::Control, Self::Memory, Self::Bulk];
    /// The classes for pushed pages.
    pub const LANES: [Self; 4] = [Self::Bulk, Self::Bulk2, Self::Bulk3, Self::Bulk4];

    /// Its place in [`Self::LANES`].
    pub fn lane(self) -> Option<usize> {
        (self as usize).checked_sub(Self::Bulk as usize)
    }
}

unaligned! {
    /// Start of every frame.
    pub struct Header {
        /// Bytes of payload after the header.
        pub len: U32,
        /// A [`Kind`].
        pub kind: U16,
        /// The version of the link.
        pub version: U16,
        /// Sequence number of this frame in its session, 0 for frames without one.
        pub seq: U64,
        /// The last sequence number that the sender of this frame has received.
        pub ack: U64,
    }
}

/// Size of a [`Header`].
pub const HEADER_BYTES: usize = 24;
const _: () = assert!(size_of::<Header>() == HEADER_BYTES);

unaligned! {
    /// The first frame in each direction on a new socket. It has no sequence number.
    pub struct Hello {
        /// Node ID of the sender.
        pub node: U16,
        /// ID of the node to which the sender believes it is connected.
        pub peer: U16,
        /// A [`Class`].
        pub class: U32,
        /// A random number, new each time the sender's module is loaded.
        pub incarnation: U64,
        /// How often the sender has declared the receiver dead since it loaded.
        pub deaths: U64,
        /// The receiver's incarnation as the sender knows it, 0 if it knows none.
        pub known_incarnation: U64,
        /// The receiver's `deaths` as the sender knows it. These last four numbers identify a session.
        pub known_deaths: U64,
    }
}
const _: () = assert!(size_of::<Hello>() == 40);

numbered! {
    /// Kinds of frames. A number is never used again for another kind. 0 is invalid, so that a zeroed header is
    /// invalid.
    pub enum Kind: u16 {
        /// [`Hello`], then the [`crate::image::Machine`] of the sender.
        Hello = 1,
        /// Only the header with its `ack`; without a sequence number.
        Ack = 2,
        /// [`super::compression::Compressed`]: another frame, in a lane.
        Compressed = 58,
        /// Only on a [tape](super::tape): frames of pages whose data is in a buffer of ssid.
        Batch = 59,
        /// Only on a tape: the [`super::uapi::ConnectionEnds`] of an image's connections to other machines.
        Connections = 60,
        /// [`super::migration::Begin`] and image records: a process arrives.
        Image = 16,
        /// More image records of the same process.
        ImageMore = 17,
        /// [`super::process::Notice`]: the image is complete, and the target waits for the commit.
        Ready = 18,
        /// [`super::process::Notice`], then [`super::process::Signal`]s that arrived late: from now on the guest is the
        /// process.
        Commit = 19,
        /// [`super::process::Notice`]: the commit was accepted and the guest runs; with an error, the target does not
        /// have it.
        Committed = 20,
        /// [`super::process::Notice`]: after that, the old threads have closed their files.
        FilesClosed = 44,
        /// [`super::process::Notice`]: the sender has made progress with this migration, so it is worth waiting.
        Working = 45,
        /// [`super::process::Notice`]: cancel this migration. A target that could not open a file adds the path.
        Abort = 21,
        /// [`super::migration::Contents`]: the target asks for the next data of a large file in memory.
        ContentsAsk = 40,
        /// [`super::migration::Contents`], then that data; none at the end of the file.
        Contents = 41,
        /// [`super::process::Ended`], then [`crate::image::history::Counts`]: a guest has ended.
        Ended = 22,
        /// [`super::process::Signal`]: a signal for a guest.
        Signal = 23,
        /// [`super::process::Stopped`]: a guest stopped or goes on.
        Stopped = 24,
        /// [`super::process::Notice`]: the guest has moved to the sender, which tells its home.
        Moved = 25,
        /// [`super::process::Notice`]: end this guest, because its deputy is gone.
        Kill = 26,
        /// [`super::process::Notice`]: this guest of the receiver shall do without its home, which is the sender.
        Detach = 37,
        /// [`super::process::Notice`]: it does; with an error, it cannot yet.
        Detached = 38,
        /// [`super::process::Untied`], then PIDs: this family shall do without its home, which is the sender, unless it needs it.
        DetachUntied = 42,
        /// The same: it does; with an error, nothing has changed.
        DetachedUntied = 43,
        /// [`super::view::Ask`]: a request for the receiver's processes.
        ViewAsk = 27,
        /// [`super::view::Part`]: the sender's processes.
        View = 28,
        /// [`super::view::Machine`]: the state of the sender's machine.
        Machine = 36,
        /// [`super::remote::Call`]: an operation on a process, for a caller on the sender's node.
        Call = 29,
        /// [`super::remote::Answer`]: the result of such an operation.
        Answer = 30,
        /// [`super::remote::Gone`]: a process that the receiver watches has ended.
        Gone = 31,
        /// [`super::file::Op`]: an operation on a file that is open on the receiver's node.
        FileOp = 32,
        /// [`super::file::Reply`]: the result of such an operation.
        FileReply = 33,
        /// [`super::file::Cancel`]: the caller has a pending signal: cancel the operation if it still waits.
        FileCancel = 34,
        /// [`super::pages::PageRequest`]: a request for pages.
        PageRequest = 48,
        /// [`super::pages::Pages`]: pages, with or without a request.
        Pages = 49,
        /// [`super::runs::Runs`]: the same with holes, huge pages and shared ones.
        PageRuns = 54,
        /// [`super::process::Notice`]: the process has all pages below the address in its round. The source may free them.
        PagesBelow = 55,
        /// [`super::process::Notice`]: like `PagesAll`, but the target is ready only when it has them. It has all its pagers.
        PagesFirst = 56,
        /// [`super::process::Notice`]: all pages were sent. This frame is sent in both classes that carry pages, after
        /// the pages of that class. Its round is the same in both, and is a new number each time all pages were sent.
        PagesEnd = 50,
        /// [`super::process::Notice`]: all pages have arrived, or none is needed any more. The source may free them.
        PagesTaken = 51,
        /// [`super::process::Notice`]: send all pages now, without a request for each. Its round is that of the last end markers.
        PagesAll = 52,
        /// [`super::process::Notice`]: push no pages, or go on. Its round is a change of the [`super::backlog::Backlog`].
        PagesPause = 53,
        /// [`crate::dsm::wire::Call`]: a question about names or segments, or a step of a round.
        SegmentCall = 64,
        /// [`crate::dsm::wire::Answer`]: the answer to such a call.
        SegmentAnswer = 65,
        /// [`crate::dsm::wire::Pages`]: messages of the coherence protocol, in the memory class.
        SegmentPages = 66,
        /// [`crate::dsm::wire::Wake`]: wake threads that wait for a futex, in the memory class.
        SegmentWake = 67,
    }
}

impl Kind {
    /// Whether frames of this kind are numbered and so survive a broken socket.
    pub fn numbered(self) -> bool {
        !matches!(self, Kind::Hello | Kind::Ack)
    }

    /// Whether a user can cause any number of such frames without waiting for the other node, for example with `kill` in
    /// a loop.
    pub fn is_unlimited(self) -> bool {
        matches!(self, Kind::Signal | Kind::Stopped | Kind::SegmentWake)
    }
}

/// Why a frame is invalid. The socket on which it came is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Error {
    /// The frame has another version than the link.
    Version,
    /// An unknown kind, or one that is not allowed here.
    Kind,
    /// Longer than allowed, or cut short.
    Length,
    /// An invalid value (a node, a class, a count).
    Value,
    /// A gap in the sequence numbers.
    Sequence,
}

impl Header {
    /// A header for a payload of `len` bytes, on a link of this version.
    pub fn new(version: u16, kind: Kind, len: u32, seq: u64, ack: u64) -> Self {
        Self {
            len: U32::new(len),
            kind: U16::new(kind as u16),
            version: U16::new(version),
            seq: U64::new(seq),
            ack: U64::new(ack),
        }
    }

    /// Checks a header that was received on a link of this version; returns its kind and the size of the payload.
    ///
    /// # Errors
    /// [`Error::Version`], [`Error::Kind`], [`Error::Length`], [`Error::Sequence`].
    pub fn check(&self, version: u16) -> Result<(Kind, usize), Error> {
        if self.version.get() != version {
            return Err(Error::Version);
        }
        let kind = Kind::from_u16(self.kind.get()).ok_or(Error::Kind)?;
        let len = self.len.get() as usize;
        if len > MAX_PAYLOAD_BYTES {
            return Err(Error::Length);
        }
        if kind.numbered() != (self.seq.get() != 0) {
            return Err(Error::Sequence);
        }
        Ok((kind, len))
    }
}

/// Splits `payload` into the fixed part `T` at its start and the bytes after it.
///
/// # Errors
/// [`Error::Length`] when `payload` is shorter than `T`.
pub fn split<T>(payload: &[u8]) -> Result<(&T, &[u8]), Error>
where
    T: FromBytes + zerocopy::KnownLayout + zerocopy::Immutable + zerocopy::Unaligned,
{
    T::ref_from_prefix(payload).map_err(|_| Error::Length)
}

/// The bytes of a fixed part.
pub fn bytes<T: IntoBytes + zerocopy::Immutable>(t: &T) -> &[u8] {
    t.as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_layout_does_not_change() {
        let h = Header::new(5, Kind::Signal, 0x0102, 3, 4);
        assert_eq!(
            bytes(&h),
            &[2, 1, 0, 0, 23, 0, 5, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0]
        );
        assert_eq!(h.check(5), Ok((Kind::Signal, 0x0102)));
        assert_eq!(h.check(6), Err(Error::Version));
    }

    #[test]
    fn zeroed_header_is_refused() {
        let (h, _) = split::<Header>(&[0; HEADER_BYTES]).unwrap();
        assert!(h.check(5).is_err());
    }

    #[test]
    fn kinds_match_their_numbers() {
        for n in 0..=u16::MAX {
            if let Some(k) = Kind::from_u16(n) {
                assert_eq!(k as u16, n);
            }
        }
    }

    #[test]
    fn overlong_payload_is_refused() {
        let h = Header::new(5, Kind::Pages, MAX_PAYLOAD_BYTES as u32 + 1, 1, 0);
        assert_eq!(h.check(5), Err(Error::Length));
    }

    #[test]
    fn two_ranges_share_their_highest_common_version() {
        let range = |oldest, newest| Versions { oldest, newest };
        for (a, b, both) in [
            (range(5, 5), range(5, 5), Some(5)),
            (range(5, 5), range(5, 6), Some(5)),
            (range(5, 8), range(6, 7), Some(7)),
            (range(4, 4), range(5, 6), None),
            (range(7, 9), range(5, 6), None),
        ] {
            assert_eq!((a.common(b), b.common(a)), (both, both), "{a:?} {b:?}");
        }
        assert_eq!(
            [6, 4, 65_541].map(|v| range(5, 6).find(v)),
            [Some(6), None, None]
        );
    }
}
