// SPDX-License-Identifier: MIT OR Apache-2.0

//! Computes SHA-256 hashes of files, and caches them until the file changes.
//!
//! Before a process moves, source and target compare the files that it has mapped. Identical files are not
//! copied. The key of the cache is (device, inode, size, mtime, ctime). A file that changed very recently is not
//! cached, because it could change again without getting another time stamp.
//!
//! A program that has mapped a file changes its time only with the first store to a page since that page was written to
//! disk. So a file is written to disk before its hash is cached. Nobody writes files in memory to disk, so their hashes
//! are not cached.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{Context, SHA256};
use nix::sys::stat::{major, minor};
use nix::sys::statfs::{
    FUSE_SUPER_MAGIC, FsType, HUGETLBFS_MAGIC, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, fstatfs,
};
use nix::unistd::{Pid, gettid};
use ssi::proto::uapi::FileMark;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::base::priority;
use crate::sys::FileUser;
use crate::worker::{Remote, Status, Worker, ask};

/// A SHA-256 hash.
pub type Sha256 = [u8; 32];

/// Number of cached hashes. When there are more, all are dropped.
const MAX_REMEMBERED: usize = 8192;
/// Larger files are not hashed.
const MAX_FILE_BYTES: u64 = 1 << 30;
/// Bytes that are hashed for one migration. Further files are treated like files that cannot be read.
const MAX_JOB_BYTES: u64 = 4 << 30;
/// Number of jobs that read files at the same time.
const MAX_JOBS: usize = 2;
/// Number of threads for jobs. One that waits for a file server cannot be stopped, and others go on without it.
const MAX_THREADS: usize = 16;
/// After this time, another job may begin beside one that reads slowly.
const LONGEST_TURN: Duration = Duration::from_secs(60);
/// A job that neither reads nor computes for this time has failed.
const STALLED: Duration = Duration::from_secs(20);
/// One that may trigger an automount has so many times as long. The source of a move waits for 90 s.
const MOUNT_STALLS: u32 = 4;
/// Longest wait for other jobs to finish.
const TURN_IN: Duration = Duration::from_secs(30);
/// A file is cached only if its last change is older than this, in seconds.
const SETTLE_S: i64 = 2;
/// `RAMFS_MAGIC` of `linux/magic.h`.
const RAMFS_MAGIC: FsType = FsType(0x8584_58f6);
/// How often a worker tells that it still reads.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// Bytes per read.
const CHUNK_BYTES: usize = 128 * 1024;

/// Identifies a file and its last change for the module.
pub fn mark_of(file: &Status) -> FileMark {
    let id = |n| u32::try_from(n).unwrap_or(0);
    FileMark {
        major: id(major(file.dev)),
        minor: id(minor(file.dev)),
        ino: file.ino,
        size_bytes: file.bytes,
        changed_ns: file.changed_ns.cast_unsigned(),
    }
}

/// The key of the cache. A write-back may change the blocks of a file, which do not count.
fn key(file: &Status) -> Status {
    Status {
        allocated_bytes: 0,
        ..*file
    }
}

fn is_settled(file: &Status) -> bool {
    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| i64::try_from(d.as_secs()).unwrap_or(0));
    file.modified_ns.max(file.changed_ns) / 1_000_000_000 + SETTLE_S < now_s
}

/// In a worker: opens the regular file behind an `O_PATH` handle, and so gets its present attributes from a file server.
///
/// # Errors
/// When it is no regular file, or cannot be opened.
pub fn open_regular(handle: &File) -> io::Result<(Status, Option<File>)> {
    // Checked before opening, because opening a device may have side effects.
    if !handle.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    // The owner may hold a lease on the file.
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_NONBLOCK);
    let file = options.open(format!("/proc/self/fd/{}", handle.as_raw_fd()))?;
    Ok((file.metadata()?.into(), Some(file)))
}

