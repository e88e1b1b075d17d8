// SPDX-License-Identifier: MIT OR Apache-2.0

//! Passes the contents of files to and from the daemon, which thus never opens a file for a user.

use std::fs::{self, File};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{io, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::fail::Fail;

/// Calls the daemon with one end of a socket pair, while `copy` works on the other.
pub(crate) fn with_stream<T>(
    copy: impl FnOnce(&UnixStream) -> io::Result<u64> + Send,
    ask: impl FnOnce(u32) -> Result<T, Fail>,
) -> Result<T, Fail> {
    let (ours, theirs) = UnixStream::pair().map_err(|e| Fail::other(&e))?;
    thread::scope(|scope| {
        let copying = scope.spawn(move || copy(&ours));
        let reply = ask(theirs.as_raw_fd().unsigned_abs());
        let _ = theirs.shutdown(Shutdown::Both);
        match copying.join() {
            Ok(Err(e)) if reply.is_ok() || e.kind() != io::ErrorKind::BrokenPipe => {
                Err(Fail::other(&e))
            }
            _ => reply,
        }
    })
}

fn remove_at_interrupt(path: PathBuf) {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:\t")?, 16).ok())
        .unwrap_or(0);
    if let Ok(mut signals) = Signals::new(
        [SIGHUP, SIGINT, SIGTERM]
            .into_iter()
            .filter(|signal| ignored >> (signal - 1) & 1 == 0),
    ) {
        thread::spawn(move || {
            for signal in &mut signals {
                drop(fs::remove_file(&path));
                drop(signal_hook::low_level::emulate_default_handler(signal));
            }
        });
    }
}

/// An earlier file stays until the new one is on the disk.
pub(crate) fn into_file<T>(
    path: &Path,
    mode: u32,
    ask: impl FnOnce(u32) -> Result<T, Fail>,
) -> Result<T, Fail> {
    let failed = |e: io::Error| Fail::said(format!("cannot write {}: {e}", path.display()), "");
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(failed(io::Error::other("it is no regular file")));
    }
    let path = fs::canonicalize(path)
        .or_else(|_| std::path::absolute(path))
        .map_err(failed)?;
    let new = path.with_added_extension(format!("{}.new", std::process::id()));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(path.metadata().map_or(mode, |old| old.mode() & mode))
        .open(&new)
        .map_err(failed)?;
    remove_at_interrupt(new.clone());
    let reply = with_stream(
        |from| io::copy(&mut io::BufReader::with_capacity(1 << 18, from), &mut &file),
        ask,
    );
    let finish = || {
        file.sync_all()?;
        fs::rename(&new, &path)?;
        path.parent()
            .and_then(|above| File::open(above).ok())
            .map_or(Ok(()), |above| above.sync_all())
    };
    reply
        .and_then(|reply| finish().map(|()| reply).map_err(failed))
        .inspect_err(|_| drop(fs::remove_file(&new)))
}
