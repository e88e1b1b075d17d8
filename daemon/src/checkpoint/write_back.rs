// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts all that a program has written on the disk before its image counts. Otherwise a power cut empties the files that it has
//! closed, and the restarted program never writes them again. Nobody knows where those are, so whole file systems are synced. Blocks.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};
use rustix::io::Errno;

use super::error::shown;
use super::lock;
use crate::process::mounts::Mounted;
use crate::process::proc;

/// How long a file server is waited for. It gets the data of a file when that is closed, so little is left to do.
const SERVER_IN: Duration = Duration::from_secs(2);

/// The major and the minor number of a file system.
type Device = (u32, u32);

/// One call of `syncfs`. It serves all who have asked before it began.
#[derive(Debug, Default)]
struct Round {
    result: Mutex<Option<Result<(), Errno>>>,
    done: Condvar,
}

/// A file system that has a thread. It never gets a second one, even if the first hangs.
#[derive(Debug)]
struct Busy {
    /// When the present round has begun.
    since: Instant,
    next: Option<Arc<Round>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct WriteBack(Arc<Mutex<BTreeMap<Device, Busy>>>);

/// A file system that is to be synced.
#[derive(Default)]
struct Target {
    mounts: Vec<Mounted>,
    needs_server: bool,
}

fn is_fuse(mount: &Mounted) -> bool {
    mount.fs_type.starts_with("fuse")
}

/// All writable local disks, and the file servers on which one of the paths `used` is. `types` is the text of `/proc/filesystems`.
fn choose(all: &[Mounted], types: &str, used: &[&[u8]]) -> BTreeMap<Device, Target> {
    let mut chosen = BTreeMap::<_, Target>::new();
    let served: Vec<_> = all
        .iter()
        .filter(|one| one.is_shared() || is_fuse(one))
        .collect();
    for mount in all.iter().filter(|one| !one.has_flag("ro")) {
        let is_disk = mount.fs_type == "zfs"
            || types
                .lines()
                .any(|line| line.strip_prefix('\t') == Some(&mount.fs_type));
        let on_its_path = || {
            served
                .iter()
                .filter(|above| mount.place().starts_with(above.place()))
        };
        let needs_server = on_its_path().next().is_some();
        let is_used = || {
            used.iter()
                .any(|path| proc::path(path).starts_with(mount.place()))
        };
        if (is_disk || mount.is_shared())
            && !on_its_path().any(|above| is_fuse(above))
            && (!needs_server || is_used())
        {
            let target = chosen
                .entry((mount.device.major.get(), mount.device.minor.get()))
                .or_default();
            target.needs_server = mount.is_shared();
            let place = if needs_server { target.mounts.len() } else { 0 };
            target.mounts.insert(place, mount.clone());
        }
    }
    chosen
}

/// Syncs a file system through the first of its mounts that is still there, and that no other mount hides.
fn sync(mounts: &[Mounted]) -> Result<(), Errno> {
    for mount in mounts {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let top = match rustix::fs::open(mount.place(), flags, Mode::empty()) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => continue,
            top => top?,
        };
        let how = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        if rustix::fs::statx(&top, "", how, StatxFlags::MNT_ID)?.stx_mnt_id == mount.id {
            return rustix::fs::syncfs(top);
        }
    }
    Ok(())
}

impl WriteBack {
    /// Returns a round that begins after this call, and since when the file system has not finished one.
    fn ask(
        &self,
        device: Device,
        work: impl Fn() -> Result<(), Errno> + Send + 'static,
    ) -> io::Result<(Arc<Round>, Instant)> {
        let mut all = lock(&self.0);
        if !all.contains_key(&device) {
            let this = self.clone();
            thread::Builder::new()
                .name("syncfs".into())
                .spawn(move || {
                    while let Some(round) = this.next_round(device) {
                        let result = work();
                        *lock(&round.result) = Some(result);
                        round.done.notify_all();
                    }
                })?;
        }
        let busy = all.entry(device).or_insert_with(|| Busy {
            since: Instant::now(),
            next: None,
        });
        Ok((Arc::clone(busy.next.get_or_insert_default()), busy.since))
    }

