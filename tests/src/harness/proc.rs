// SPDX-License-Identifier: MIT OR Apache-2.0

//! A program under test. A parent process on its home node starts it and waits for it. The output is read as it
//! arrives.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use unum_vm::client::{Event, Session};

use crate::harness::cluster::{Cluster, Kind, N1, Node, ON_DISK};
use crate::harness::host::tail;

/// Exit status of the programs in tests/guest if all checks succeeded.
pub const PASSED: i32 = 33;
/// Directory of the files that tell a program to continue.
const WORDS: &str = "/run/tests";

/// What a program's standard streams are connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    /// `/dev/null`. The program then needs nothing from its home node.
    Null,
    /// Pipes.
    Pipe,
    /// A terminal.
    Terminal,
}

/// How a program ended, as reported to its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It exited with this status.
    Exit(i32),
    /// A signal killed it.
    Signal(i32),
}

/// The program to start, and its environment.
#[derive(Clone, Debug)]
pub struct Start<'a> {
    /// The home node.
    pub home: Node,
    /// A program of tests/guest. `None` if `words` begins with a program of the system.
    pub program: Option<(Kind, &'a str)>,
    /// Directory of that program.
    pub place: &'a str,
    /// Arguments.
    pub words: Vec<&'a str>,
    /// Standard streams.
    pub io: Io,
    /// Whether the parent also reports when the program is stopped.
    pub watch: bool,
    /// Whether it runs as root instead of the ordinary user.
    pub root: bool,
}

impl<'a> Start<'a> {
    /// A dynamically linked program of tests/guest, on n1 and with pipes. `line` is its name and arguments.
    pub fn guest(line: &'a str) -> Self {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();
        Self {
            home: N1,
            program: Some((Kind::Dynamic, name)),
            place: ON_DISK,
            words: words.collect(),
            io: Io::Pipe,
            watch: false,
            root: false,
        }
    }

    /// A program of the system, on n1 and with pipes.
    pub fn system(words: &[&'a str]) -> Self {
        Self {
            home: N1,
            program: None,
            place: ON_DISK,
            words: words.to_vec(),
            io: Io::Pipe,
            watch: false,
            root: false,
        }
    }

    /// Uses the statically linked version.
    pub fn fixed(mut self) -> Self {
        self.program = self.program.map(|(_, name)| (Kind::Static, name));
        self
    }

    /// Sets the standard streams.
    pub fn io(mut self, io: Io) -> Self {
        self.io = io;
        self
    }

    /// Sets the home node.
    pub fn home(mut self, home: Node) -> Self {
        self.home = home;
        self
    }

    /// Sets the directory of the program.
    pub fn place(mut self, place: &'a str) -> Self {
        self.place = place;
        self
    }

    /// Runs the program as root, for operations that a user may not do.
    pub fn root(mut self) -> Self {
        self.root = true;
        self
    }

    /// Makes the parent report stops.
    pub fn watched(mut self) -> Self {
        self.watch = true;
        self
    }
}

/// Received output, with the time at which each line was complete.
#[derive(Default)]
struct Stream {
    text: String,
    lines: Vec<(Instant, String)>,
    partial: Vec<u8>,
}

#[derive(Default)]
struct Streams {
    out: Stream,
    err: Stream,
    /// The parent has ended, or the home node is gone.
    over: bool,
}

impl Streams {
    fn end(&self) -> Option<End> {
        let mut lines = self.err.lines.iter().chain(&self.out.lines);
        lines.find_map(|(_, line)| {
            let (kind, number) = line.strip_prefix("@launch ")?.split_once(' ')?;
            let number = number.split(' ').next()?.parse().ok()?;
            match kind {
                "exit" => Some(End::Exit(number)),
                "signal" => Some(End::Signal(number)),
                _ => None,
            }
        })
    }
}

#[derive(Default)]
struct Shared {
    streams: Mutex<Streams>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Streams> {
        self.streams
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn take(&self, event: Event<'_>) {
        let mut streams = self.lock();
        match event {
            Event::Stdout(bytes) => streams.out.take(bytes),
            Event::Stderr(bytes) => streams.err.take(bytes),
            Event::End(_) => streams.over = true,
        }
        drop(streams);
        self.changed.notify_all();
    }
}

impl Stream {
    fn take(&mut self, bytes: &[u8]) {
        self.text.push_str(&String::from_utf8_lossy(bytes));
        for &byte in bytes {
            if byte == b'\n' {
                let line = String::from_utf8_lossy(&self.partial)
                    .trim_end_matches('\r')
                    .to_owned();
                self.lines.push((Instant::now(), line));
                self.partial.clear();
            } else {
                self.partial.push(byte);
            }
        }
    }
}

/// A program that was started.
pub struct Proc<'c> {
    cluster: &'c Cluster,
    home: Node,
    pid: u32,
    go: String,
    told: u32,
    /// The command that runs the parent; `None` after its end.
    session: Option<Session>,
    shared: Arc<Shared>,
    over: bool,
}

static COUNT: AtomicU32 = AtomicU32::new(0);

impl<'c> Proc<'c> {
    /// Starts a program. Returns when its parent has reported the process ID.
    pub fn start(cluster: &'c Cluster, start: &Start<'_>) -> Result<Self> {
        let nodes = cluster.nodes();
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let go = format!("{WORDS}/{number}");
        let launch = cluster.program(Kind::Static, "launch", &[start.home])?;
        let path = match start.program {
            // The same file exists on all nodes, so its pages need not be transferred, and exec finds it.
            Some((kind, name)) => Some(cluster.program_in(start.place, kind, name, &nodes)?),
            None => None,
        };
        let mut words = vec![launch.as_str(), "-g", &go];
        if start.io == Io::Null {
            words.push("-n");
        }
        if start.watch {
            words.push("-w");
        }
        words.extend(path.as_deref());
        words.extend(&start.words);

        let shared = Arc::new(Shared::default());
        let heard = Arc::clone(&shared);
        let terminal = start.io == Io::Terminal;
        let tell = move |event: Event<'_>| heard.take(event);
        let session = cluster.start_command(start.home, !start.root, terminal, &words, tell)?;
        let mut started = Self {
            cluster,
            home: start.home,
            pid: 0,
            go,
            told: 0,
            session: Some(session),
            shared,
            over: false,
        };
        let line = started.wait_report("@launch pid ", Duration::from_secs(60))?;
        started.pid = line.parse().with_context(|| format!("no PID: {line}"))?;
        if start.root {
            cluster.note_root(started.pid);
        }
        Ok(started)
    }

