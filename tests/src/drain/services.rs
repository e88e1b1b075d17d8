// SPDX-License-Identifier: MIT OR Apache-2.0

//! Services leave in a drain, and systemd starts no second copy of them.

use anyhow::{Context, Result, ensure};

use super::{Counter, SHUT_DOWN, drain, end_jobs, find, spawn};
use crate::harness::cluster::{Cluster, Kind, N1, N2, Node};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};

/// The program of the services, in a place that outlives a reboot.
const SCRIPT: &str = "/usr/local/lib/counter.py";

/// Services without a main process, each with its own settings. Their commands end them by the PID in a file.
const LEGACY: [(Manager, &str, &str); 3] = [
    (Manager::System, "legacy-a", "User=user"),
    (
        Manager::System,
        "legacy-b",
        "User=user\nRemainAfterExit=yes",
    ),
    (Manager::User, "legacy-c", ""),
];

/// A service manager, on n1 unless another node is named.
#[derive(Clone, Copy)]
pub(super) enum Manager {
    System,
    User,
}

impl Manager {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::User => "user",
        }
    }

    fn systemctl(self, cluster: &Cluster, words: &str) -> Result<String> {
        self.systemctl_on(cluster, N1, words)
    }

    /// Waits until a unit has this process, and its own commands.
    pub(super) fn must_supervise(
        self,
        cluster: &Cluster,
        on: Node,
        unit: &str,
        pid: u32,
    ) -> Result<()> {
        eventually(SHUT_DOWN, || {
            let cgroup = cluster.sh(on, &format!("sleep 1; cat /proc/{pid}/cgroup"))?;
            if !cgroup.ends_with(&format!("/{unit}.service")) {
                return Ok(Some(format!("on {on}, {pid} is in {cgroup}")));
            }
            let shown =
                self.systemctl_on(cluster, on, &format!("show -p SubState,ExecStart {unit}"))?;
            Ok((!shown.contains("=running") || shown.contains("anchor")).then_some(shown))
        })
    }

    pub(super) fn systemctl_on(self, cluster: &Cluster, on: Node, words: &str) -> Result<String> {
        let of_user = "XDG_RUNTIME_DIR=/run/user/1000 systemctl --user";
        let output = match self {
            Self::System => {
                let line = format!("systemctl {words}");
                cluster.exec_with(on, &["sh", "-c", &line], b"", SHUT_DOWN)?
            }
            Self::User => {
                let line = format!("{of_user} {words}");
                cluster.exec_as_user(on, &["sh", "-c", &line], SHUT_DOWN)?
            }
        };
        ok(output).with_context(|| format!("systemctl --{} {words}", self.name()))
    }

    /// The main process of a service; 0 if it has none.
    fn main_pid(self, cluster: &Cluster, unit: &str) -> Result<u32> {
        let shown = self.systemctl(cluster, &format!("show -P MainPID {unit}"))?;
        Ok(shown.trim().parse()?)
    }

    /// Starts a service with these settings. Returns its main process.
    pub(super) fn start(self, cluster: &Cluster, unit: &str, settings: &str) -> Result<u32> {
        let path = format!("/etc/systemd/{}/{unit}.service", self.name());
        let text = format!("[Service]\nType=exec\n{settings}\n");
        cluster.write(N1, &path, 0o644, text.as_bytes())?;
        self.systemctl(cluster, "daemon-reload")?;
        self.systemctl(cluster, &format!("start {unit}"))?;
        self.main_pid(cluster, unit)
    }

    /// Starts one of [`LEGACY`]. Returns its process.
    fn start_legacy(self, cluster: &Cluster, unit: &str, settings: &str) -> Result<u32> {
        let file = format!("/tmp/{unit}.pid");
        let kill = format!("sh -c 'kill $$(cat {file})'");
        let settings = format!(
            "Type=forking\nGuessMainPID=no\nExecStop={kill}\nExecStopPost={kill}\n{settings}
            ExecStart=sh -c 'sleep 7004 >/dev/null 2>&1 & echo $$! >{file}'"
        );
        self.start(cluster, unit, &settings)?;
        Ok(cluster.sh(N1, &format!("cat {file}"))?.parse()?)
    }

    /// Starts the service `counts`, which systemd is to restart whenever it ends.
    fn start_counter(self, cluster: &Cluster, settings: &str) -> Result<Counter> {
        let script = cluster.program(Kind::Script, "counter.py", &[N1])?;
        cluster.sh(N1, &format!("install -m 644 {script} {SCRIPT}"))?;
        let path = format!("/home/user/counts-{}", self.name());
        let settings = format!("Restart=always\nExecStart=python3 {SCRIPT} {path}\n{settings}");
        let pid = self.start(cluster, "counts", &settings)?;
        let counter = Counter { pid, path };
        counter.must_count(cluster, N1)?;
        Ok(counter)
    }
}

