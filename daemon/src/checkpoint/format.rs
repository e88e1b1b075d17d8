// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the files of an image contain. Every later release must read them, so fields are only ever added.

use prost::Message;
use twox_hash::XxHash3_128;
use zerocopy::little_endian::{U32, U128};
use zerocopy_derive::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::{Result, damaged, declined};
use crate::transport::messages::Prepare;
use crate::transport::messages::carry::ExtendedAttribute;
use crate::transport::messages::checkpoint::Head;

/// The first line of a head, and of an exported image, is this and one of [`NUMBERS`].
const MAGIC: &[u8] = b"Unum image ";
const NUMBERS: [&[u8]; 3] = [b"0001\n", b"0002\n", b"0003\n"];
/// The format of new images. It only adds fields to the earlier formats.
pub(super) const FORMAT: u32 = 3;
/// Nodes with an older version of the daemons' protocol read only the formats 1 and 2.
pub(super) const FORMAT_SINCE: u32 = 16;
pub(super) const FIRST_LINE_BYTES: usize = MAGIC.len() + NUMBERS[0].len();

pub(super) fn first_line(head: &Head) -> Vec<u8> {
    [MAGIC, NUMBERS[head.format.clamp(1, FORMAT) as usize - 1]].concat()
}

/// Gives the beginning of an encoded head the number of format 2. No checksum covers the first line.
pub(super) fn label_as_format_2(bytes: &mut [u8]) {
    if after_first_line(bytes).is_ok() {
        bytes[MAGIC.len()..FIRST_LINE_BYTES].copy_from_slice(NUMBERS[1]);
    }
}

/// What follows the first line.
pub(super) fn after_first_line(bytes: &[u8]) -> Result<&[u8]> {
    let rest = bytes
        .strip_prefix(MAGIC)
        .ok_or_else(|| damaged("it does not begin like an image"))?;
    NUMBERS
        .iter()
        .find_map(|number| rest.strip_prefix(*number))
        .ok_or_else(|| {
            declined(
                "image-damaged",
                "the image is damaged, or a later release has written it",
            )
        })
}

pub(super) fn encode_head(head: &Head) -> Vec<u8> {
    let body = head.encode_to_vec();
    [
        &first_line(head)[..],
        &XxHash3_128::oneshot(&body).to_le_bytes(),
        &body,
    ]
    .concat()
}

pub(super) fn decode_head(bytes: &[u8]) -> Result<Head> {
    let parts = after_first_line(bytes)?.split_first_chunk();
    let whole = parts.filter(|(sum, body)| XxHash3_128::oneshot(body).to_le_bytes() == **sum);
    whole
        .and_then(|(_, body)| Head::decode(body).ok())
        .ok_or_else(|| damaged("its head has a wrong checksum"))
}

/// An entry of an index, which follows its length (`u32`).
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(enumeration = "Part", tag = "1")]
    pub part: i32,
    /// Which file the data belongs to, and where.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// The length of the data, whose last page is padded with zeros.
    #[prost(uint32, tag = "4")]
    pub bytes: u32,
    /// A [`Slot`] for each of its pages.
    #[prost(bytes = "vec", tag = "5")]
    pub slots: Vec<u8>,
    /// What follows the data, and is in the index itself.
    #[prost(bytes = "vec", tag = "6")]
    pub tail: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Part {
    /// The next bytes of the module's records. They are never data, because a user could make a page with the same hash.
    Records = 0,
    /// The next bytes of the [`Detail`].
    Detail = 1,
    /// A frame of [`ssi::proto::runs`].
    Pages = 2,
    /// Of a file for which the module asks.
    Contents = 3,
    /// Of a [`Saved`] file.
    Saved = 4,
}

/// A page in the file `pages`.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub(super) struct Slot {
    pub number: U32,
    /// XXH3.
    pub hash: U128,
}

/// What only a restart needs to know.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Detail {
    /// What the source of a move would ask of its target.
    #[prost(message, required, tag = "1")]
    pub request: Prepare,
    #[prost(message, repeated, tag = "2")]
    pub open: Vec<Open>,
    #[prost(message, repeated, tag = "3")]
    pub kept: Vec<Kept>,
    #[prost(message, repeated, tag = "4")]
    pub saved: Vec<Saved>,
    /// The real and the supplementary groups of its user's processes.
    #[prost(uint32, repeated, tag = "6")]
    pub real_gids: Vec<u32>,
    #[prost(uint32, repeated, tag = "7")]
    pub groups: Vec<u32>,
    /// In which ways the account was closed even then.
    #[prost(string, repeated, tag = "5")]
    pub closed: Vec<String>,
    /// Closed files like `x.tmp`, which the program may be about to rename. Each is [`Saved`].
    #[prost(message, repeated, tag = "30")]
    pub unfinished: Vec<Open>,
    #[prost(message, repeated, tag = "20")]
    pub pinned: Vec<Pinned>,
    /// Temporary files and directories that are made again with the rights of their owners.
    #[prost(message, repeated, tag = "21")]
    pub foreign: Vec<Saved>,
    #[prost(message, repeated, tag = "31")]
    pub mount_points: Vec<MountPoint>,
    /// The temporary directories of other users in which it works, or its user has files.
    #[prost(message, repeated, tag = "32")]
    pub common: Vec<Saved>,
    /// The first slot of the pages that had changed since they were written ahead; 0 if none were.
    #[prost(uint32, tag = "33")]
    pub first_recent: u32,
    /// The groups that the account had when the image was made. Format 2 lacks them.
    #[prost(uint32, repeated, tag = "34")]
    pub account_groups: Vec<u32>,
    /// For a protected program: the files below its directories that other programs had open for writing. Format 2 lacks them.
    #[prost(bytes = "vec", repeated, tag = "40")]
    pub of_others: Vec<Vec<u8>>,
    /// In an image of temporary files: how many bytes of them fitted below the memory limit of their user. 0 without a limit.
    #[prost(uint64, tag = "60")]
    pub room_bytes: u64,
}

