// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps users known to logind, as the logins would have done in which they started their programs.
//!
//! Soon after a user's last session, logind stops his service manager with all that runs in it, and removes `/run/user/UID` and
//! his IPC objects. A program that moves leaves its session, and arrives in none. So both nodes give the user a session of the class
//! `background-light`, which starts no manager. Its only process is root's, and sleeps.
//!
//! The sessions do not need this daemon. Its next run finds them among those of logind.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use tokio::sync::{Mutex, Notify, RwLock, RwLockReadGuard};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use zbus::zvariant::{self, DynamicType, OwnedObjectPath, Value};

use super::user_scope::{self, UserScope};
use crate::process::service::Unit;
use crate::process::{orphans, proc};

/// Where logind describes each session.
pub(crate) const SESSIONS: &str = "/run/systemd/sessions";
/// What logind shows as the service of these sessions.
const SERVICE: &str = "unum";
/// A link to sleep(1), which gives the process of a session its name.
const LEADER: &str = "/run/ssid/ssi-login";
/// Has an empty file `UID-PID` for each process for which a user needs his session: those that have left one, which have the limit
/// of the keepers, and one more for each user.
const LEFT: &str = "/run/ssid/logins";
/// Longest wait for logind.
const ANSWER_IN: Duration = Duration::from_secs(25);
/// Time after a failure in which logind is not asked for that user again.
const PAUSE: Duration = Duration::from_secs(60);
/// How often sessions are looked at, if there are any.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// logind leaves the IPC objects of lower user IDs alone.
const FIRST_OF_PEOPLE: u32 = 1000;

/// When logind has last failed to make a session for a user. It is locked while logind is asked.
type Attempt = Arc<Mutex<Option<Instant>>>;

/// Whether [`tend`] runs. Otherwise nobody would end a session.
static IS_TENDED: AtomicBool = AtomicBool::new(false);
/// The users for whom a session was wanted since the last look.
static WANTED: std::sync::Mutex<BTreeMap<u32, Attempt>> = std::sync::Mutex::new(BTreeMap::new());
static CHANGED: Notify = Notify::const_new();
/// Sessions end only under the write lock.
static ENDING: RwLock<()> = RwLock::const_new(());

fn wanted() -> std::sync::MutexGuard<'static, BTreeMap<u32, Attempt>> {
    WANTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether this node makes sessions.
pub fn is_possible() -> bool {
    IS_TENDED.load(Ordering::Relaxed)
        && user_scope::users_are_limited()
        && Path::new(SESSIONS).exists()
}

/// No session ends as long as the result lives.
pub async fn keep_all() -> RwLockReadGuard<'static, ()> {
    ENDING.read().await
}

/// Gives a user a session, unless he has one of these. If logind does not do that, the log says so.
pub async fn keep(uid: u32) {
    if !is_possible() {
        return;
    }
    let _kept = keep_all().await;
    let attempt = Arc::clone(wanted().entry(uid).or_default());
    CHANGED.notify_one();
    let mut failed = attempt.lock().await;
    let has_one = move || {
        sessions()
            .iter()
            .any(|(id, of)| *of == uid && !orphans::has_logged_out(id))
    };
    if is_recent(*failed) || spawn_blocking(has_one).await.unwrap_or(false) {
        return;
    }
    let created = create(uid).await;
    if let (Err(e), None) = (&created, *failed) {
        tracing::warn!(
            "logind makes no session for user {uid}, so their services and IPC objects end with their last login: {e}"
        );
    }
    *failed = created.is_err().then(Instant::now);
}

fn is_recent(failed: Option<Instant>) -> bool {
    failed.is_some_and(|at| at.elapsed() < PAUSE)
}

/// These deputies are about to end. Those users whom they keep known to logind stay so for as long as the processes live.
pub async fn keep_for(deputies: &[u32]) {
    if !is_possible() {
        return;
    }
    let noted = |pid: u32| user_kept_by(&proc::cgroup(pid)).inspect(|uid| note(*uid, pid));
    let deputies = deputies.to_vec();
    let users = spawn_blocking(move || BTreeSet::from_iter(deputies.into_iter().filter_map(noted)));
    keep_each(&users.await.unwrap_or_default()).await;
}