    /// The process ID. It is the same on all nodes and never changes.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// The home node.
    pub fn home(&self) -> Node {
        self.home
    }

    /// The cluster on which the program runs.
    pub fn cluster(&self) -> &'c Cluster {
        self.cluster
    }

    /// Waits until `found` returns a result for the streams.
    fn wait<T>(
        &self,
        what: &str,
        limit: Duration,
        mut found: impl FnMut(&Streams) -> Option<T>,
    ) -> Result<T> {
        let limit = crate::harness::host::stretched(limit);
        let end = Instant::now() + limit;
        let mut streams = self.shared.lock();
        loop {
            if let Some(answer) = found(&streams) {
                return Ok(answer);
            }
            let left = end.saturating_duration_since(Instant::now());
            let silent = streams.over;
            if left.is_zero() || silent {
                drop(streams);
                let why = if silent {
                    "the program's streams ended"
                } else {
                    "nothing more came"
                };
                bail!(
                    "no {what} within {} s ({why})\n{}",
                    limit.as_secs(),
                    self.evidence()
                );
            }
            streams = self
                .shared
                .changed
                .wait_timeout(streams, left.min(Duration::from_millis(500)))
                .map_or_else(|poisoned| poisoned.into_inner().0, |(guard, _)| guard);
        }
    }

    /// Waits until the parent has printed a line that begins with `prefix`. Returns the rest of the line.
    pub fn wait_report(&self, prefix: &str, limit: Duration) -> Result<String> {
        self.wait(&format!("`{prefix}`"), limit, |streams| {
            streams
                .err
                .lines
                .iter()
                .chain(&streams.out.lines)
                .find_map(|(_, line)| line.strip_prefix(prefix))
                .map(str::to_owned)
        })
    }

    /// Waits for a line of output that contains `text`, and returns it.
    pub fn wait_line(&self, text: &str, limit: Duration) -> Result<String> {
        self.wait(&format!("`{text}` in its output"), limit, |streams| {
            streams
                .out
                .lines
                .iter()
                .find(|(_, line)| line.contains(text))
                .map(|(_, line)| line.clone())
        })
    }

    /// Waits until the program has printed at least `count` lines that contain `text`.
    pub fn wait_lines_with(&self, text: &str, count: usize, limit: Duration) -> Result<()> {
        self.wait(&format!("{count} times `{text}`"), limit, |streams| {
            let with = streams
                .out
                .lines
                .iter()
                .filter(|(_, line)| line.contains(text));
            (with.count() >= count).then_some(())
        })
    }

    /// Waits until the program has printed more than `count` lines.
    pub fn wait_lines(&self, count: usize, limit: Duration) -> Result<()> {
        self.wait(&format!("{count} lines"), limit, |streams| {
            (streams.out.lines.len() > count).then_some(())
        })
    }

