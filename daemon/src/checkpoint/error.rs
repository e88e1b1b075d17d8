// SPDX-License-Identifier: MIT OR Apache-2.0

//! Failures, with what their user can do.

use std::io;

use unum_api::failure::Failure;

use crate::worker::Lost;

/// A [`Failure`] to which errors of the store convert.
#[derive(Debug)]
pub(super) struct Error(pub Failure);

/// Why the directory for images is not the store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Missing(pub String);

pub(super) type Result<T> = std::result::Result<T, Error>;

pub(super) fn declined(code: &str, text: impl Into<String>) -> Error {
    Error(Failure::declined(code, text))
}

pub(super) fn unavailable(text: impl Into<String>) -> Error {
    Error(Failure::Unavailable(text.into()))
}

pub(super) fn damaged(how: &str) -> Error {
    declined(
        "image-damaged",
        format!("the image is damaged: {how}; use another one, or a backup"),
    )
}

pub(super) fn no_image(name: &str) -> Error {
    declined(
        "no-image",
        format!(
            "you have no image {}: see `ssictl checkpoint ls`",
            name.escape_debug()
        ),
    )
}

pub(super) fn full(what: &str) -> Error {
    declined(
        "store-full",
        format!(
            "{what}: `ssictl checkpoint rm` of a checkpoint that you no longer need makes room"
        ),
    )
}

/// The same where the images may be those of parked programs, which have no other copy.
pub(super) fn full_of_others(what: &str) -> Error {
    declined(
        "store-full",
        format!("{what}: other files on that disk must make room"),
    )
}

/// A path for a message.
pub(super) fn shown(path: &[u8]) -> String {
    String::from_utf8_lossy(path).replace(char::is_control, "?")
}

/// A file of the user is in the way.
pub(super) fn about_file(path: &[u8], what: impl std::fmt::Display) -> Error {
    declined("file-unfit", format!("{}: {what}", shown(path)))
}

impl From<Failure> for Error {
    fn from(f: Failure) -> Self {
        Self(f)
    }
}

impl From<Lost> for Error {
    fn from(lost: Lost) -> Self {
        Self(lost.into())
    }
}

impl From<Error> for Failure {
    fn from(e: Error) -> Self {
        e.0
    }
}

impl From<io::Error> for Error {
    fn from(e: io::Error) -> Self {
        match e.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                full_of_others("the disk for images is full")
            }
            _ if e.get_ref().is_some_and(|inner| inner.is::<Missing>()) => {
                declined("store-missing", e.to_string())
            }
            io::ErrorKind::UnexpectedEof => damaged("it is truncated"),
            _ => unavailable(format!("cannot read or write the image: {e}")),
        }
    }
}

impl From<ssi::image::Error> for Error {
    fn from(_: ssi::image::Error) -> Self {
        damaged("its records are invalid")
    }
}

impl From<ssi::proto::wire::Error> for Error {
    fn from(_: ssi::proto::wire::Error) -> Self {
        damaged("a frame is invalid")
    }
}
