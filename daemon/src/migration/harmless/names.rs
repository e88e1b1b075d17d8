// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the local files that a job names: in its working directory, arguments, environment or script. Paths are looked up with its
//! mounts and its rights.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use memchr::memmem;
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, Statx, StatxFlags, openat2, statx,
};
use unum_api::failure::Failure;

use super::{EVERYWHERE, SOFTWARE, STREAMS, SYSTEM, is_below, stays};
use crate::process::{mounts, proc};
use crate::sys::FileUser;
use crate::worker::{Worker, marshal};

/// A job that names more paths stays.
const MAX_PATHS: usize = 4096;
/// How many scripts of a process are read, and how much of each.
const MAX_SCRIPTS: usize = 8;
const MAX_SCRIPT_BYTES: u64 = 1 << 20;
/// Programs whose first argument may be a script, without the digits of their versions.
const INTERPRETERS: [&str; 11] = [
    "sh", "bash", "dash", "zsh", "python", "perl", "ruby", "node", "julia", "R", "Rscript",
];
/// Commands that start parallel jobs themselves, or that act on their machine.
const AT_HOME: [&str; 17] = [
    "cmake", "cargo", "mktemp", "make", "gmake", "ninja", "xargs", "parallel", "sudo", "su",
    "flock", "mkfifo", "taskset", "ssh", "docker", "podman", "ssictl",
];
/// How a compiler is asked for code that depends on the CPU of its node.
const FOR_THIS_CPU: &str = "=native";
/// Signs that a script appends to a file. They count only where its home cannot make the appends, so that lines would be lost.
const APPENDS: [&str; 15] = [
    "\"a\", enc",
    "'a', enc",
    "\"ab\"",
    "'ab'",
    "\"a+\"",
    "'a+'",
    "\">>",
    "'>>",
    "tee -a",
    "tee\0-a",
    "\"a\")",
    "'a')",
    "append=T",
    "append = T",
    "O_APPEND",
];
/// Beginnings of variables that every job of a login, of make or of parallel has.
const OF_SESSION: [&str; 17] = [
    "_=",
    "OLDPWD=",
    "MAIL=",
    "SSH_",
    "XDG_RUNTIME_DIR=",
    "XDG_DATA_DIRS=",
    "DBUS_",
    "TMUX",
    "KRB5CCNAME=",
    "XAUTHORITY=",
    "GPG_",
    "SUDO_",
    "VSCODE_",
    "MAKEFLAGS=",
    "MFLAGS=",
    "PARALLEL_",
    "TERMCAP=",
];

/// What other nodes have of a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sharing {
    Local,
    Shared,
    /// It is shared, and the module forwards appends. NFS 4.0 cannot open a file by its handle, which that takes.
    WithAppends,
}

impl Sharing {
    fn of(mount: &mounts::Mounted) -> Self {
        let is_nfs = ["nfs", "nfs4"].contains(&&*mount.fs_type);
        if is_nfs && !mount.options.split(',').any(|one| one == "vers=4.0") {
            Self::WithAppends
        } else if mount.is_shared() {
            Self::Shared
        } else {
            Self::Local
        }
    }
}

/// How the processes of one job, or the jobs of one parent, see files.
#[derive(Clone, Debug)]
pub struct Names {
    pub(super) pid: u32,
    user: FileUser,
    root: Arc<File>,
    /// By the number of a mount.
    mounts: HashMap<u64, Sharing>,
    /// Whether a host would append by itself to one of the shared file systems that were seen so far.
    may_lose_appends: bool,
    harmless: HashSet<PathBuf>,
}

marshal!(Names {
    pid,
    user,
    root,
    mounts,
    may_lose_appends,
    harmless
});
marshal!(Sharing, |this, to| to.slice(&[*this as u8]), |from| {
    let all = [Self::Local, Self::Shared, Self::WithAppends];
    all.get(usize::from(*from.slice()?.first()?)).copied()
});

/// The parts of a text that may be paths or commands.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let all = text.split(|b| b"\0 \t\r\n\"'`=:,;<>|&()[]@".contains(b));
    all.filter_map(|word| match word {
        [b'/', b'/', b'/', ..] => Some(word),
        [] | [b'/', b'/' | b'*', ..] | [b'/'] => None,
        [b'-', ..] => word.get(word.iter().position(|b| b"./".contains(b))?..),
        _ => Some(word),
    })
}

