// SPDX-License-Identifier: MIT OR Apache-2.0

//! The fuzz target `ninep`.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::session::{Peer, Session};
use crate::wire::{self, HEAD_BYTES, MIN_BYTES, Request};

/// What a connection answers to these bytes.
pub(crate) fn talk(peer: Peer, input: &[u8]) -> std::io::Result<Vec<u8>> {
    let ((mut ours, theirs), mut said) = (UnixStream::pair()?, Vec::new());
    crate::connection::serve(theirs, peer, Path::new("/nonexistent"))?;
    let _ = ours.write_all(input);
    ours.shutdown(Shutdown::Write)?;
    let _ = ours.read_to_end(&mut said);
    Ok(said)
}

/// Takes the input as messages with a size of one byte and no tag, for a session whose FID 0 is the root. Each request that would
/// call the daemon is withdrawn. Then it sends the beginning of the input to a connection.
///
/// # Panics
/// When an answer is longer than was agreed, or its size is wrong.
pub fn ninep(input: &[u8]) {
    let session = Session::new(Peer::Local(1000), PathBuf::new(), None, MIN_BYTES);
    let (mut withdraw, mut rest) = (|| Err(Errno::INTR.into()), input);
    drop(session.attach(0, "", "", 1000, &mut withdraw));
    while let Some(&[size, kind]) = rest.split_off(..2)
        && let Some(body) = rest.split_off(..usize::from(size))
    {
        let answer = match wire::parse(kind, body) {
            Ok(Request::On(fid, act)) => session.on(fid, act, &mut withdraw),
            Ok(Request::Attach {
                fid,
                name,
                tree,
                uid,
            }) => session.attach(fid, name, tree, uid, &mut withdraw),
            _ => continue,
        };
        assert!(wire::reply(kind, 0, answer.map_err(|e| e.errno)).len() <= MIN_BYTES);
    }
    let said = talk(Peer::Local(1000), &input[..input.len().min(MIN_BYTES)]).unwrap_or_default();
    let mut said = &said[..];
    while let Some(size) = said
        .first_chunk()
        .map(|size| u32::from_le_bytes(*size) as usize)
    {
        assert!(size >= HEAD_BYTES && said.split_off(..size).is_some());
    }
}
