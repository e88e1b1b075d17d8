// SPDX-License-Identifier: MIT OR Apache-2.0

//! Turns the arguments and results of a worker's calls into bytes and descriptors. Both ends run the same executable, so this
//! format has no versions. Unlike serde, it carries descriptors, errors, and paths that are not UTF-8.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ffi::OsString;
use std::fs::File;
use std::hash::Hash;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use crate::sys::Function;
use crate::transport::messages::Failed;

/// A message that is being written.
#[derive(Debug, Default)]
pub struct Writer<'a> {
    pub(super) bytes: Vec<u8>,
    pub(super) files: Vec<BorrowedFd<'a>>,
}

/// A message that is being read.
#[derive(Debug, Default)]
pub struct Reader {
    pub(super) bytes: Vec<u8>,
    pub(super) at: usize,
    pub(super) files: VecDeque<OwnedFd>,
}

impl Writer<'_> {
    /// Adds bytes with their length.
    pub fn slice(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    pub(super) fn count(&mut self, count: usize) {
        self.bytes.extend(count.to_ne_bytes());
    }
}

impl Reader {
    fn next(&mut self, length: usize) -> Option<&[u8]> {
        let bytes = self.bytes.get(self.at..)?.get(..length)?;
        self.at += length;
        Some(bytes)
    }

    /// Takes what [`Writer::slice`] has added.
    pub fn slice(&mut self) -> Option<&[u8]> {
        let length = usize::get(self)?;
        self.next(length)
    }

    fn items<T: Marshal, C: FromIterator<T>>(&mut self) -> Option<C> {
        let count = usize::get(self).filter(|count| *count <= self.bytes.len())?;
        (0..count).map(|_| T::get(self)).collect()
    }
}

/// A value that can go to a worker, or come from one.
pub trait Marshal: Sized + 'static {
    /// Adds the value to a message.
    fn put<'a>(&'a self, to: &mut Writer<'a>);

    /// Takes the next value from a message. `None` if that is damaged.
    fn get(from: &mut Reader) -> Option<Self>;

    /// Adds a list. Bytes have a faster way.
    fn put_all<'a>(all: &'a [Self], to: &mut Writer<'a>) {
        to.count(all.len());
        all.iter().for_each(|one| one.put(to));
    }

    /// Takes a list.
    fn get_all(from: &mut Reader) -> Option<Vec<Self>> {
        from.items::<Self, _>()
    }
}

/// Implements [`Marshal`] for a struct with these fields, for prost messages, or for types of zerocopy.
macro_rules! marshal {
    (messages: $($type:ty),*) => {$(
        $crate::worker::marshal!($type, |this, to| to.slice(&prost::Message::encode_to_vec(this)),
            |from| prost::Message::decode(from.slice()?).ok());
    )*};
    (bytes: $($type:ty),*) => {$(
        $crate::worker::marshal!($type, |this, to| to.slice(zerocopy::IntoBytes::as_bytes(this)),
            |from| zerocopy::FromBytes::read_from_bytes(from.slice()?).ok());
    )*};
    ($type:ident { $($field:tt),* }) => {
        $crate::worker::marshal!($type, |this, to| { $($crate::worker::Marshal::put(&this.$field, to);)* },
            |from| Some(Self { $($field: $crate::worker::Marshal::get(from)?),* }));
    };
    ($type:ty, |$this:ident, $to:ident| $put:expr, |$from:ident| $get:expr) => {
        impl $crate::worker::Marshal for $type {
            fn put<'a>(&'a self, $to: &mut $crate::worker::Writer<'a>) {
                let $this = self;
                $put
            }

            fn get($from: &mut $crate::worker::Reader) -> Option<Self> {
                $get
            }
        }
    };
}
pub(crate) use marshal;

impl Marshal for u8 {
    fn put<'a>(&'a self, to: &mut Writer<'a>) {
        to.bytes.push(*self);
    }

    fn get(from: &mut Reader) -> Option<Self> {
        from.next(1)?.first().copied()
    }

    fn put_all<'a>(all: &'a [Self], to: &mut Writer<'a>) {
        to.slice(all);
    }

    fn get_all(from: &mut Reader) -> Option<Vec<Self>> {
        from.slice().map(<[u8]>::to_vec)
    }
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        marshal!($type, |this, to| to.bytes.extend(this.to_ne_bytes()),
            |from| from.next(size_of::<Self>())?.try_into().ok().map(Self::from_ne_bytes));
    )*};
}
numbers!(u16, i32, u32, i64, u64, usize, u128);

macro_rules! tuples {
    ($(($($index:tt $type:ident),*))*) => {$(
        impl<$($type: Marshal),*> Marshal for ($($type,)*) {
            fn put<'a>(&'a self, _to: &mut Writer<'a>) {
                $(self.$index.put(_to);)*
            }

            fn get(_from: &mut Reader) -> Option<Self> {
                Some(($($type::get(_from)?,)*))
            }
        }
    )*};
}
tuples!(() (0 A, 1 B) (0 A, 1 B, 2 C) (0 A, 1 B, 2 C, 3 D) (0 A, 1 B, 2 C, 3 D, 4 E));