/// A service of a user and a named one of the machine move, and are the only copies, also after `meanwhile`. That may reboot n1 if
/// its disk keeps its content. After their return, systemd has them again.
pub(crate) fn services(cluster: &Cluster, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let start_manager = "loginctl enable-linger user && systemctl start user@1000";
    cluster.sh(N1, start_manager)?;
    let of_user = Manager::User.start_counter(cluster, "")?;
    let enabled = "User=user\n[Install]\nWantedBy=multi-user.target";
    let of_system = Manager::System.start_counter(cluster, enabled)?;
    Manager::System.systemctl(cluster, "enable counts")?;
    let counters = [&of_user, &of_system];

    only_named_ones_would_move(cluster, &of_user, &of_system)?;
    one_that_cannot_move_is_listed(cluster, &of_user)?;
    let legacy = LEGACY.map(|(manager, unit, own)| manager.start_legacy(cluster, unit, own));
    let legacy = legacy.into_iter().collect::<Result<Vec<_>>>()?;
    let named = [
        "--service=counts",
        "--service=legacy-a",
        "--service=legacy-b",
    ];
    let programs = drain(cluster, &named)?;
    for (manager, unit, _) in LEGACY {
        // As at a shutdown.
        manager.systemctl(cluster, &format!("stop {unit}"))?;
    }
    ensure!(
        find(&programs, of_system.pid)?["to"].is_u64(),
        "{programs:?}"
    );
    are_the_only_copies(cluster, counters)?;

    meanwhile()?;
    cluster.sh(N1, start_manager)?;
    are_the_only_copies(cluster, counters).context("before their return")?;
    let back = ["node", "uncordon", "n1", "--bring-back"];
    ok(cluster.ssictl_within(N1, &back, SHUT_DOWN)?)?;
    for (manager, counter) in [Manager::User, Manager::System].into_iter().zip(counters) {
        manager.must_supervise(cluster, N1, "counts", counter.pid)?;
        counter.must_count(cluster, N1).context("at home")?;
    }

    let alive = cluster.sh(N1, "pgrep -fx 'sleep 7004' || true")?;
    ensure!(
        alive.lines().count() == legacy.len(),
        "of {legacy:?}, systemd has left {alive:?}"
    );

    cluster.sh(
        N1,
        "pkill -fx 'sleep 7004'; pkill -f '/home/user/[c]ounts-'",
    )?;
    eventually(SOON, || {
        let holds = cluster.sh(
            N1,
            "find /etc/systemd /run/user -ignore_readdir_race -name '*ssid-moved*'",
        )?;
        let main = Manager::System.main_pid(cluster, "counts")?;
        Ok((!holds.is_empty() || main == 0).then(|| format!("main process {main}, held: {holds}")))
    })?;
    Manager::System.systemctl(cluster, "disable --now counts")?;
    let clean = format!(
        "loginctl disable-linger user; systemctl stop user@1000
        rm -f /etc/systemd/*/counts.service /etc/systemd/user/filtered.service {SCRIPT}
        rm -f /etc/systemd/*/legacy-?.service /tmp/legacy-?.pid
        runuser -u user -- sh -c 'rm -f /home/user/counts-*'; systemctl daemon-reload"
    );
    cluster.sh(N1, &clean).map(drop)
}

