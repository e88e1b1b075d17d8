// SPDX-License-Identifier: MIT OR Apache-2.0

//! A cluster of test VMs. `vm/cluster` creates and changes it. Commands reach its nodes through the agent channel of
//! `vm/`.

mod cpu;
mod faults;
mod software;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use unum_vm::client::{Client, Error, Event, Session};

use crate::harness::host::{self, Output, tail};

/// A node of the cluster under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Node(pub u16);

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// First node.
pub const N1: Node = Node(1);
/// Second node.
pub const N2: Node = Node(2);
/// Third node.
pub const N3: Node = Node(3);

/// Longest duration of an ordinary command in a VM.
pub const COMMAND: Duration = Duration::from_secs(60);
/// Longest time for building everything the first time, which may be the modules of three kernels, and for booting.
const UP: Duration = Duration::from_hours(1);
/// Directory for test programs in the VMs, on the disk.
pub const ON_DISK: &str = "/tests";
/// Directory for test programs, in memory.
pub const IN_MEMORY: &str = "/tmp/tests";
/// Directory for test programs, shared by all nodes.
pub const AT_HOME: &str = "/home/tests";
/// Exit status of ssictl when a request is refused.
pub const REFUSED: i32 = 5;
/// User ID of the ordinary user, who starts and moves the programs under test.
pub const USER: u32 = 1000;
/// Prefix that runs a command as another user, who is not an administrator.
pub const AS_USER: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";

/// The configuration of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// Number of nodes.
    pub nodes: u16,
    /// More arguments for `vm/cluster up`.
    pub options: Vec<&'static str>,
}

/// A running cluster. Dropping it shuts the VMs down. The script that starts the runner does that too, in case the
/// runner is killed.
pub struct Cluster {
    shape: Shape,
    name: String,
    top: PathBuf,
    client: Client,
    pushed: Mutex<HashSet<(Node, String)>>,
    /// Processes under test that belong to root.
    roots: Mutex<HashSet<u32>>,
    /// Whether pages are transferred only on request. A node that is started again loses this setting.
    lazy: AtomicBool,
    /// Size of each node's console log when it was last checked.
    heard: Mutex<HashMap<Node, u64>>,
}

impl Cluster {
    /// Whether a cluster of this name runs.
    pub(crate) fn exists(name: &str) -> bool {
        state(name).join("cluster.json").exists()
    }

    /// Takes over a cluster without starting it.
    pub(crate) fn named(name: &str, shape: Shape) -> Result<Self> {
        let top = top()?;
        Ok(Self {
            shape,
            name: name.into(),
            top,
            client: Client::new(state(name)),
            pushed: Mutex::default(),
            roots: Mutex::default(),
            lazy: AtomicBool::new(false),
            heard: Mutex::default(),
        })
    }

    /// Starts a cluster, and waits until its nodes are linked.
    pub fn up(name: &str, shape: Shape) -> Result<Self> {
        let cluster = Self::named(name, shape)?;
        let nodes = cluster.shape.nodes.to_string();
        let words: Vec<&str> = ["up", &nodes]
            .into_iter()
            .chain(cluster.shape.options.iter().copied())
            .collect();
        let output = cluster.verb(&words, UP)?;
        ensure!(
            output.status == 0,
            "vm/cluster up failed: {}",
            output.evidence()
        );
        if cluster.is_formed() {
            cluster.wait_linked(&cluster.nodes())?;
        }
        Ok(cluster)
    }

    /// Whether the nodes run the module and the daemon from the beginning.
    pub fn has_ssi(&self) -> bool {
        !self.has_one_of(&["--no-ssi", "--stock", "--grub"])
    }

    fn has_one_of(&self, options: &[&str]) -> bool {
        self.shape.options.iter().any(|o| options.contains(o))
    }

    /// Whether the machines form a cluster from the beginning.
    pub fn is_formed(&self) -> bool {
        self.has_ssi() && !self.shape.options.contains(&"--no-form")
    }

    /// Whether systemd starts the daemon.
    fn has_systemd(&self) -> bool {
        self.has_one_of(&["--systemd", "--stock", "--grub"])
    }

    /// Whether pages are transferred only on request.
    pub fn is_lazy(&self) -> bool {
        self.lazy.load(Ordering::Relaxed)
    }

    /// From now on pages are transferred only on request, one at a time.
    pub fn make_lazy(&self) -> Result<()> {
        self.reload("push=0 prefetch=1")?;
        self.lazy.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The configuration.
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    /// All nodes.
    pub fn nodes(&self) -> Vec<Node> {
        (1..=self.shape.nodes).map(Node).collect()
    }

    /// Prepares a `vm/cluster` command without starting it.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(self.top.join("vm/cluster"));
        command.args(words).env("CLUSTER", &self.name);
        command
    }

