// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files, programs and units of this node.

pub mod ask;
pub mod haproxy;
pub mod images;
pub mod journal;

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
pub use unum_api::pods::LIB;

/// Only root can enter this and [`LIB`]. Secrets are here, in memory.
pub const RUN: &str = "/run/unum-pods";
/// Seconds for a program that is quick on an idle machine.
pub const SOON: u64 = 300;
pub const HOUR: u64 = 3600;

pub fn make_dir(path: impl Into<PathBuf>) -> Result<PathBuf> {
    let path = path.into();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&path)
        .with_context(|| format!("cannot create {}", path.display()))?;
    Ok(path)
}

pub fn names_in(directory: impl AsRef<Path>) -> impl Iterator<Item = String> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
}

/// A reader sees the old or the new contents. Returns whether they differ.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<bool> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(false);
    }
    let new = path.with_added_extension("new");
    fs::write(&new, bytes)
        .and_then(|()| fs::rename(new, path))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(true)
}

/// Keeps the other processes of this program away while the file is open.
pub fn lock(path: &Path) -> Result<File> {
    let file = File::create(path)?;
    file.lock()?;
    Ok(file)
}

/// Images take much CPU, so this thread and its children give up the priority of `ssid` or the agent.
pub fn be_ordinary() {
    let _ = rustix::process::setpriority_process(None, 0);
}

pub fn run(seconds: u64, words: &[&str]) -> Result<String> {
    feed(seconds, words, "")
}

/// Runs a program that reads all its input first. Returns its output, or fails with its message.
pub fn feed(seconds: u64, words: &[&str], input: &str) -> Result<String> {
    let mut command = Command::new("timeout");
    command
        .args(["--foreground", "--kill-after=5", &seconds.to_string()])
        .args(words);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    drop(
        child
            .stdin
            .take()
            .map(|mut to| to.write_all(input.as_bytes())),
    );
    let done = child.wait_with_output()?;
    let [said, complaint] =
        [&done.stdout, &done.stderr].map(|bytes| String::from_utf8_lossy(bytes).trim().to_owned());
    // podman says why a container did not start on its output.
    let cause = said.lines().chain(complaint.lines()).find_map(|line| {
        line.strip_prefix("starting container ")
            .or(line.strip_prefix("Error"))?
            .split_once(": ")
    });
    match (done.status.code(), cause) {
        (Some(0), _) => Ok(said),
        (Some(124), _) => bail!("{} took more than {seconds} s", words[0]),
        (_, Some((_, cause))) => bail!("{cause}"),
        _ => bail!("{}: {} {complaint}", words[0], done.status),
    }
}

/// What to do before this node can run pods.
pub fn lack() -> Option<String> {
    let needed = [
        ("podman", "bin/podman"),
        ("catatonit", "bin/catatonit"),
        ("haproxy", "sbin/haproxy"),
        ("nftables", "sbin/nft"),
    ];
    let missing = Vec::from_iter(
        needed
            .iter()
            .filter(|one| !Path::new("/usr").join(one.1).exists())
            .map(|one| one.0),
    );
    (!missing.is_empty()).then(|| {
        format!(
            "lacks packages: run `apt install {}` there",
            missing.join(" ")
        )
    })
}

/// A transient service. At a shutdown it ends after the drain, and before the network and volumes do.
pub struct Unit(pub String);

impl Unit {
    fn cgroup(&self) -> PathBuf {
        Path::new("/sys/fs/cgroup/system.slice").join(&self.0)
    }

    pub fn runs(&self) -> bool {
        self.cgroup().exists()
    }

    pub fn processes(&self) -> usize {
        fs::read_to_string(self.cgroup().join("cgroup.procs")).map_or(0, |all| all.lines().count())
    }

    pub fn reload(&self) -> Result<()> {
        run(SOON, &["systemctl", "reload", &self.0]).map(drop)
    }

    pub fn start(&self, properties: &[&str], command: &[&str]) -> Result<()> {
        let order = [
            "Before=ssid-drain.service",
            "After=network.target remote-fs.target",
            "KillMode=mixed",
        ];
        let mut words = vec![
            "systemd-run",
            "--quiet",
            "--collect",
            "--expand-environment=no",
            "--description",
            &self.0,
            "--unit",
            &self.0,
        ];
        words.extend(
            order
                .iter()
                .chain(properties)
                .flat_map(|property| ["-p", property]),
        );
        run(SOON, &[&words, command].concat()).map(drop)
    }

    /// Without a stop job, which at a shutdown would wait for the drain.
    pub fn end(&self) -> Result<()> {
        run(SOON, &["systemctl", "kill", "--kill-whom=main", &self.0]).map(drop)
    }
}