    /// Waits until the program prints READY.
    pub fn ready(&self) -> Result<()> {
        self.wait_line("READY", Duration::from_secs(60)).map(drop)
    }

    /// The lines of output so far, each with the time at which it arrived.
    pub fn lines(&self) -> Vec<(Instant, String)> {
        self.shared.lock().out.lines.clone()
    }

    /// The output so far.
    pub fn output(&self) -> String {
        self.shared.lock().out.text.clone()
    }

    /// Creates the file for which the program waits, on all nodes.
    pub fn tell(&mut self) -> Result<()> {
        let nodes = self.cluster.nodes();
        self.tell_on(&nodes)
    }

    /// Like [`Proc::tell`], when some nodes cannot be reached.
    pub fn tell_on(&mut self, nodes: &[Node]) -> Result<()> {
        self.told += 1;
        let word = format!("{}.{}", self.go, self.told);
        self.cluster
            .on_all(nodes, |node| self.cluster.write(node, &word, 0o644, b""))
            .map(drop)
    }

    /// Counts the files from 1 again, under another name.
    pub fn restart_words(&mut self, name: &str) {
        self.go = format!("{}.{name}", self.go);
        self.told = 0;
    }

    /// Writes to its terminal or its standard input.
    pub fn input(&mut self, bytes: &[u8]) -> Result<()> {
        let session = self.session.as_mut().context("it has ended")?;
        Ok(session.input(bytes)?)
    }

    /// Closes its standard input.
    pub fn close_input(&mut self) -> Result<()> {
        let session = self.session.as_mut().context("it has ended")?;
        Ok(session.close_input()?)
    }

    /// How the program ended, if its parent has reported that.
    pub fn end(&self) -> Option<End> {
        self.shared.lock().end()
    }

    /// Waits until the parent reports the end of the program.
    pub fn wait_end(&mut self, limit: Duration) -> Result<End> {
        let end = self.wait("end of the program", limit, Streams::end)?;
        self.over = true;
        let limit = Duration::from_secs(30);
        self.wait("end of its parent", limit, |streams| {
            streams.over.then_some(())
        })?;
        self.session = None;
        Ok(end)
    }

    /// Records that the home node has lost power. The process no longer exists, so it must not be killed at the end of
    /// the test: another process may have its number by then.
    pub fn lost(&mut self) {
        self.over = true;
        self.session = None;
    }

    /// Tells the program to check its state. It must pass.
    pub fn must_pass(&mut self) -> Result<()> {
        self.tell()?;
        self.must_end(End::Exit(PASSED))
    }

    /// Waits for the end of the program, which must be `want`.
    pub fn must_end(&mut self, want: End) -> Result<()> {
        let end = self.wait_end(Duration::from_secs(60))?;
        ensure!(
            end == want,
            "its parent saw {end:?}, not {want:?}\n{}",
            self.evidence()
        );
        Ok(())
    }

    /// The output of the program and its parent, its own error message, and what each kernel reports about it.
    pub fn evidence(&self) -> String {
        let look = format!(
            "cat {}.failed 2>/dev/null && echo says the program itself
            cd /proc/{}/task 2>/dev/null || exit 0
            for task in *; do
                echo \"task $task: $(grep State: $task/status) in $(cat $task/wchan) call $(cat $task/syscall)\"
                sed 's/^/    /' $task/stack
            done | head -n 40",
            self.go, self.pid
        );
        let seen: String = self
            .cluster
            .nodes()
            .into_iter()
            .filter_map(|node| {
                let limit = Duration::from_secs(10);
                let output = self
                    .cluster
                    .exec_with(node, &["bash", "-c", &look], b"", limit)
                    .ok()?;
                let text = output.text();
                (!text.trim().is_empty()).then(|| format!("on {node}:\n{}\n", tail(&text)))
            })
            .collect();
        let streams = self.shared.lock();
        format!(
            "pid {}, output:\n{}\nits parent:\n{}\n{seen}",
            self.pid,
            tail(&streams.out.text),
            tail(&streams.err.text)
        )
    }
}

impl Drop for Proc<'_> {
    fn drop(&mut self) {
        // With `KEEP`, the developer wants to examine a failed program.
        if self.over || std::env::var_os("KEEP").is_some() {
            return;
        }
        // Cleans up after a failure. If something does not work here, the next test will notice it.
        if self.pid > 0 {
            let pid = self.pid.to_string();
            for node in self.cluster.nodes() {
                let limit = Duration::from_secs(10);
                let kill = ["/bin/kill", "-9", &pid];
                let _ = self.cluster.exec_with(node, &kill, b"", limit);
            }
        }
    }
}