    fn verb(&self, words: &[&str], limit: Duration) -> Result<Output> {
        let output = host::run(self.command(words), b"", limit)?;
        let text = output.text();
        for line in text.lines().filter(|l| l.starts_with("booting again: ")) {
            eprintln!("cluster {}: {line}", self.name);
        }
        Ok(output)
    }

    fn plain_verb(&self, words: &[&str]) -> Result<String> {
        let output = self.verb(words, COMMAND)?;
        ensure!(
            output.status == 0,
            "vm/cluster {}: {}",
            words.join(" "),
            output.evidence()
        );
        Ok(output.text().trim_end().to_owned())
    }

    /// Runs a command on a node, directly through the agent there and without the product under test.
    pub fn exec(&self, node: Node, words: &[&str]) -> Result<Output> {
        self.exec_with(node, words, b"", COMMAND)
    }

    /// Like [`Cluster::exec`], with standard input and a time limit.
    pub fn exec_with(
        &self,
        node: Node,
        words: &[&str],
        input: &[u8],
        limit: Duration,
    ) -> Result<Output> {
        self.ask(node, "exec", words, input, limit)
    }

    /// Like [`Cluster::exec`], as the ordinary user.
    pub fn exec_as_user(&self, node: Node, words: &[&str], limit: Duration) -> Result<Output> {
        self.ask(node, "user", words, b"", limit)
    }

    /// Runs a command with standard input: as root with the verb `exec`, or as the ordinary user with `user`.
    pub(crate) fn ask(
        &self,
        node: Node,
        verb: &str,
        words: &[&str],
        input: &[u8],
        limit: Duration,
    ) -> Result<Output> {
        let all: Vec<&[u8]> = [verb, ""]
            .iter()
            .chain(words)
            .map(|word| word.as_bytes())
            .collect();
        let limit = host::stretched(limit);
        match self.client.request(node.0, &all, input, limit) {
            Ok(answer) => Ok(Output {
                status: answer.status.into(),
                stdout: answer.stdout,
                stderr: answer.stderr,
            }),
            // Reported as a failed command, like `vm/cluster exec` does.
            Err(Error::Gone(node)) => Ok(Output {
                status: 255,
                stdout: Vec::new(),
                stderr: format!("{node} does not run").into_bytes(),
            }),
            Err(Error::Silent(answer)) => bail!(
                "no end after {} s on {node}: {}\nstdout: {}\nstderr: {}",
                limit.as_secs(),
                words.join(" "),
                tail(&String::from_utf8_lossy(&answer.stdout)),
                tail(&String::from_utf8_lossy(&answer.stderr))
            ),
            Err(Error::Here(error)) => Err(error).with_context(|| format!("to {node}")),
        }
    }

    /// Starts a command on a node, as root or as the ordinary user, and does not wait for its end.
    pub fn start_command(
        &self,
        node: Node,
        as_user: bool,
        terminal: bool,
        words: &[&str],
        tell: impl FnMut(Event<'_>) + Send + 'static,
    ) -> Result<Session> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let started = self.client.start(node.0, as_user, terminal, &words, tell);
        started.with_context(|| format!("on {node}"))
    }

    /// Reads a file on a node; `None` if it does not exist. No process is started there.
    pub fn read(&self, node: Node, path: &str) -> Result<Option<String>> {
        let words = [b"read", path.as_bytes()];
        for _ in 0..20 {
            let answer = self
                .client
                .request(node.0, &words, b"", host::stretched(COMMAND));
            let answer = answer.with_context(|| format!("{path} on {node}"))?;
            // The kernel's 9P client fails with ENODATA if a file grows during a read at its end.
            if !answer.stderr.ends_with(b"(os error 61)\n") {
                let text = String::from_utf8_lossy(&answer.stdout);
                return Ok((answer.status == 0).then(|| text.into_owned()));
            }
        }
        bail!("{path} on {node}: each read fails with ENODATA")
    }

    /// Creates a file on a node, with its directories.
    pub fn write(&self, node: Node, path: &str, mode: u32, bytes: &[u8]) -> Result<()> {
        let mode = format!("{mode:o}");
        let words = [b"push", mode.as_bytes(), path.as_bytes()];
        let answer = self
            .client
            .request(node.0, &words, bytes, host::stretched(COMMAND));
        let answer = answer.with_context(|| format!("{path} on {node}"))?;
        let said = String::from_utf8_lossy(&answer.stderr);
        ensure!(answer.status == 0, "{path} on {node}: {said}");
        Ok(())
    }

    /// Records that this process belongs to root, so that root has to move it.
    pub fn note_root(&self, pid: u32) {
        locked(&self.roots).insert(pid);
    }