fn command(word: &[u8]) -> &str {
    let word = str::from_utf8(word).unwrap_or_default();
    word.rsplit("/bin/").next().unwrap_or_default()
}

/// Checks a command line, or the text of a script. Returns the first sign that it appends.
fn judge_text(text: &[u8], is_shell: bool) -> Result<Option<&'static str>, Failure> {
    let mut appends = None;
    let lines = text.split(|b| *b == b'\n');
    for line in lines.filter(|line| !line.trim_ascii_start().starts_with(b"#")) {
        if let Some(name) = words(line)
            .map(command)
            .find(|name| is_shell && AT_HOME.contains(name))
        {
            return Err(stays(format!("it may run {name}")));
        }
        if memmem::find(line, FOR_THIS_CPU.as_bytes()).is_some() {
            return Err(differs(FOR_THIS_CPU));
        }
        let mut signs = APPENDS.into_iter().chain(is_shell.then_some(">>"));
        appends =
            appends.or_else(|| signs.find(|sign| memmem::find(line, sign.as_bytes()).is_some()));
    }
    Ok(appends)
}

fn differs(sign: &str) -> Failure {
    stays(format!("`{sign}` may have another effect on another node"))
}

/// Replaces `~` or a variable at the beginning of a word.
fn expanded(word: &[u8], environment: &[u8]) -> PathBuf {
    let (first, rest) = word.split_at(word.iter().position(|b| *b == b'/').unwrap_or(word.len()));
    let name = match first {
        b"~" => &b"HOME"[..],
        [b'$', b'{', name @ .., b'}'] | [b'$', name @ ..] => name,
        _ => return proc::path(word),
    };
    let value = environment
        .split(|b| *b == 0)
        .find_map(|one| one.strip_prefix(name)?.strip_prefix(b"="));
    proc::path(&[value.unwrap_or(first), rest].concat())
}