/// The cached hashes.
#[derive(Debug)]
pub struct FileHashes {
    known: Mutex<HashMap<Status, Sha256>>,
    jobs: Arc<Semaphore>,
    threads: Arc<Semaphore>,
    stalled: Duration,
}

impl Default for FileHashes {
    fn default() -> Self {
        Self {
            known: Mutex::default(),
            jobs: Arc::new(Semaphore::new(MAX_JOBS)),
            threads: Arc::new(Semaphore::new(MAX_THREADS)),
            stalled: STALLED,
        }
    }
}

/// The files that are read for one migration.
#[derive(Debug)]
pub struct Reading<'a> {
    file_hashes: &'a FileHashes,
    room_bytes: u64,
    /// Grows while the job reads.
    progress: Arc<AtomicU64>,
    /// After this time without progress, the job is given up.
    patience: Duration,
}

impl Reading<'_> {
    /// A worker that does not outlive this job, even if it waits for a file server.
    pub fn worker(&self, user: FileUser) -> Worker {
        Worker::with_patience(user, self.patience)
    }

    /// Hashes a file that [`open_regular`] has found in this state. Blocks.
    ///
    /// # Errors
    /// When the file cannot be read, changes meanwhile, or exceeds the limit for one file or for the whole migration.
    pub fn hash(&mut self, file: &Remote<File>, found: &Status) -> io::Result<Sha256> {
        self.progress.fetch_add(1, Relaxed);
        if found.bytes > MAX_FILE_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if let Some(sha256) = self.file_hashes.known(&key(found)) {
            return Ok(sha256);
        }
        let room = self.room_bytes.checked_sub(found.bytes);
        self.room_bytes = room.ok_or(io::ErrorKind::FileTooLarge)?;
        let note_progress = |(): ()| {
            self.progress.fetch_add(1, Relaxed);
        };
        let (sha256, is_cacheable) = file.converse(*found, read, note_progress)??;
        if is_cacheable {
            self.file_hashes.remember(key(found), sha256);
        }
        Ok(sha256)
    }
}

impl FileHashes {
    fn known(&self, key: &Status) -> Option<Sha256> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(key).copied()
    }

    /// Starts a job, with its limit of bytes.
    pub(crate) fn reading(&self) -> Reading<'_> {
        Reading {
            file_hashes: self,
            room_bytes: MAX_JOB_BYTES,
            progress: Arc::default(),
            patience: self.stalled,
        }
    }

    fn remember(&self, key: Status, sha256: Sha256) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX_REMEMBERED {
            known.clear();
        }
        known.insert(key, sha256);
    }

    /// Runs a job that reads files, on a thread that may block. Returns `None` if the job fails, has to wait too long for
    /// others, or waits too long for a disk or a file server.
    pub async fn job<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&mut Reading<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        self.run(1, job).await
    }

    /// The same for a job that looks up paths on which nothing may be mounted yet.
    pub async fn mounting_job<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&mut Reading<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        self.run(MOUNT_STALLS, job).await
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        most_stalls: u32,
        job: impl FnOnce(&mut Reading<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        let places = u32::from(!priority::is_urgent());
        let turn = timeout(TURN_IN, self.jobs.acquire_many(places))
            .await
            .ok()?
            .ok()?;
        let thread = Arc::clone(&self.threads)
            .try_acquire_many_owned(places)
            .ok()?;
        let progress = Arc::new(AtomicU64::new(0));
        let (file_hashes, read) = (Arc::clone(self), Arc::clone(&progress));
        let worker = Arc::new(OnceLock::new());
        let me = Arc::clone(&worker);
        let mut task = tokio::task::spawn_blocking(priority::inherited(move || {
            me.get_or_init(|| (gettid(), cpu_seconds(gettid())));
            let mut reading = Reading {
                progress: read,
                patience: file_hashes.stalled * (most_stalls + 1),
                ..file_hashes.reading()
            };
            let result = job(&mut reading);
            drop(thread);
            result
        }));
        let (mut turn, began, mut seen) = (Some(turn), Instant::now(), 0);
        let mut stalls = most_stalls;
        loop {
            if let Ok(done) = timeout(self.stalled, &mut task).await {
                return done.ok();
            }
            turn = turn.filter(|_| began.elapsed() < LONGEST_TURN);
            let computed = worker
                .get()
                .map_or(0, |(tid, first)| cpu_seconds(*tid).saturating_sub(*first));
            let now = progress.load(Relaxed) + computed;
            if now == std::mem::replace(&mut seen, now) {
                (turn, stalls) = (None, stalls - 1);
            }
            if stalls == 0 {
                return None;
            }
        }
    }
}