    /// Whether the process belongs to root.
    pub fn is_roots(&self, pid: u32) -> bool {
        locked(&self.roots).contains(&pid)
    }

    /// Runs a bash script on a node. It must succeed. Returns its output without trailing white space.
    pub fn sh(&self, node: Node, script: &str) -> Result<String> {
        let output = self.exec(node, &["bash", "-c", script])?;
        ensure!(
            output.status == 0,
            "on {node}: {script}\n{}",
            output.evidence()
        );
        Ok(output.text().trim_end().to_owned())
    }

    /// Runs `ssictl` on a node.
    pub fn ssictl(&self, node: Node, words: &[&str]) -> Result<Output> {
        self.ssictl_within(node, words, COMMAND)
    }

    /// Like [`Cluster::ssictl`], with a time limit.
    pub fn ssictl_within(&self, node: Node, words: &[&str], limit: Duration) -> Result<Output> {
        self.exec_with(node, &[&["ssictl"], words].concat(), b"", limit)
    }

    /// Runs `ssictl ... -o json`. It must succeed.
    pub fn ssictl_json(&self, node: Node, words: &[&str]) -> Result<Value> {
        let words: Vec<&str> = words.iter().copied().chain(["-o", "json"]).collect();
        let output = self.ssictl(node, &words)?;
        ensure!(
            output.status == 0,
            "ssictl {} on {node}: {}",
            words.join(" "),
            output.evidence()
        );
        serde_json::from_slice(&output.stdout).with_context(|| {
            format!(
                "ssictl {} on {node} gives no JSON: {}",
                words.join(" "),
                output.evidence()
            )
        })
    }

    /// Copies a file to a node, unless it was copied before.
    pub fn push(&self, node: Node, from: &Path, to: &str) -> Result<()> {
        let key = (node, to.to_owned());
        // The lock is held until the file is complete. A program that another test runs already could not be
        // overwritten.
        let mut pushed = locked(&self.pushed);
        if pushed.contains(&key) {
            return Ok(());
        }
        let bytes = fs::read(from).with_context(|| from.display().to_string())?;
        let mode = fs::metadata(from)?.permissions().mode() & 0o7777;
        self.write(node, to, mode, &bytes)?;
        pushed.insert(key);
        Ok(())
    }

    /// Copies a test program to the disks of the given nodes. Returns its path there.
    pub fn program(&self, kind: Kind, name: &str, nodes: &[Node]) -> Result<String> {
        self.program_in(ON_DISK, kind, name, nodes)
    }

    /// Like [`Cluster::program`], in another directory.
    pub fn program_in(
        &self,
        place: &str,
        kind: Kind,
        name: &str,
        nodes: &[Node],
    ) -> Result<String> {
        let from = match kind {
            Kind::Dynamic => self.top.join("build/guest/dynamic").join(name),
            Kind::Static => self.top.join("build/guest/static").join(name),
            Kind::Script => super::names::script(name)?,
        };
        ensure!(
            from.exists(),
            "{} does not exist; tests/run builds it",
            from.display()
        );
        let to = format!("{place}/{}/{name}", kind.folder());
        let common = place == AT_HOME;
        // Root may write to a file server's directories only there.
        let server = if self.has_one_of(&["--stock"]) {
            N3
        } else {
            N1
        };
        let nodes = if common { &[server] } else { nodes };
        self.on_all(nodes, |node| self.push(node, &from, &to))?;
        Ok(to)
    }

    /// Does the same on several nodes at the same time.
    pub fn on_all<T: Send>(
        &self,
        nodes: &[Node],
        work: impl Fn(Node) -> Result<T> + Sync,
    ) -> Result<Vec<T>> {
        thread::scope(|scope| {
            let work = &work;
            let running: Vec<_> = nodes
                .iter()
                .map(|&node| scope.spawn(move || work(node)))
                .collect();
            running
                .into_iter()
                .map(|one| {
                    one.join()
                        .unwrap_or_else(|_| bail!("a thread of the runner panicked"))
                })
                .collect()
        })
    }

    fn console_path(&self, node: Node) -> PathBuf {
        state(&self.name).join(format!("{node}/console.log"))
    }