macro_rules! collections {
    ($($set:ident, $map:ident: [$($bound:tt)*];)*) => {$(
        impl<T: Marshal + $($bound)*> Marshal for $set<T> {
            fn put<'a>(&'a self, to: &mut Writer<'a>) {
                to.count(self.len());
                self.iter().for_each(|one| one.put(to));
            }

            fn get(from: &mut Reader) -> Option<Self> {
                from.items::<T, _>()
            }
        }

        impl<K: Marshal + $($bound)*, V: Marshal> Marshal for $map<K, V> {
            fn put<'a>(&'a self, to: &mut Writer<'a>) {
                to.count(self.len());
                for (key, value) in self {
                    key.put(to);
                    value.put(to);
                }
            }

            fn get(from: &mut Reader) -> Option<Self> {
                from.items::<(K, V), _>()
            }
        }
    )*};
}
collections! {
    BTreeSet, BTreeMap: [Ord];
    HashSet, HashMap: [Eq + Hash];
}

impl<T: Marshal> Marshal for Vec<T> {
    fn put<'a>(&'a self, to: &mut Writer<'a>) {
        T::put_all(self, to);
    }

    fn get(from: &mut Reader) -> Option<Self> {
        T::get_all(from)
    }
}

impl<T: Marshal> Marshal for Option<T> {
    fn put<'a>(&'a self, to: &mut Writer<'a>) {
        T::put_all(self.as_slice(), to);
    }

    fn get(from: &mut Reader) -> Option<Self> {
        T::get_all(from).map(|mut all| all.pop())
    }
}

impl<T: Marshal, E: Marshal> Marshal for Result<T, E> {
    fn put<'a>(&'a self, to: &mut Writer<'a>) {
        to.bytes.push(self.is_ok().into());
        match self {
            Ok(value) => value.put(to),
            Err(e) => e.put(to),
        }
    }

    fn get(from: &mut Reader) -> Option<Self> {
        match bool::get(from)? {
            true => T::get(from).map(Ok),
            false => E::get(from).map(Err),
        }
    }
}

impl<A: 'static, R: 'static> Marshal for fn(A) -> R {
    fn put<'a>(&'a self, to: &mut Writer<'a>) {
        to.count(self.offset());
    }

    fn get(from: &mut Reader) -> Option<Self> {
        Self::at(usize::get(from)?)
    }
}

impl<T: 'static, A: 'static, R: 'static> Marshal for fn(&mut T, A) -> R {
    fn put<'a>(&'a self, to: &mut Writer<'a>) {
        to.count(self.offset());
    }

    fn get(from: &mut Reader) -> Option<Self> {
        Self::at(usize::get(from)?)
    }
}

marshal!(bool, |this, to| to.bytes.push((*this).into()), |from| {
    u8::get(from).map(|byte| byte != 0)
});
marshal!(String, |this, to| to.slice(this.as_bytes()), |from| {
    Self::from_utf8(Vec::get(from)?).ok()
});
marshal!(OsString, |this, to| to.slice(this.as_bytes()), |from| {
    Vec::get(from).map(Self::from_vec)
});
marshal!(
    PathBuf,
    |this, to| to.slice(this.as_os_str().as_bytes()),
    |from| OsString::get(from).map(Self::from)
);
marshal!(
    Duration,
    |this, to| to.bytes.extend(this.as_nanos().to_ne_bytes()),
    |from| u128::get(from)?.try_into().ok().map(Self::from_nanos)
);
marshal!(NodeId, |this, to| to.count(this.get().into()), |from| {
    Self::new(usize::get(from)?.try_into().ok()?)
});
marshal!(OwnedFd, |this, to| to.files.push(this.as_fd()), |from| from
    .files
    .pop_front());
marshal!(Arc<File>, |this, to| to.files.push(this.as_fd()), |from| {
    OwnedFd::get(from).map(|fd| Self::new(fd.into()))
});
marshal!(Arc<[u64]>, |this, to| u64::put_all(this, to), |from| from
    .items::<u64, _>(
));
marshal!(bytes: [u8; 32]);
marshal!(
    Failure,
    |this, to| to.slice(&prost::Message::encode_to_vec(&Failed::from(this))),
    |from| {
        <Failed as prost::Message>::decode(from.slice()?)
            .ok()
            .map(Self::from)
    }
);

/// The kinds of errors without a number that keep their kind. The others arrive as [`ErrorKind::Other`], with their text.
const KINDS: [ErrorKind; 10] = [
    ErrorKind::Other,
    ErrorKind::NotFound,
    ErrorKind::PermissionDenied,
    ErrorKind::AlreadyExists,
    ErrorKind::InvalidInput,
    ErrorKind::UnexpectedEof,
    ErrorKind::StorageFull,
    ErrorKind::QuotaExceeded,
    ErrorKind::FileTooLarge,
    ErrorKind::CrossesDevices,
];

impl Marshal for io::Error {
    fn put<'a>(&'a self, to: &mut Writer<'a>) {
        let number = self.raw_os_error().unwrap_or(0);
        to.bytes.extend(number.to_ne_bytes());
        if number == 0 {
            to.count(
                KINDS
                    .iter()
                    .position(|kind| *kind == self.kind())
                    .unwrap_or(0),
            );
            to.slice(self.to_string().as_bytes());
        }
    }

    fn get(from: &mut Reader) -> Option<Self> {
        Some(match i32::get(from)? {
            0 => Self::new(*KINDS.get(usize::get(from)?)?, String::get(from)?),
            number => Self::from_raw_os_error(number),
        })
    }
}
