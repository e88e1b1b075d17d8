// SPDX-License-Identifier: MIT OR Apache-2.0

//! Describes files so that equal ones have the same version on all nodes.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::time::{ClockId, clock_gettime};
use prost::Message;
use rustix::fs::{SeekFrom, getxattr, listxattr, seek};
use rustix::io::Errno;
use zerocopy::IntoBytes;

use super::closes::Closes;
use super::places::{Found, Id, bytes};
use crate::transport::messages::carry::{ExtendedAttribute, Offer};
use crate::worker::marshal;

/// Files are compared and sent in parts of this size.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// Maximum total length of the files that go with a program.
pub(super) const MAX_BYTES: u64 = 8 << 30;
/// Maximum number of them.
pub(super) const MAX_FILES: usize = 200_000;
/// Maximum size of the extended attributes of one file.
const MAX_ATTRIBUTE_BYTES: usize = 4096;
/// A copy has this time of modification until it is complete. So it is known after a crash, unless somebody has written to it.
pub(super) const INCOMPLETE_NS: i64 = 1_970_000_000_000;
/// A file that was changed within this time before a pass may have a mapping of which the pass does not know.
const SETTLED_S: i64 = 60;

pub(super) fn now_s() -> i64 {
    let passed = SystemTime::UNIX_EPOCH.elapsed();
    passed.map_or(0, |passed| passed.as_secs().cast_signed())
}

/// The processor time of this thread. A cold cache or a busy machine does not add to it.
pub(super) fn worked() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

/// A hash, which is 0 for zeros.
pub(super) fn sum(data: &[u8]) -> u64 {
    if data.iter().all(|b| *b == 0) {
        return 0;
    }
    let hash = digest(&SHA256, data);
    hash.as_ref()
        .first_chunk()
        .map_or(1, |b| u64::from_le_bytes(*b))
}

pub(super) fn modified_ns(stat: &Metadata) -> i64 {
    stat.mtime()
        .saturating_mul(1_000_000_000)
        .saturating_add(stat.mtime_nsec())
}

/// Changes when a file is replaced, or changed by a system call.
pub(super) type Stamp = (u64, u64, i64, i64);

pub(super) fn stamp(stat: &Metadata) -> Stamp {
    (stat.ino(), stat.len(), stat.ctime(), stat.ctime_nsec())
}

/// The offsets and lengths of the chunks of a file of this size.
pub(super) fn chunks(size: u64) -> impl Iterator<Item = (u64, usize)> {
    let length = move |at| {
        usize::try_from(size - at)
            .unwrap_or(usize::MAX)
            .min(CHUNK_BYTES)
    };
    (0..size)
        .step_by(CHUNK_BYTES)
        .map(move |at: u64| (at, length(at)))
}

/// Whether an extended attribute is the user's, and not the machine's.
pub(super) fn is_carried(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_")
}

pub(super) fn attributes(file: &Found) -> io::Result<Vec<ExtendedAttribute>> {
    let (mut names, mut value) = ([0; MAX_ATTRIBUTE_BYTES], [0; MAX_ATTRIBUTE_BYTES]);
    let length = match listxattr(file.path(), &mut names[..]) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };
    let (mut all, mut total) = (Vec::new(), 0);
    for name in names[..length]
        .split(|b| *b == 0)
        .filter(|name| is_carried(name))
    {
        let length = getxattr(file.path(), name, &mut value[..])?;
        total += length;
        if total > MAX_ATTRIBUTE_BYTES {
            return Err(Errno::TOOBIG.into());
        }
        all.push(ExtendedAttribute {
            name: name.to_vec(),
            value: value[..length].to_vec(),
        });
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

/// The hashes of the chunks of a file.
pub(super) type Sums = Arc<[u64]>;

fn read_sums(found: &Found) -> io::Result<Sums> {
    if found.stat.len() > MAX_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let (file, mut data) = (found.open(false)?, Vec::new());
    let one = |(at, length): (u64, usize)| {
        match seek(&file, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => return Ok(0),
            Ok(next) if next >= at + length as u64 => return Ok(0),
            _ => data.resize(length, 0),
        }
        file.read_exact_at(&mut data, at).map(|()| sum(&data))
    };
    chunks(found.stat.len()).map(one).collect()
}

/// Remembers the hashes of those files whose next change it will notice.
#[derive(Debug, Default)]
pub(super) struct Versions {
    known: HashMap<Id, (Stamp, Sums)>,
    closes: Closes,
    storable: HashSet<u64>,
    began_s: i64,
    /// The processor time that this pass has spent on files which the next one need not read.
    pub(super) spared: Duration,
}

marshal!(Versions {
    known,
    closes,
    storable,
    began_s,
    spared
});

impl Versions {
    /// A pass begins, during which processes may store to the files with these inode numbers.
    pub(super) fn begin(&mut self, storable: HashSet<u64>) {
        for id in self.closes.take() {
            self.known.remove(&id);
        }
        self.known.retain(|id, _| !storable.contains(&id.2));
        (self.storable, self.began_s) = (storable, now_s());
        self.spared = Duration::ZERO;
    }

    fn sums(&mut self, file: &Found, id: Id) -> io::Result<Sums> {
        if let Some((_, sums)) = self.known.get(&id).filter(|k| k.0 == stamp(&file.stat)) {
            return Ok(Arc::clone(sums));
        }
        self.known.remove(&id);
        // On a disk, the first store through a new mapping changes the stamp. In a tmpfs it need not.
        let has_true_stamp = file.stat.ctime() < self.began_s - SETTLED_S
            && statfs(&file.path()).is_ok_and(|fs| fs.filesystem_type() != TMPFS_MAGIC);
        let is_large = file.stat.len() > CHUNK_BYTES as u64;
        let is_kept = !self.storable.contains(&id.2)
            && self.known.len() < 2 * MAX_FILES
            && (has_true_stamp || is_large && self.closes.watch(file, id));
        let before = is_kept.then(worked);
        let sums = read_sums(file)?;
        if let Some(before) = before {
            self.spared += worked().saturating_sub(before);
            self.known
                .insert(id, (stamp(&file.stat), Arc::clone(&sums)));
        }
        Ok(sums)
    }

    pub(super) fn describe(
        &mut self,
        path: &Path,
        file: &Found,
        id: Id,
    ) -> io::Result<(Offer, Sums)> {
        let mut offer = Offer {
            mode: file.stat.mode(),
            gid: file.stat.gid(),
            modified_ns: modified_ns(&file.stat),
            attributes: attributes(file)?,
            ..Offer::default()
        };
        let mut sums = Sums::default();
        if file.stat.is_file() {
            sums = self.sums(file, id)?;
            (offer.size, offer.contents) = (file.stat.len(), sum(sums.as_bytes()));
        } else if file.stat.is_symlink() {
            offer.link = file.read_link()?;
            offer.contents = sum(&offer.link);
        }
        offer.version = sum(&offer.encode_to_vec());
        offer.path = bytes(path);
        let filled = chunks(offer.size)
            .zip(sums.iter())
            .filter(|chunk| *chunk.1 != 0);
        offer.space = filled
            .map(|((_, length), _)| length.next_multiple_of(4096) as u64)
            .sum();
        let allocated = file.stat.blocks() * 512;
        if file.stat.is_file() && allocated >= offer.size {
            offer.space = offer.space.max(allocated);
        } else if file.stat.is_file() {
            // Otherwise the target would allocate its holes.
            offer.space = offer.space.min(offer.size - 1);
        }
        Ok((offer, sums))
    }
}