/// Asks for all at once, so that the waits for a silent logind do not add up.
async fn keep_each(users: &BTreeSet<u32>) {
    let mut all = JoinSet::from_iter(users.iter().copied().map(keep));
    while all.join_next().await.is_some() {}
}

/// The user whose session this cgroup is, or stands for.
fn user_kept_by(cgroup: &str) -> Option<u32> {
    let keeps = match Unit::of_cgroup(cgroup) {
        Unit::Session(_) => true,
        Unit::Limits => user_scope::is_for_returned(cgroup),
        _ => false,
    };
    let (uid, _) = cgroup.strip_prefix("/user.slice/user-")?.split_once('.')?;
    uid.parse().ok().filter(|_| keeps)
}

/// A process in a scope of a user's service manager. A guest, such as tmux, starts its children there. When they move on with it,
/// their deputies stay in that scope, and would pass on the signals with which the manager stops it.
fn in_scope_of_manager(uid: u32) -> Option<u32> {
    let manager = format!("/user.slice/user-{uid}.slice/user@{uid}.service/");
    proc::all().find(|pid| {
        let cgroup = proc::cgroup(*pid);
        cgroup.starts_with(&manager) && Unit::of_cgroup(&cgroup) == Unit::Other
    })
}

/// Notes that a user needs his session for as long as a process lives.
pub(crate) fn note(uid: u32, pid: u32) {
    let noted = fs::create_dir_all(LEFT).and_then(|()| fs::write(note_of((uid, pid)), ""));
    if let Err(e) = noted {
        tracing::warn!("cannot write to {LEFT}: {e}");
    }
}

fn note_of((uid, pid): (u32, u32)) -> PathBuf {
    Path::new(LEFT).join(format!("{uid}-{pid}"))
}

/// Makes the sessions that are missing, and ends those that nothing needs, for as long as the daemon runs.
pub async fn tend() {
    IS_TENDED.store(true, Ordering::Relaxed);
    let mut look = Look::default();
    loop {
        let next = spawn_blocking(move || Look::after(&look));
        look = next.await.unwrap_or_default();
        keep_each(&look.lacking).await;
        for (id, uid) in &look.needless {
            // A program that is about to arrive has no scope yet.
            if let Ok(_ending) = ENDING.try_write()
                && !wanted().contains_key(uid)
                && let Err(e) = call("TerminateSession", &(id,)).await
            {
                tracing::debug!("session {id} goes on: {e}");
            }
        }
        wanted().retain(|_, attempt| {
            Arc::get_mut(attempt).is_none_or(|failed| is_recent(*failed.get_mut()))
        });
        if look.is_idle && wanted().is_empty() {
            CHANGED.notified().await;
        }
        sleep(CHECK_EVERY).await;
    }
}

/// Who needs a session, and who has one.
#[derive(Debug, Default)]
struct Look {
    /// The users who need one, and have none.
    lacking: BTreeSet<u32>,
    /// The sessions that nothing needs, with their users.
    needless: Vec<(String, u32)>,
    /// The entries of [`LEFT`] whose number no task has. That is so for a moment when a keeper comes or goes.
    missed: BTreeSet<(u32, u32)>,
    /// Whether nobody needs one, or has one.
    is_idle: bool,
}

impl Look {
    /// Looks, and forgets the processes that were missed `before`, too. Blocks.
    fn after(before: &Self) -> Self {
        let (mut needing, mut missed) = (UserScope::users(), BTreeSet::new());
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let (uid, pid) = name.to_str()?.split_once('-')?;
            uid.parse().ok().zip(pid.parse().ok())
        };
        for left @ (uid, pid) in entries(LEFT).filter_map(parse) {
            if !proc::exists(pid) {
                if before.missed.contains(&left) {
                    let _ = fs::remove_file(note_of(left));
                    continue;
                }
                missed.insert(left);
            }
            needing.insert(uid);
        }
        let mut sessions = sessions();
        let having = BTreeSet::from_iter(sessions.iter().map(|(_, uid)| *uid));
        sessions.retain(|(_, uid)| !needing.contains(uid) && !would_lose_ipc(*uid));
        // With the note, the next looks need not search all processes.
        sessions.retain(|&(_, uid)| {
            in_scope_of_manager(uid)
                .inspect(|pid| note(uid, *pid))
                .is_none()
        });
        Self {
            lacking: &needing - &having,
            needless: sessions,
            missed,
            is_idle: needing.is_empty() && having.is_empty(),
        }
    }
}