    fn next_round(&self, device: Device) -> Option<Arc<Round>> {
        let mut all = lock(&self.0);
        let round = all.remove(&device)?.next?;
        all.insert(
            device,
            Busy {
                since: Instant::now(),
                next: None,
            },
        );
        Some(round)
    }

    /// `used` are the open files and the directories of the program. A disk that hangs costs `patience` once, and not for each program.
    pub(super) fn sync_all(&self, used: &[&[u8]], patience: Duration) -> io::Result<()> {
        let types = fs::read_to_string("/proc/filesystems")?;
        let mut asked = Vec::new();
        for (device, target) in choose(&unum_api::mounts::own()?, &types, used) {
            let name = shown(&target.mounts[0].path);
            let (round, since) = self.ask(device, move || sync(&target.mounts))?;
            asked.push((name, target.needs_server, round, since));
        }
        let mut outcome = Ok(());
        for (name, needs_server, round, since) in asked {
            let limit = if needs_server { SERVER_IN } else { patience };
            let why = match round.wait(limit.saturating_sub(since.elapsed())) {
                Some(Ok(())) => continue,
                _ if needs_server => continue,
                Some(Err(e)) => e.to_string(),
                None => format!("that takes more than {} s", limit.as_secs()),
            };
            outcome = Err(io::Error::other(format!(
                "the file system {name} cannot be synced: {why}"
            )));
        }
        outcome
    }
}

impl Round {
    fn wait(&self, limit: Duration) -> Option<Result<(), Errno>> {
        let waited = self
            .done
            .wait_timeout_while(lock(&self.result), limit, |result| result.is_none());
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn no_path_leads_through_fuse_or_an_unused_server() {
        let all = unum_api::mounts::parse(
            b"1 0 8:1 / / rw - ext4 a rw\n\
2 1 0:2 / /tmp rw - tmpfs a rw\n\
3 1 0:3 / /home rw - nfs4 a rw\n\
4 1 0:4 / /dead rw - nfs4 a rw\n\
5 4 8:5 / /dead/disk rw - ext4 a rw\n\
6 1 8:6 / /stick rw - fuseblk a rw\n\
7 1 8:7 / /covered rw - ext4 a rw\n\
8 7 0:8 / /covered rw - fuse.sshfs a rw\n\
9 1 8:9 / /data rw - ext4 a rw\n\
10 1 8:10 / /fixed ro - ext4 a ro\n",
        );
        let used: [&[u8]; 3] = [b"/home/anna", b"/stick/a", b"/covered/a"];
        let chosen = choose(&all, "nodev\ttmpfs\n\text4\n\tfuseblk\n", &used);
        assert_eq!(Vec::from_iter(chosen.into_keys()), [(0, 3), (8, 1), (8, 9)]);
    }

    #[test]
    fn all_who_ask_during_a_round_share_the_next() {
        let (begin, begun) = channel();
        let (finish, finished) = channel();
        let disks = WriteBack::default();
        let work = move || {
            begin.send(()).unwrap();
            finished.recv().unwrap()
        };
        let first = disks.ask((8, 1), work).unwrap().0;
        begun.recv().unwrap();
        let later = Vec::from_iter((0..100).map(|_| disks.ask((8, 1), || Ok(())).unwrap().0));
        finish.send(Ok(())).unwrap();
        assert_eq!(first.wait(Duration::from_mins(1)), Some(Ok(())));
        assert_eq!(later[0].wait(Duration::from_millis(10)), None);
        finish.send(Err(Errno::IO)).unwrap();
        for round in later {
            assert_eq!(round.wait(Duration::from_mins(1)), Some(Err(Errno::IO)));
        }
        assert_eq!(begun.iter().count(), 1);
    }
}