    /// The kernel log of a node so far.
    pub fn console(&self, node: Node) -> Result<String> {
        let bytes = fs::read(self.console_path(node))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The path on this host of a file or directory in `/home`, which all nodes share.
    pub fn shared(&self, path: &str) -> PathBuf {
        state(&self.name).join(path.trim_start_matches('/'))
    }

    /// Like [`Cluster::check`], but only if a kernel has logged something since the last call.
    pub fn check_news(&self) -> Result<()> {
        let mut news = false;
        for node in self.nodes() {
            let size = fs::metadata(self.console_path(node))?.len();
            news |= locked(&self.heard).insert(node, size) != Some(size);
        }
        if news { self.check() } else { Ok(()) }
    }

    /// Checks that no kernel has reported a problem, and that none is tainted more than an unsigned module causes.
    pub fn check(&self) -> Result<()> {
        let output = self.verb(&["check"], COMMAND)?;
        ensure!(
            output.status == 0,
            "a kernel complains: {}",
            output.evidence()
        );
        Ok(())
    }

    /// Checks that no node has recorded an offence of another one. All nodes are honest.
    pub fn offences(&self) -> Result<()> {
        self.offences_on(&self.nodes())
    }

    /// Like [`Cluster::offences`], on some of the machines.
    pub fn offences_on(&self, nodes: &[Node]) -> Result<()> {
        for &node in nodes {
            let look = "grep -hE '\"event\":\"(started|offence|accused|quarantined)\"' /var/lib/ssid/audit/*.jsonl";
            let output = self.exec(node, &["bash", "-c", look])?;
            // A node without power cannot answer.
            if output.status == 255 {
                continue;
            }
            let text = output.text();
            let (starts, seen): (Vec<&str>, Vec<&str>) = text
                .lines()
                .partition(|line| line.contains("\"event\":\"started\""));
            ensure!(!starts.is_empty(), "{node} has no audit log");
            ensure!(seen.is_empty(), "{node} saw offences: {seen:?}");
        }
        Ok(())
    }

    /// Waits until each of `nodes` is linked with all the others.
    pub fn wait_linked(&self, nodes: &[Node]) -> Result<()> {
        host::eventually(Duration::from_secs(60), || {
            for &node in nodes {
                let output = self.ssictl(node, &["node", "ls", "-o", "json"])?;
                let Ok(list) = serde_json::from_slice::<Value>(&output.stdout) else {
                    return Ok(Some(format!(
                        "ssictl node ls on {node}: {}",
                        output.evidence()
                    )));
                };
                for &other in nodes {
                    if !crate::harness::ssictl::is_linked(&list, other) {
                        return Ok(Some(format!("{node} does not see {other}: {list}")));
                    }
                }
            }
            Ok(None)
        })
    }

    /// The last lines of the kernels' and daemons' logs, for the message of a failure.
    pub fn last_words(&self) -> String {
        let mut words = String::new();
        for node in self.nodes() {
            let console = self
                .console(node)
                .unwrap_or_else(|error| format!("({error:#})"));
            words += &end_of(&format!("console of {node}"), &console);
            if self.has_one_of(&["--no-ssi"]) {
                continue;
            }
            let log: &[&str] = if self.has_systemd() {
                &["journalctl", "-u", "ssid", "-n", "12", "--no-pager"]
            } else {
                &["tail", "-n", "12", "/var/log/ssid.log"]
            };
            if let Ok(output) = self.exec_with(node, log, b"", Duration::from_secs(10)) {
                words += &end_of(&format!("log of ssid on {node}"), &output.text());
            }
        }
        words
    }

    /// Shuts the cluster down, and keeps its logs under the name of a test. Returns their directory.
    pub fn down_after(self, test: &str) -> PathBuf {
        self.down();
        let last = state(&format!("{}.last", self.name));
        let kept = state(&format!("{}-{test}.last", self.name));
        // An earlier run may have left logs with this name.
        let _ = fs::remove_dir_all(&kept);
        match fs::rename(&last, &kept) {
            Ok(()) => kept,
            Err(_) => last,
        }
    }

    /// Shuts the cluster down. It is not an error if it is down already.
    pub fn down(&self) {
        if let Err(error) = self.verb(&["down"], Duration::from_secs(60)) {
            eprintln!("vm/cluster down: {error:#}");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.down();
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// Directory in which `vm/cluster` keeps the files of a cluster.
fn state(name: &str) -> PathBuf {
    let run = std::env::var_os("XDG_RUNTIME_DIR").filter(|run| !run.is_empty());
    PathBuf::from(run.unwrap_or("/run".into()))
        .join("unum")
        .join(name)
}

fn end_of(name: &str, text: &str) -> String {
    let from = text.lines().count().saturating_sub(12);
    let lines: Vec<&str> = text.lines().skip(from).collect();
    format!("{name}, end:\n  {}\n", lines.join("\n  "))
}

/// How a test program was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Position independent, with the C library of the system.
    Dynamic,
    /// Statically linked, without any library.
    Static,
    /// A script for an interpreter.
    Script,
}

impl Kind {
    fn folder(self) -> &'static str {
        match self {
            Kind::Dynamic => "dynamic",
            Kind::Static => "static",
            Kind::Script => "scripts",
        }
    }
}

/// The root directory of the source tree.
pub fn top() -> Result<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(here.parent().context("tests/ lies in the tree")?.to_owned())
}
