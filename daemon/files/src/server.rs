// SPDX-License-Identifier: MIT OR Apache-2.0

//! The sockets and the mount.

use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;
use std::{process, thread};

use rustix::fs::Mode;
use rustix::mount::{MountFlags, UnmountFlags, unmount};
use rustix::net::sockopt::socket_peercred;
use unum_api::files::{LOCAL, MOUNT_POINT, REMOTE, SOURCE, WATCH, remove_socket};
use unum_api::mounts;

use crate::connection;
use crate::session::Peer;
use crate::wire::MAX_BYTES;

fn listen(path: &Path, mode: u32) -> io::Result<impl Iterator<Item = UnixStream> + use<>> {
    remove_socket(path)?;
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    let accept = move || {
        listener
            .accept()
            .inspect_err(|_| thread::sleep(Duration::from_secs(1)))
    };
    Ok(std::iter::repeat_with(accept)
        .flatten()
        .map(|accepted| accepted.0))
}

fn is_mounted() -> io::Result<bool> {
    Ok(mounts::own()?
        .iter()
        .rfind(|m| m.path == MOUNT_POINT.as_bytes())
        .is_some_and(|m| m.is_cluster_tree()))
}

fn mount(socket: &Path) -> io::Result<()> {
    if is_mounted()? {
        return Ok(());
    }
    if fs::create_dir(MOUNT_POINT).is_ok() {
        fs::set_permissions(MOUNT_POINT, Permissions::from_mode(0o755))?;
    }
    if fs::read_dir(MOUNT_POINT)?.next().is_some() {
        return Err(io::Error::other("it is not empty"));
    }
    let (ours, theirs) = UnixStream::pair()?;
    connection::serve(ours, Peer::Mount, socket)?;
    let fd = theirs.as_raw_fd();
    let options = CString::new(format!(
        "trans=fd,rfdno={fd},wfdno={fd},version=9p2000.L,access=user,cache=none,noxattr,msize={MAX_BYTES}"
    ))?;
    Ok(rustix::mount::mount(
        SOURCE,
        MOUNT_POINT,
        "9p",
        MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC,
        &*options,
    )?)
}

/// Serves the daemon with this socket, and its successors. Returns if another server does, or a newer one should.
///
/// # Errors
/// When it cannot listen.
pub fn run(socket: &Path, mounts: bool) -> io::Result<()> {
    rustix::process::umask(Mode::from_raw_mode(0o077));
    let mut claim = File::options()
        .create(true)
        .append(true)
        .open(socket.with_file_name("9p.pid"))?;
    if claim.try_lock().is_err() {
        return Ok(());
    }
    claim.set_len(0)?;
    writeln!(claim, "{}", process::id())?;
    for (name, mode) in [(LOCAL, 0o666), (REMOTE, 0o600)] {
        let (clients, socket) = (
            listen(&socket.with_file_name(name), mode)?,
            socket.to_owned(),
        );
        thread::spawn(move || {
            for stream in clients {
                let Ok(peer) = socket_peercred(&stream) else {
                    continue;
                };
                let _ = connection::serve(
                    stream,
                    if name == LOCAL {
                        Peer::Local(peer.uid.as_raw())
                    } else {
                        Peer::Remote
                    },
                    &socket,
                );
            }
        });
    }
    // The mount of a server that has ended gives errors. One that answers belongs to a daemon with another socket.
    if is_mounted()? && fs::metadata(MOUNT_POINT).is_err() {
        unmount(MOUNT_POINT, UnmountFlags::DETACH)?;
    }
    let (mut daemons, mut _watcher) = (listen(&socket.with_file_name(WATCH), 0o600)?, None);
    while fs::metadata("/proc/self/exe")?.nlink() != 0 || crate::user::is_any_open() {
        if mounts && let Err(e) = mount(socket) {
            let _ = writeln!(io::stderr(), "ssi-files: cannot mount {MOUNT_POINT}: {e}");
        }
        _watcher = daemons.next();
    }
    Ok(())
}