impl Detail {
    /// The open files and the directories of the program.
    pub(super) fn paths_in_use(&self) -> Vec<&[u8]> {
        let open = self.open.iter().map(|file| &file.path);
        open.chain(&self.request.dirs).map(Vec::as_slice).collect()
    }
}

/// Where a file system was mounted on which the program had a file or directory.
#[derive(Clone, PartialEq, Message)]
pub(super) struct MountPoint {
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// Whether several machines can have it mounted.
    #[prost(bool, tag = "2")]
    pub is_shared: bool,
}

/// An open file that is opened again with other rights than those of its tree. It is not among [`Detail::open`].
#[derive(Clone, PartialEq, Message)]
pub(super) struct Pinned {
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub owner: u32,
    /// When it was created, or 0.
    #[prost(uint64, tag = "3")]
    pub born_ns: u64,
    /// Empty if its opener could not read it.
    #[prost(bytes = "vec", tag = "4")]
    pub hash: Vec<u8>,
    /// Whether its opener has given it to the user of the tree, as atd does. He opens it, with the groups of the opener.
    #[prost(bool, tag = "5")]
    pub is_given: bool,
}

/// A regular file that the processes had open.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Open {
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    #[prost(enumeration = "Use", tag = "2")]
    pub used: i32,
    #[prost(uint64, tag = "3")]
    pub ino: u64,
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    #[prost(int64, tag = "5")]
    pub modified_ns: i64,
    /// Empty if its user could not read it.
    #[prost(bytes = "vec", tag = "6")]
    pub hash: Vec<u8>,
    /// Whether other nodes have other files under its path.
    #[prost(bool, tag = "7")]
    pub is_local: bool,
    /// Whether its saved contents replace later ones.
    #[prost(bool, tag = "8")]
    pub goes_back: bool,
    /// When it was created, or 0.
    #[prost(uint64, tag = "9")]
    pub born_ns: u64,
    /// When its inode was last changed. Format 2 lacks this field and the following ones.
    #[prost(int64, tag = "10")]
    pub changed_ns: i64,
    /// The hash of all of a large file, if there was time for it.
    #[prost(bytes = "vec", tag = "11")]
    pub whole_hash: Vec<u8>,
    /// Whether it is [`Use::Extended`], and another program had it open for writing, too.
    #[prost(bool, tag = "12")]
    pub is_shared: bool,
}

impl Open {
    /// Whether it is written only at its end.
    pub(super) fn is_log(&self) -> bool {
        matches!(self.used(), Use::Appended | Use::Extended)
    }
}

/// The last of these counts for a file that is open in several ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Use {
    Read = 0,
    /// With `O_APPEND`.
    Appended = 1,
    /// Only for writing, with its position at the end.
    Extended = 2,
    Rewritten = 3,
}

/// A file that was mapped or only read, of which the store keeps one copy for all images.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Kept {
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// Its SHA-256 in hexadecimal.
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// A [`ssi::image::CopyState`].
    #[prost(bytes = "vec", tag = "4")]
    pub state: Vec<u8>,
}

/// A file of any type that is in the image. Its number is its place in the list.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Saved {
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub mode: u32,
    #[prost(uint32, tag = "3")]
    pub gid: u32,
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    #[prost(int64, tag = "5")]
    pub modified_ns: i64,
    /// The target of a symbolic link, or the first name of a file that has several.
    #[prost(bytes = "vec", tag = "6")]
    pub link: Vec<u8>,
    /// Its owner. Release 0.3.0 wrote neither this field nor the following ones.
    #[prost(uint32, optional, tag = "7")]
    pub uid: Option<u32>,
    /// Its ACLs and the attributes `user.*`.
    #[prost(message, repeated, tag = "8")]
    pub attributes: Vec<ExtendedAttribute>,
    /// Whether they could not be read. Then `mode` admits only the owner.
    #[prost(bool, tag = "9")]
    pub lacks_attributes: bool,
    /// When it was saved, since 1970. A file that was restored and not modified keeps the time of its first image.
    #[prost(uint64, tag = "10")]
    pub saved_ms: u64,
}

impl Saved {
    /// Its type, such as `S_IFDIR`.
    pub(super) fn kind(&self) -> u32 {
        self.mode & libc::S_IFMT
    }

    pub(super) fn has_contents(&self) -> bool {
        self.kind() == libc::S_IFREG && self.link.is_empty()
    }

    /// Orders the versions of a file in several images.
    pub(super) fn version_ms(&self) -> u64 {
        match self.saved_ms {
            0 => u64::try_from(self.modified_ns / 1_000_000).unwrap_or(0),
            saved_ms => saved_ms,
        }
    }
}