/// Output to the journal goes on in that of the new node, in the name of its user, and is no loss.
pub(super) fn journal(cluster: &Cluster) -> Result<()> {
    let talk = r#"systemd-cat perl -e '$| = 1; $SIG{USR1} = sub { print "<4>line ", ++$n, "\n" }; $0 = "job"; sleep while 1'"#;
    let start = spawn(talk) + "; until grep -qx job /proc/$!/comm; do sleep 0.2; done";
    let login = ["su", "-", "user", "-c", &start];
    let pid = ok(cluster.exec_with(N1, &login, b"", SHUT_DOWN)?)?;
    cluster.sh(N1, "ssictl node cordon n3")?;
    for (line, words, on) in [
        ("line 1", "drain --dry-run n1", N1),
        ("line 2", "drain n1", N2),
        ("line 3", "node uncordon n1 --bring-back", N1),
    ] {
        let command = ["sh", "-c", &format!("ssictl {words} 2>&1")];
        let said = ok(cluster.exec_with(N2, &command, b"", SHUT_DOWN)?)?;
        ensure!(said.contains(&pid) && !said.contains("journal"), "{said}");
        cluster.sh(on, &format!("kill -USR1 {pid}"))?;
        eventually(SOON, || {
            let show = format!("journalctl -o cat _PID={pid} _UID=1000 PRIORITY=4");
            let shown = cluster.sh(on, &show)?;
            Ok((!shown.ends_with(line)).then(|| format!("after `{words}`, {on} has {shown:?}")))
        })?;
    }
    cluster.sh(N1, "ssictl node uncordon n3")?;
    end_jobs(cluster)
}

fn only_named_ones_would_move(
    cluster: &Cluster,
    of_user: &Counter,
    of_system: &Counter,
) -> Result<()> {
    let programs = drain(cluster, &["--dry-run"])?;
    let would_move = find(&programs, of_user.pid)?["to"].is_u64();
    ensure!(
        would_move && find(&programs, of_system.pid)?["to"].is_null(),
        "{programs:?}"
    );
    let output = cluster.ssictl(N2, &["drain", "n1", "--service", "no-such-unit"])?;
    let is_named = output
        .errors()
        .contains("n1 runs no service \"no-such-unit\"");
    ensure!(output.status != 0 && is_named, "{}", output.evidence());
    Ok(())
}

/// It comes first, and the node is not called safe. The service `moves` leaves nevertheless.
fn one_that_cannot_move_is_listed(cluster: &Cluster, moves: &Counter) -> Result<()> {
    let settings = "SystemCallFilter=~restart_syscall\nExecStart=sleep 4000";
    let filtered = Manager::User.start(cluster, "filtered", settings)?;
    let output = cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?;
    let said = output.text();
    let stays = said.find(&format!("{filtered} sleep (user 1000) stays"));
    let moved = said.find(&format!("{} python3 (user 1000) moved", moves.pid));
    let is_first = stays.is_some() && stays < moved;
    ensure!(
        output.status == 1 && is_first && !said.contains("safe"),
        "{}",
        output.evidence()
    );
    Manager::User.systemctl(cluster, "stop filtered").map(drop)
}

/// The counters go on, and their services do not start, not even on request.
fn are_the_only_copies(cluster: &Cluster, counters: [&Counter; 2]) -> Result<()> {
    for manager in [Manager::User, Manager::System] {
        manager.systemctl(cluster, "start counts")?;
        let main = manager.main_pid(cluster, "counts")?;
        ensure!(main == 0, "the {} service runs as {main}", manager.name());
    }
    counters
        .iter()
        .try_for_each(|counter| counter.must_count(cluster, N2))
}
