// SPDX-License-Identifier: MIT OR Apache-2.0

//! The messages of 9P2000.L that a tree without links, owners and attributes needs.

use rustix::io::Errno;

/// Longest message. A whole value fits into it.
pub const MAX_BYTES: usize = 128 << 10;
/// The shortest limit that a client may ask for. Each answer of a fixed size and each entry of a directory fit.
pub const MIN_BYTES: usize = 512;
/// Size, type and tag.
pub const HEAD_BYTES: usize = 7;
pub const VERSION: &str = "9P2000.L";
/// In place of a FID or UID.
pub const NONE: u32 = u32::MAX;
const MAX_WALK: u16 = 16;
const RLERROR: u8 = 7;

/// The flags of `Tlopen`.
#[derive(Clone, Copy, Debug)]
pub struct Flags(u32);

impl Flags {
    pub const EXCLUSIVE: u32 = 0o200;
    pub const TRUNCATE: u32 = 0o1000;
    pub const APPEND: u32 = 0o2000;
    pub const NONBLOCK: u32 = 0o4000;

    pub fn has(self, flag: u32) -> bool {
        self.0 & flag != 0
    }

    pub fn reads(self) -> bool {
        self.0 & 3 != 1
    }

    pub fn writes(self) -> bool {
        self.has(3)
    }
}

pub enum Request<'a> {
    Version(usize, &'a str),
    Flush(u16),
    Attach {
        fid: u32,
        name: &'a str,
        tree: &'a str,
        uid: u32,
    },
    On(u32, Act<'a>),
}

/// What is done with a FID.
pub enum Act<'a> {
    Walk(u32, Vec<&'a str>),
    Open(Flags),
    Create(&'a str, Flags),
    Read(u64, usize),
    List(u64, usize),
    Write(u64, &'a [u8]),
    Stat,
    /// Sets the length, or only times.
    Resize(Option<u64>),
    MakeDirectory(&'a str),
    Unlink(&'a str),
    Remove,
    Clunk,
    Sync,
    Lock,
    StatFs,
}

struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes(&mut self, count: usize) -> Result<&'a [u8], Errno> {
        self.0.split_off(..count).ok_or(Errno::PROTO)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Errno> {
        self.bytes(N)?.try_into().map_err(|_| Errno::PROTO)
    }

    fn u16(&mut self) -> Result<u16, Errno> {
        self.array().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, Errno> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, Errno> {
        self.array().map(u64::from_le_bytes)
    }

    fn text(&mut self) -> Result<&'a str, Errno> {
        let length = self.u16()?;
        str::from_utf8(self.bytes(length.into())?).map_err(|_| Errno::ILSEQ)
    }
}

/// Parses what follows the tag.
pub fn parse(kind: u8, body: &[u8]) -> Result<Request<'_>, Errno> {
    let mut f = Fields(body);
    match kind {
        100 => return Ok(Request::Version(f.u32()? as usize, f.text()?)),
        // Tauth. With this error, clients go on without it.
        102 => return Err(Errno::NOENT),
        108 => return Ok(Request::Flush(f.u16()?)),
        _ => {}
    }
    let fid = f.u32()?;
    let act = match kind {
        8 => Act::StatFs,
        12 => Act::Open(Flags(f.u32()?)),
        14 => Act::Create(f.text()?, Flags(f.u32()?)),
        24 => Act::Stat,
        26 => {
            const MODE_AND_OWNER: u32 = 7;
            const SIZE: u32 = 8;
            let (valid, _, size) = (f.u32()?, f.bytes(12)?, f.u64()?);
            if valid & MODE_AND_OWNER != 0 {
                return Err(Errno::PERM);
            }
            Act::Resize((valid & SIZE != 0).then_some(size))
        }
        40 => Act::List(f.u64()?, f.u32()? as usize),
        50 => Act::Sync,
        52 => Act::Lock,
        72 => Act::MakeDirectory(f.text()?),
        76 => Act::Unlink(f.text()?),
        104 => {
            let _auth = f.u32()?;
            return Ok(Request::Attach {
                fid,
                name: f.text()?,
                tree: f.text()?,
                uid: f.u32()?,
            });
        }
        110 => match (f.u32()?, f.u16()?) {
            (new, count @ ..=MAX_WALK) => {
                Act::Walk(new, (0..count).map(|_| f.text()).collect::<Result<_, _>>()?)
            }
            _ => return Err(Errno::TOOBIG),
        },
        116 => Act::Read(f.u64()?, f.u32()? as usize),
        118 => {
            let (offset, count) = (f.u64()?, f.u32()?);
            Act::Write(offset, f.bytes(count as usize)?)
        }
        120 => Act::Clunk,
        122 => Act::Remove,
        _ => return Err(Errno::OPNOTSUPP),
    };
    Ok(Request::On(fid, act))
}

/// The fields of a message that is being written.
#[derive(Default)]
pub struct Body(pub Vec<u8>);

impl Body {
    pub fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend(bytes);
        self
    }

    /// A number in so many bytes.
    pub fn number(self, bytes: usize, value: u64) -> Self {
        self.bytes(&value.to_le_bytes()[..bytes])
    }

    pub fn text(self, text: &str) -> Self {
        self.number(2, text.len() as u64).bytes(text.as_bytes())
    }

    pub fn data(self, data: &[u8]) -> Self {
        self.number(4, data.len() as u64).bytes(data)
    }

    pub fn message(self, kind: u8, tag: u16) -> Vec<u8> {
        Self::default()
            .number(4, (HEAD_BYTES + self.0.len()) as u64)
            .bytes(&[kind])
            .number(2, tag.into())
            .bytes(&self.0)
            .0
    }
}

/// The answer to a request of this type.
pub fn reply(kind: u8, tag: u16, result: Result<Body, Errno>) -> Vec<u8> {
    match result {
        Ok(body) => body.message(kind + 1, tag),
        Err(errno) => Body::default()
            .bytes(&errno.raw_os_error().to_le_bytes())
            .message(RLERROR, tag),
    }
}