fn entries(directory: &str) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// The IDs of the sessions that any run of this daemon has made, with their users.
fn sessions() -> Vec<(String, u32)> {
    let read = |entry: fs::DirEntry| {
        // Names with a dot are those of FIFOs, and of files that logind is writing.
        let id = entry.file_name().into_string().ok();
        let id = id.filter(|id| !id.contains('.'))?;
        let text = fs::read_to_string(entry.path()).ok()?;
        let value = |key| text.lines().find_map(|line| line.strip_prefix(key));
        let uid = value("UID=")?.parse().ok()?;
        (value("SERVICE=")? == SERVICE).then_some((id, uid))
    };
    entries(SESSIONS).filter_map(read).collect()
}

/// Whether a user has IPC objects that logind would remove. His programs on other nodes may use them, or those outside of sessions.
fn would_lose_ipc(uid: u32) -> bool {
    /// Entries of a directory that are looked at. If it has more, one of them may be his.
    const MAX_NAMES: usize = 4096;
    let has_name = |directory| {
        let mut all = entries(directory).enumerate();
        all.any(|(k, entry)| k == MAX_NAMES || entry.metadata().is_ok_and(|m| m.uid() == uid))
    };
    let has_id = |kind| {
        let text = fs::read_to_string(format!("/proc/sysvipc/{kind}")).unwrap_or_default();
        let mut rows = text.lines().map(str::split_whitespace);
        let column = rows.next().and_then(|mut row| row.position(|n| n == "uid"));
        column.is_some_and(|at| rows.any(|mut row| row.nth(at).map(str::parse) == Some(Ok(uid))))
    };
    uid >= FIRST_OF_PEOPLE
        && (["/dev/shm", "/dev/mqueue"].into_iter().any(has_name)
            || ["shm", "sem", "msg"].into_iter().any(has_id))
}

/// The process of a session that logind has not confirmed yet. It ends with this value.
struct Unconfirmed(Option<Child>);

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        // The daemon reaps all its children in one place. After that, the number may be another's.
        if let Some(child) = &mut self.0
            && matches!(child.try_wait(), Ok(None))
        {
            let _ = child.kill();
        }
    }
}

/// Starts the process of a session. It never reads its `input`.
fn start_leader(input: UnixStream) -> io::Result<(u32, Unconfirmed)> {
    match symlink("/bin/sleep", LEADER) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    let child = Command::new(LEADER)
        .arg0("sleep")
        .arg("infinity")
        .env_clear()
        .stdin(OwnedFd::from(input))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok((child.id(), Unconfirmed(Some(child))))
}

/// What logind is told about a session without a desktop or a seat.
#[derive(Debug, Default)]
pub(crate) struct NewSession<'a> {
    pub service: &'a str,
    pub kind: &'a str,
    pub class: &'a str,
    pub terminal: &'a str,
    pub is_remote: bool,
    pub host: &'a str,
}

impl NewSession<'_> {
    /// Makes it around the process `leader`. Returns the FIFO whose closing ends it.
    pub(crate) async fn create(
        &self,
        uid: u32,
        leader: u32,
        within: Duration,
    ) -> zbus::Result<OwnedFd> {
        type Created = (
            String,
            OwnedObjectPath,
            String,
            zvariant::OwnedFd,
            u32,
            String,
            u32,
            bool,
        );
        let Self {
            service,
            kind,
            class,
            terminal,
            is_remote,
            host,
        } = *self;
        let properties = Vec::<(&str, Value<'_>)>::new();
        let request = (
            uid, leader, service, kind, class, "", "", 0_u32, terminal, "", is_remote, "", host,
            properties,
        );
        let answer = call_within("CreateSession", &request, within).await?;
        let (_, _, _, fifo, ..): Created = answer.body().deserialize()?;
        Ok(fifo.into())
    }
}

