// SPDX-License-Identifier: MIT OR Apache-2.0

//! The token that this command presents. It is never an argument, because all users can read those.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::OnceLock;

use unum_api::access::{INVALID, MAX_TOKEN_BYTES};

use crate::fail::Fail;

static PRESENTED: OnceLock<Option<String>> = OnceLock::new();

/// Without the line breaks and marks that mail and editors add.
fn cleaned(bytes: &[u8]) -> Result<String, Fail> {
    let text = String::from_iter(
        bytes
            .iter()
            .filter(|b| b.is_ascii_graphic())
            .map(|b| char::from(*b)),
    );
    match text.len() <= MAX_TOKEN_BYTES {
        true => Ok(text),
        false => Err(Fail::refused(
            INVALID,
            "the token is not valid: it is too long",
        )),
    }
}

pub(crate) fn read(path: &Path) -> Result<String, Fail> {
    let (mut bytes, most) = (Vec::new(), 4 * MAX_TOKEN_BYTES as u64);
    let read = match path.to_str() {
        Some("-") => io::stdin().take(most).read_to_end(&mut bytes),
        _ => File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes)),
    };
    // Somebody may have given the token in place of the path.
    read.map_err(|e| Fail::unreadable("the file with the token", &e))?;
    cleaned(&bytes)
}

/// Takes it from this file, or else from the environment.
pub(crate) fn load(file: Option<&Path>) -> Result<(), Fail> {
    let given = || {
        std::env::var_os("SSI_CAP")
            .filter(|text| !text.is_empty())
            .map(|text| cleaned(text.as_encoded_bytes()))
    };
    let token = file.map(read).or_else(given).transpose()?;
    PRESENTED.get_or_init(|| token);
    Ok(())
}

pub(crate) fn presented() -> Option<String> {
    PRESENTED.get()?.clone()
}
