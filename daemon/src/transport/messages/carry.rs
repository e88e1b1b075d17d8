// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages that copy the local files of a user to the target of a move. Since protocol 14.

use super::accounts::Owner;

/// One step of a pass over the files.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Carry {
    /// Token of the migration.
    #[prost(uint64, tag = "1")]
    pub token: u64,
    /// The home node of the program.
    #[prost(uint32, tag = "2")]
    pub home: u32,
    /// User ID for its file accesses.
    #[prost(uint32, tag = "3")]
    pub fsuid: u32,
    /// Group ID for its file accesses.
    #[prost(uint32, tag = "4")]
    pub fsgid: u32,
    /// Its supplementary groups.
    #[prost(uint32, repeated, tag = "5")]
    pub groups: Vec<u32>,
    /// The accounts that own it.
    #[prost(message, optional, boxed, tag = "6")]
    pub owner: Option<Box<Owner>>,
    /// Whether the target only answers, and changes nothing.
    #[prost(bool, tag = "7")]
    pub is_dry: bool,
    /// Files of the source. A directory comes before what it contains, unless both were deleted.
    #[prost(message, repeated, tag = "8")]
    pub offers: Vec<Offer>,
    /// Contents of the files that the target wants.
    #[prost(message, repeated, tag = "9")]
    pub chunks: Vec<Chunk>,
    /// Whether the pass ends with this step.
    #[prost(bool, tag = "10")]
    pub ends: bool,
    /// Whether the move has failed, so that the target removes what it has created.
    #[prost(bool, tag = "11")]
    pub undoes: bool,
    /// Whether the target only writes its copies to its disks.
    #[prost(bool, tag = "12")]
    pub syncs: bool,
}

/// A file, directory, symbolic link or FIFO.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Offer {
    /// Absolute path.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// Type and permissions; 0 if it was deleted.
    #[prost(uint32, tag = "2")]
    pub mode: u32,
    /// Its group.
    #[prost(uint32, tag = "3")]
    pub gid: u32,
    /// Length of a regular file.
    #[prost(uint64, tag = "4")]
    pub size: u64,
    /// When it was modified, in nanoseconds since 1970.
    #[prost(int64, tag = "5")]
    pub modified_ns: i64,
    /// Hash of its contents.
    #[prost(fixed64, tag = "6")]
    pub contents: u64,
    /// Its extended attributes and ACLs, sorted by name.
    #[prost(message, repeated, tag = "7")]
    pub attributes: Vec<ExtendedAttribute>,
    /// Hash of all that, except the path.
    #[prost(fixed64, tag = "8")]
    pub version: u64,
    /// The versions from which it has developed.
    #[prost(fixed64, repeated, tag = "9")]
    pub past: Vec<u64>,
    /// The text of a symbolic link. For a regular file: another of its names, which was copied before.
    #[prost(bytes = "vec", tag = "10")]
    pub link: Vec<u8>,
    /// Whether the program has it open, mapped or watched, or works in it.
    #[prost(bool, tag = "11")]
    pub is_used: bool,
    /// The space that its copy needs. If that is at least its length, the target allocates all of it.
    #[prost(uint64, tag = "12")]
    pub space: u64,
}

/// An extended attribute of a file.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ExtendedAttribute {
    /// Its name.
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    /// Its value.
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// A part of a regular file.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Chunk {
    /// Absolute path.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// Where the data belongs.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// The data.
    #[prost(bytes = "vec", tag = "3")]
    pub data: Vec<u8>,
    /// Whether the file has the offered contents now.
    #[prost(bool, tag = "4")]
    pub completes: bool,
    /// A bit for each 4 KiB of the data that are a hole. Release 0.3.0 writes their zeros.
    #[prost(uint64, tag = "5")]
    pub holes: u64,
}

/// The answer to [`Carry`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Carried {
    /// Whether nothing was done, because another pass over the files of this user is under way.
    #[prost(bool, tag = "1")]
    pub is_busy: bool,
    /// One for each offer, and then one for each chunk.
    #[prost(message, repeated, tag = "2")]
    pub receipts: Vec<Receipt>,
}

/// What the target has under a name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Receipt {
    /// How that compares with the offer.
    #[prost(enumeration = "Holding", tag = "1")]
    pub holding: i32,
    /// Its inode number, if it is the same.
    #[prost(uint64, tag = "2")]
    pub ino: u64,
    /// If it wants the file: the hashes of the chunks that it has.
    #[prost(fixed64, repeated, tag = "3")]
    pub sums: Vec<u64>,
}

/// How a file of the target compares with an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Holding {
    /// The user has another file there, which stays as it is.
    Other = 0,
    /// It is the same.
    Same = 1,
    /// The target waits for the contents.
    Wanted = 2,
    /// It came with an earlier program, and was changed or deleted since.
    Newer = 3,
    /// The user cannot create such a file there.
    Impossible = 4,
}