/// Makes a session. Afterwards `/run/user/UID` exists.
async fn create(uid: u32) -> zbus::Result<()> {
    let (to_leader, input) = UnixStream::pair()?;
    let started = spawn_blocking(move || start_leader(input)).await;
    let (pid, mut leader) = started.map_err(io::Error::other)??;
    let session = NewSession {
        service: SERVICE,
        kind: "unspecified",
        class: "background-light",
        ..NewSession::default()
    };
    let fifo = session.create(uid, pid, ANSWER_IN).await?;
    // When this FIFO is closed, logind takes that for a logout. It stays open in the leader's input.
    sendmsg::<()>(
        to_leader.as_raw_fd(),
        &[IoSlice::new(b"\n")],
        &[ControlMessage::ScmRights(&[fifo.as_raw_fd()])],
        MsgFlags::MSG_NOSIGNAL,
        None,
    )
    .map_err(io::Error::from)?;
    leader.0 = None;
    Ok(())
}

/// Whether somebody has used the keyboard of this machine lately, as logind has told in the last seconds.
pub async fn is_seat_in_use() -> bool {
    const VALID: Duration = Duration::from_secs(5);
    static LAST: tokio::sync::Mutex<Option<(std::time::Instant, bool)>> =
        tokio::sync::Mutex::const_new(None);
    let mut last = LAST.lock().await;
    if let Some((_, is_used)) = last.filter(|last| last.0.elapsed() < VALID) {
        return is_used;
    }
    let is_idle = async {
        let (name, path) = (
            "org.freedesktop.login1",
            "/org/freedesktop/login1/seat/seat0",
        );
        let (interface, property) = (
            "org.freedesktop.DBus.Properties",
            ("org.freedesktop.login1.Seat", "IdleHint"),
        );
        let bus = user_scope::bus().await.ok()?;
        let answer = bus
            .call_method(Some(name), path, Some(interface), "Get", &property)
            .await
            .ok()?;
        bool::try_from(
            answer
                .body()
                .deserialize::<zbus::zvariant::OwnedValue>()
                .ok()?,
        )
        .ok()
    };
    let answer = timeout(Duration::from_secs(1), is_idle).await;
    let is_used = answer.map_or(last.is_some_and(|last| last.1), |is_idle| {
        is_idle == Some(false)
    });
    last.insert((std::time::Instant::now(), is_used)).1
}

/// Calls a method of logind.
pub(crate) async fn call<B>(method: &str, body: &B) -> zbus::Result<zbus::Message>
where
    B: serde::Serialize + DynamicType + Sync,
{
    call_within(method, body, ANSWER_IN).await
}

async fn call_within<B>(method: &str, body: &B, within: Duration) -> zbus::Result<zbus::Message>
where
    B: serde::Serialize + DynamicType + Sync,
{
    let ask = async {
        let (name, path) = ("org.freedesktop.login1", "/org/freedesktop/login1");
        let interface = "org.freedesktop.login1.Manager";
        let bus = user_scope::bus().await?;
        bus.call_method(Some(name), path, Some(interface), method, body)
            .await
    };
    timeout(within, ask).await.map_err(io::Error::from)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_cannot_make_a_cgroup_that_keeps_him() {
        let of = |unit| user_kept_by(&format!("/user.slice/user-7.slice/{unit}"));
        assert_eq!(of("session-3.scope"), Some(7));
        assert_eq!(of("unum-returned-7.scope"), Some(7));
        assert_eq!(of("unum-guests-7.scope"), None);
        assert_eq!(of("user@7.service/app.slice/session-3.scope"), None);
        assert_eq!(of("user@7.service/app.slice/unum-returned-7.scope"), None);
    }
}