fn link(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn status(file: &OwnedFd) -> Option<Statx> {
    let wanted = StatxFlags::MNT_ID
        | StatxFlags::TYPE
        | StatxFlags::MODE
        | StatxFlags::UID
        | StatxFlags::GID;
    statx(
        file,
        "",
        AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC,
        wanted,
    )
    .ok()
}

impl Names {
    /// As this process sees them. `forwards_appends`: the modules of all nodes can do that.
    ///
    /// # Errors
    /// When it has ended.
    pub fn of(pid: u32, forwards_appends: bool) -> Result<Self, Failure> {
        let root = rustix::fs::open(
            proc::living(pid).join("root"),
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
        );
        let (root, user) = root
            .ok()
            .zip(proc::file_user(pid))
            .ok_or(Failure::NoProcess(pid))?;
        Ok(Self {
            pid,
            user,
            root: Arc::new(root.into()),
            mounts: HashMap::new(),
            may_lose_appends: !forwards_appends,
            harmless: HashSet::new(),
        })
    }

    /// The user of that process.
    pub fn uid(&self) -> u32 {
        self.user.uid
    }

    /// Whether other nodes can have the mount with this number.
    pub(super) fn is_shared(&mut self, mount: u64) -> bool {
        // A file may have been opened before its session got mounts of its own.
        for viewer in [self.pid, 1] {
            if !self.mounts.contains_key(&mount) {
                let all = mounts::of(viewer);
                self.mounts
                    .extend(all.iter().map(|m| (m.id, Sharing::of(m))));
            }
        }
        let sharing = *self.mounts.get(&mount).unwrap_or(&Sharing::Local);
        self.may_lose_appends |= sharing == Sharing::Shared;
        sharing != Sharing::Local
    }

    fn open(&self, path: &Path, more: OFlags) -> Option<OwnedFd> {
        let flags = OFlags::PATH | OFlags::CLOEXEC | more;
        openat2(
            &self.root,
            path,
            flags,
            Mode::empty(),
            ResolveFlags::IN_ROOT,
        )
        .ok()
    }

    /// Whether a path leads to a file of this node, or would create one. Installed software does not count.
    pub(super) fn is_local(&mut self, path: &Path) -> bool {
        for above in path.ancestors().filter(|above| above.parent().is_some()) {
            if self.harmless.contains(above) || is_below(above, &EVERYWHERE) {
                break;
            }
            if self.open(above, OFlags::NOFOLLOW).is_none() {
                continue;
            }
            // A link to nothing may lead anywhere.
            if self
                .open(above, OFlags::empty())
                .and_then(|file| self.is_common(&file))
                != Some(true)
            {
                return true;
            }
            self.harmless.insert(above.to_owned());
            break;
        }
        false
    }

    fn is_common(&mut self, file: &OwnedFd) -> Option<bool> {
        let found = status(file)?;
        if self.is_shared(found.stx_mnt_id) {
            let kind = FileType::from_raw_mode(found.stx_mode.into());
            return Some(kind.is_file() || kind.is_dir());
        }
        let is_member = found.stx_gid == self.user.gid || self.user.groups.contains(&found.stx_gid);
        let may_write =
            found.stx_uid != 0 || found.stx_mode & if is_member { 0o22 } else { 0o2 } != 0;
        Some(!may_write && is_below(&fs::read_link(link(file)).ok()?, &SOFTWARE))
    }

    /// The text of a script. Installed ones are trusted to clean up their temporary files.
    fn script(&self, path: &Path, is_interpreted: bool) -> Option<Vec<u8>> {
        let found = self.open(path, OFlags::empty())?;
        let (link, mut text, mode) = (link(&found), Vec::new(), status(&found)?.stx_mode);
        let may_run =
            FileType::from_raw_mode(mode.into()).is_file() && (is_interpreted || mode & 0o111 != 0);
        if !may_run || is_below(&fs::read_link(&link).ok()?, &["/usr"]) {
            return None;
        }
        File::open(link)
            .ok()?
            .take(MAX_SCRIPT_BYTES)
            .read_to_end(&mut text)
            .ok()?;
        (!text.contains(&0)).then_some(text)
    }

    /// Begins a request for that user.
    pub(super) fn worker(&self) -> Worker {
        Worker::new(self.user.clone())
    }

    /// Checks what a process names.
    pub(super) fn judge(&mut self, worker: &Worker, pid: u32) -> Result<(), Failure> {
        let directory = proc::living(pid);
        let read = |name| fs::read(directory.join(name)).map_err(|_| Failure::NoProcess(pid));
        let (line, environment) = (read("cmdline")?, read("environ")?);
        let cwd = proc::working_directory(pid).ok_or_else(|| stays("its directory is gone"))?;
        if self.harmless.len() > MAX_PATHS {
            self.harmless.clear();
        }
        let job = (self.clone(), proc::path(&cwd), line, environment);
        let (verdict, names) = worker.call(job, |(mut names, cwd, line, environment)| {
            (names.judge_texts(&cwd, &line, &environment), names)
        })?;
        *self = names;
        verdict
    }

    fn judge_texts(&mut self, cwd: &Path, line: &[u8], environment: &[u8]) -> Result<(), Failure> {
        if self.is_local(cwd) {
            return Err(stays(format!(
                "it works in the local directory {}",
                cwd.display()
            )));
        }
        let mut appends = judge_text(line, true)?;
        let functions = environment
            .split(|b| *b == 0)
            .filter(|one| one.starts_with(b"BASH_FUNC_"));
        for text in functions {
            appends = appends.or(judge_text(text, true)?);
        }
        let arguments = line.split(|b| *b == 0).skip(1);
        if arguments.clone().any(|one| one == b"/") {
            return Err(stays("it names the local path /"));
        }
        let program = line
            .split(|b| *b == 0)
            .next()
            .map_or("", command)
            .trim_start_matches('-');
        if INTERPRETERS.contains(&program)
            && program.ends_with("sh")
            && arguments.clone().flat_map(words).next().is_none()
        {
            return Err(stays("it is a shell whose commands are not known"));
        }
        let within = |word: &[u8]| cwd.join(expanded(word, environment));
        let mut scripts = Vec::new();
        // What follows a shell's command are its data, unless that starts another shell.
        let shells = words(line)
            .filter(|word| INTERPRETERS[..4].contains(&command(word)))
            .count();
        let has_command = shells < 2 && arguments.clone().any(|one| one == b"-c");
        // Options and their values may stand between an interpreter and its script.
        let mut interpreter = None;
        for (before, word) in words(line).zip(words(line).skip(1)).take(MAX_PATHS) {
            let before = command(before).trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
            interpreter = INTERPRETERS
                .into_iter()
                .find(|name| *name == before)
                .or(interpreter);
            let is_interpreted = interpreter
                .is_some_and(|name| !name.ends_with("sh") || name == before || !has_command);
            if scripts.len() < MAX_SCRIPTS
                && let Some(text) = self.script(&within(word), is_interpreted)
            {
                let first = text
                    .split(|b| *b == b'\n')
                    .next()
                    .filter(|first| first.starts_with(b"#!"));
                let is_shell = first.map_or(
                    interpreter.take().is_some_and(|name| name.ends_with("sh")),
                    |first| words(first).any(|word| word.ends_with(b"sh")),
                );
                appends = appends.or(judge_text(&text, is_shell)?);
                scripts.push(text);
            }
        }
        let named = arguments.clone().flat_map(words).map(within);
        let is_its_own = |one: &&[u8]| {
            *one != b"TMPDIR=/tmp"
                && !OF_SESSION
                    .iter()
                    .any(|name| one.starts_with(name.as_bytes()))
        };
        let texts = environment
            .split(|b| *b == 0)
            .filter(is_its_own)
            .chain(scripts.iter().map(Vec::as_slice));
        // An argument may be a path with spaces.
        let found = texts
            .flat_map(words)
            .chain(arguments)
            .map(|word| expanded(word, environment));
        let paths: HashSet<_> = found
            .filter(|path| path.is_absolute() && !is_below(path, &SYSTEM))
            .chain(named)
            .collect();
        if paths.len() > MAX_PATHS {
            return Err(stays(format!("it names more than {MAX_PATHS} paths")));
        }
        match paths
            .iter()
            .find(|path| is_below(path, &STREAMS) || self.is_local(path))
        {
            Some(path) => Err(stays(format!("it names the local path {}", path.display()))),
            None => appends
                .filter(|_| self.may_lose_appends)
                .map_or(Ok(()), |sign| Err(differs(sign))),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_are_found_in_options_and_commands() {
        let text = b"cc -O2 -I/a -I../b --out=/c 2>/d open('/e') 1 / 2 http://f/g ${H}/i";
        let found = Vec::from_iter(words(text).filter(|word| word.contains(&b'/')));
        assert_eq!(found.join(&b' '), b"/a ../b /c /d /e ${H}/i");
    }

    #[test]
    fn a_job_that_starts_jobs_stays_and_appends_are_found() {
        for text in ["sh\0-c\0cd a && /usr/bin/make", "cc -march=native"] {
            assert!(judge_text(text.as_bytes(), true).is_err(), "{text}");
        }
        assert_eq!(judge_text(b"echo a >>log\ntrue", true), Ok(Some(">>")));
        assert_eq!(judge_text(b"open(f, 'a')", false), Ok(Some("'a')")));
        assert_eq!(
            judge_text(b"# make it\ncc make.c src/parallel >log", true),
            Ok(None)
        );
    }

    #[test]
    fn appends_are_forwarded_on_nfs_that_opens_by_handles() {
        let of =
            |rest| Sharing::of(&mounts::parse(format!("9 1 0:5 / /h rw - {rest}\n").as_bytes())[0]);
        assert_eq!(of("nfs s:/h rw,vers=3"), Sharing::WithAppends);
        assert_eq!(of("nfs4 s:/h rw,vers=4.2"), Sharing::WithAppends);
        assert_eq!(of("nfs4 s:/h rw,vers=4.0,hard"), Sharing::Shared);
        assert_eq!(of("ceph s:/h rw"), Sharing::Shared);
        assert_eq!(of("ext4 /dev/a rw"), Sharing::Local);
    }

    #[test]
    fn a_path_may_begin_with_a_variable() {
        let all = ["~/a", "$T/a", "${T}", "$U/a"]
            .map(|word| expanded(word.as_bytes(), b"TT=x\0T=/t\0HOME=/h"));
        assert_eq!(all, ["/h/a", "/t/a", "/t", "$U/a"].map(PathBuf::from));
    }

    proptest! {
        #[test]
        fn no_text_does_harm(text in prop::collection::vec(prop::sample::select(&b"-/.a= \0\xff"[..]), 0..40)) {
            prop_assert!(words(&text).all(|word| !word.is_empty() && command(word).len() <= word.len()));
        }
    }
}