/// The CPU time that a thread of ssid has used.
fn cpu_seconds(tid: Pid) -> u64 {
    let text =
        std::fs::read_to_string(format!("/proc/self/task/{tid}/schedstat")).unwrap_or_default();
    let ns = text.split(' ').next().and_then(|ns| ns.parse::<u64>().ok());
    ns.unwrap_or(0) / 1_000_000_000
}

/// Makes sure that from now on the file gets another time with each change, also by programs that have mapped it.
/// Returns false if that is impossible.
fn shows_stores(file: &File) -> bool {
    // The files of an overlay may be in memory, too. A user's own file system can say anything.
    let in_memory = [
        TMPFS_MAGIC,
        RAMFS_MAGIC,
        HUGETLBFS_MAGIC,
        OVERLAYFS_SUPER_MAGIC,
        FUSE_SUPER_MAGIC,
    ];
    let on_disk = fstatfs(file).is_ok_and(|fs| !in_memory.contains(&fs.filesystem_type()));
    on_disk && file.sync_data().is_ok()
}

/// In a worker: the hash of a file, and whether it may be cached.
fn read(file: &mut File, found: Status) -> io::Result<(Sha256, bool)> {
    let is_cacheable = is_settled(&found) && shows_stores(file);
    let (mut context, mut chunk) = (Context::new(&SHA256), vec![0; CHUNK_BYTES]);
    let (mut total, mut told) = (0, Instant::now());
    while let n @ 1.. = file.read(&mut chunk)? {
        total += n as u64;
        if total > found.bytes {
            return Err(io::Error::other("the file grows"));
        }
        context.update(&chunk[..n]);
        if told.elapsed() > TELL_EVERY {
            told = Instant::now();
            ask::<(), ()>(&());
        }
    }
    if key(&file.metadata()?.into()) != key(&found) {
        return Err(io::Error::other("the file changes"));
    }
    let sha256 = context.finish().as_ref().try_into();
    Ok((sha256.map_err(io::Error::other)?, is_cacheable))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Write;
    use std::path::Path;

    impl Reading<'_> {
        fn of(&mut self, path: &Path) -> io::Result<Sha256> {
            let worker = self.worker(FileUser::without_groups(0));
            let (found, file) =
                worker.try_keep(path.to_owned(), |path| open_regular(&File::open(path)?))?;
            self.hash(&file.unwrap(), &found)
        }
    }

    fn settle(path: &Path) {
        let file = File::options().write(true).open(path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(100))
            .unwrap();
    }

    #[test]
    fn the_digest_is_sha256() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "abc").unwrap();
        let c = FileHashes::default().reading().of(file.path()).unwrap();
        assert_eq!(c[..4], [0xba, 0x78, 0x16, 0xbf]);
    }

    #[test]
    fn a_change_is_seen_even_with_the_old_time_stamp() {
        let file_hashes = FileHashes::default();
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"one").unwrap();
        settle(file.path());
        let one = file_hashes.reading().of(file.path()).unwrap();
        fs::write(file.path(), "two").unwrap();
        settle(file.path());
        assert_ne!(file_hashes.reading().of(file.path()).unwrap(), one);
    }

    #[test]
    fn what_changed_just_now_is_not_remembered() {
        let file_hashes = FileHashes::default();
        let file = tempfile::NamedTempFile::new().unwrap();
        file_hashes.reading().of(file.path()).unwrap();
        assert!(file_hashes.known.lock().unwrap().is_empty());
        // Programs of the system were changed long enough ago.
        file_hashes.reading().of(Path::new("/bin/ls")).unwrap();
        file_hashes.reading().of(Path::new("/bin/ls")).unwrap();
        assert_eq!(file_hashes.known.lock().unwrap().len(), 1);
    }

    #[test]
    fn stores_through_a_mapping_are_seen() {
        let file_hashes = FileHashes::default();
        let directories = [std::env::temp_dir(), "/dev/shm".into()];
        let mut files = directories.map(|directory| {
            let file = tempfile::NamedTempFile::new_in(directory).unwrap();
            file.as_file().set_len(1).unwrap();
            let mapped = crate::sys::MappedByte::of(file.as_file()).unwrap();
            mapped.store(1);
            (file, mapped)
        });
        // Now their hashes may be remembered.
        std::thread::sleep(Duration::from_secs(SETTLE_S.cast_unsigned() + 1));
        for (file, mapped) in &mut files {
            let before = file_hashes.reading().of(file.path()).unwrap();
            mapped.store(2);
            let after = file_hashes.reading().of(file.path()).unwrap();
            assert_ne!(before, after, "{}", file.path().display());
        }
    }

    #[tokio::test]
    async fn jobs_that_wait_for_a_file_server_hold_up_no_others() {
        let file_hashes = Arc::new(FileHashes {
            stalled: Duration::from_millis(20),
            ..FileHashes::default()
        });
        let (server, waits) = std::sync::mpsc::channel::<()>();
        let waits = Arc::new(Mutex::new(waits));
        for _ in 0..MAX_THREADS {
            let waits = Arc::clone(&waits);
            let stuck = file_hashes.job(move |_| waits.lock().unwrap().recv().is_ok());
            assert_eq!(stuck.await, None);
            let waiting = MAX_THREADS - file_hashes.threads.available_permits();
            let next = file_hashes.job(|_| 7).await;
            assert_eq!(next, (waiting < MAX_THREADS).then_some(7));
        }
        assert_eq!(priority::urgent(file_hashes.job(|_| 7)).await, Some(7));
        drop(server);
    }

    #[tokio::test]
    async fn more_jobs_than_threads_wait_in_line() {
        let file_hashes = Arc::new(FileHashes::default());
        let jobs = tokio::task::JoinSet::from_iter((0..100).map(|_| {
            let file_hashes = Arc::clone(&file_hashes);
            async move { file_hashes.job(|_| 7).await }
        }));
        assert_eq!(jobs.join_all().await, [Some(7); 100]);
    }

    #[tokio::test]
    async fn a_job_waits_for_a_mount_without_its_turn() {
        let file_hashes = Arc::new(FileHashes {
            stalled: Duration::from_millis(300),
            ..FileHashes::default()
        });
        let jobs = Arc::clone(&file_hashes.jobs);
        let mounts = file_hashes.mounting_job(move |_| {
            while jobs.available_permits() < MAX_JOBS {
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        assert_eq!(mounts.await, Some(()));
    }

    #[test]
    fn no_more_is_read_for_one_move_than_is_worth_it() {
        let file_hashes = FileHashes::default();
        let files = [(); 5].map(|()| tempfile::NamedTempFile::new().unwrap());
        let mut reading = Reading {
            room_bytes: 25,
            ..file_hashes.reading()
        };
        let read = files.each_ref().map(|file| {
            fs::write(file.path(), [7; 10]).unwrap();
            settle(file.path());
            reading.of(file.path()).is_ok()
        });
        assert_eq!(read, [true, true, false, false, false]);
    }

    #[test]
    fn only_regular_files() {
        let file_hashes = FileHashes::default();
        for path in ["/dev/zero", "/proc", "/nonexistent"] {
            assert!(file_hashes.reading().of(Path::new(path)).is_err(), "{path}");
        }
    }
}
