// SPDX-License-Identifier: GPL-2.0-only

//! Runs the parsers of an adoption over an image, and creates nothing.

use super::parse::{bad, Parsed};
use crate::image::ipc::{room_for, IpcKind, IpcObject};
use crate::image::{family, fixed, FileLock, Kind, Records};
use crate::sys::prelude::*;

/// Checks the image of a process or of a family.
///
/// # Errors
/// `EBADMSG` when an adoption would reject one of its values; `ENOMEM`.
#[inline(never)]
pub fn check_image(image: &[u8]) -> Result {
    let (living, mut images) = match family::members(image).map_err(bad)? {
        Some((members, images)) => (members.iter().filter(|m| m.is_alive()).count(), images),
        None => (1, image),
    };
    for _ in 0..living {
        let (first, rest) = family::first(images).map_err(bad)?;
        Parsed::new(first)?;
        check_shared(first)?;
        images = rest;
    }
    Ok(())
}

/// Checks the System V objects and the locks, which [`Parsed`] leaves out.
fn check_shared(image: &[u8]) -> Result {
    let mut records = Records::new(image);
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        let is_valid = match kind {
            Kind::Ipc => {
                let (object, rest) = fixed::<IpcObject>(body).map_err(bad)?;
                match IpcKind::from_u32(object.kind).ok_or(EBADMSG)? {
                    IpcKind::Set => object.semaphores(rest).is_ok(),
                    IpcKind::Queue => room_for(rest).is_ok(),
                }
            }
            Kind::Lock => fixed::<FileLock>(body).map_err(bad)?.0.is_valid(),
            _ => true,
        };
        if !is_valid {
            return Err(EBADMSG);
        }
    }
    Ok(())
}
