// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tests, and the clusters they run on.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, Shape};
use crate::install::update;
use crate::shm::set_common_shm;

/// The environment that a test needs. The tests of one leg share a cluster. Legs run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leg {
    /// One node without module and daemon, to check the test programs on an ordinary machine.
    Plain,
    /// Three nodes, started in the fastest way.
    Main,
    /// Like `Main`; n1 and n2 have `/nfs` from n3.
    Nfs,
    /// Three nodes that transfer pages only on request, one at a time.
    Lazy,
    /// Like `Lazy`, with little memory.
    Small,
    /// Three nodes whose sessions have a common `/dev/shm`.
    Shm,
    /// Three nodes whose kernels check themselves and panic at the first problem. Their root file system is an overlay.
    Checkers,
    /// Three nodes that were booted separately, at different times.
    Apart,
    /// Three nodes with kernels of different series and different processors. The home of most programs has the oldest
    /// kernel, and only the processor of n2 has protection keys.
    Mixed,
    /// Two nodes with applications that the other machines lack: databases, tmux, an editor.
    Apps,
    /// Like `Nfs`, with Java, Node.js, Jupyter and other large programs.
    Everyday,
    /// The same with NFS 3, whose locks need daemons.
    Nfs3,
    /// Two nodes with 8 GiB, four CPUs in two NUMA nodes, huge pages and swap, and with Java and NumPy.
    Large,
    /// Three nodes with systemd as Debian ships it, which runs ssid as a service.
    Systemd,
    /// Like `Systemd`, with Cockpit.
    Cockpit,
    /// One such machine in no cluster, with the engines of volumes.
    CockpitAlone,
    /// Three machines as Debian installs them: two on which the tests install Unum, and a file server.
    Installed,
    /// Like `Installed`, with the programs of `Everyday`.
    Site,
    /// Three nodes as Debian installs them, with the packages of Unum and the engines of volumes.
    Volumes,
    /// The same, with accounts that clash and partitions for `/home`.
    Years,
    /// The same with podman and haproxy.
    Pods,
    /// Three nodes as Debian installs them, with the packages of Unum, and `/home` from n3.
    Office,
    /// Three machines with the packages of Unum and all that it works with, in no cluster. n1 has the oldest kernel.
    Tour,
    /// Two nodes, and two machines behind NAT.
    Far,
    /// Installed machines: a gateway, a laptop and a far server.
    Branch,
    /// Three servers that boot with GRUB, and have Unum from an apt repository.
    Grub,
    /// One such server.
    Kexec,
    /// Two servers that boot with GRUB, and have compilers but no Unum.
    Dkms,
    /// One such server with Secure Boot.
    Secure,
    /// One machine in no cluster, with the same processor on every host.
    Emulated,
    /// One machine that is in no cluster.
    Single,
    /// The same, until its test makes it a cluster.
    Founder,
    /// Two such machines.
    Joining,
    /// One machine as Debian installs it, with the same processor on every host.
    Server,
    /// Two such machines, of which the second gets no Unum.
    Pair,
    /// Three such machines, which the test makes a cluster.
    Trio,
    /// Four machines that are in no cluster.
    Forming,
    /// Four machines that the tests make a cluster. One of them is lost in each round.
    Rounds,
    /// As many small machines as the host can carry.
    Many,
    /// Three nodes of the last release, which the test updates.
    Update,
    /// One machine of the last release in no cluster, with Java.
    UpdateAlone,
    /// Three nodes with a module that can cause defects on request, or replace its links very often.
    Broken,
}

impl Leg {
    /// Name of the leg, for names of tests.
    pub fn name(self) -> &'static str {
        match self {
            Leg::Plain => "plain",
            Leg::Main => "main",
            Leg::Nfs => "nfs",
            Leg::Lazy => "lazy",
            Leg::Small => "small",
            Leg::Shm => "shm",
            Leg::Checkers => "checkers",
            Leg::Apart => "apart",
            Leg::Mixed => "mixed",
            Leg::Apps => "apps",
            Leg::Everyday => "everyday",
            Leg::Nfs3 => "nfs3",
            Leg::Large => "large",
            Leg::Systemd => "systemd",
            Leg::Cockpit => "cockpit",
            Leg::CockpitAlone => "cockpit-alone",
            Leg::Installed => "installed",
            Leg::Site => "site",
            Leg::Volumes => "volumes",
            Leg::Years => "years",
            Leg::Pods => "pods",
            Leg::Office => "office",
            Leg::Tour => "tour",
            Leg::Far => "far",
            Leg::Branch => "branch",
            Leg::Grub => "grub",
            Leg::Kexec => "kexec",
            Leg::Dkms => "dkms",
            Leg::Secure => "secure",
            Leg::Emulated => "emulated",
            Leg::Single => "single",
            Leg::Founder => "founder",
            Leg::Joining => "joining",
            Leg::Server => "server",
            Leg::Pair => "pair",
            Leg::Trio => "trio",
            Leg::Forming => "forming",
            Leg::Rounds => "rounds",
            Leg::Many => "many",
            Leg::Update => "update",
            Leg::UpdateAlone => "update-alone",
            Leg::Broken => "broken",
        }
    }

    pub(crate) fn shape(self) -> Shape {
        let (nodes, options): (u16, &[&'static str]) = match self {
            Leg::Plain => (1, &["--no-ssi"]),
            Leg::Main | Leg::Nfs | Leg::Lazy | Leg::Shm => (3, &["--template"]),
            Leg::Small => (3, &["--template", "--mem", "320"]),
            // Slabs with checks need several times their normal size.
            Leg::Checkers => (3, &["--checkers", "--overlay", "--mem", "1024"]),
            Leg::Apart => (3, &[]),
            Leg::Mixed => (3, &["--mixed"]),
            Leg::Apps => (2, &["--template", "--apps", "--mem", "768"]),
            Leg::Everyday | Leg::Nfs3 => (3, &["--template", "--everyday", "--mem", "3072"]),
            Leg::Large => (2, &["--template", "--large"]),
            Leg::Systemd => (3, &["--systemd"]),
            Leg::Cockpit => (3, &["--systemd", "--cockpit", "--mem", "768"]),
            Leg::CockpitAlone => (1, &["--cockpit", "--volumes", "--no-form", "--mem", "1024"]),
            Leg::Installed | Leg::Office => (3, &["--stock", "--mem", "1024"]),
            Leg::Site => (3, &["--stock", "--everyday", "--mem", "3072"]),
            Leg::Volumes | Leg::Years => (3, &["--stock", "--volumes", "--mem", "768"]),
            Leg::Pods => (3, &["--stock", "--pods", "--mem", "1024"]),
            Leg::Tour | Leg::Trio => (3, &["--stock", "--everyday", "--oldest", "--mem", "2048"]),
            Leg::Grub => (3, &["--grub", "--cpus", "1", "--mem", "1024"]),
            Leg::Kexec => (1, &["--grub", "--cpus", "1", "--mem", "1024"]),
            Leg::Dkms => (2, &["--grub", "--dkms", "--cpus", "1", "--mem", "3072"]),
            Leg::Secure => (1, &["--grub", "--dkms", "--secure-boot", "--mem", "1024"]),
            Leg::Emulated => (1, &["--template", "--no-form", "--emulated"]),
            Leg::Single | Leg::Founder => (1, &["--template", "--no-form"]),
            Leg::Joining => (2, &["--template", "--no-form"]),
            Leg::Server => (1, &["--stock", "--emulated", "--mem", "2048"]),
            Leg::Pair => (2, &["--stock", "--everyday", "--oldest", "--mem", "2048"]),
            Leg::Forming | Leg::Rounds => (4, &["--template", "--no-form"]),
            Leg::Many => (
                crate::cluster::many::size(),
                &["--template", "--no-form", "--cpus", "1"],
            ),
            Leg::Far => (4, &["--template", "--no-form", "--sites"]),
            Leg::Branch => (3, &["--stock", "--volumes", "--sites", "--mem", "768"]),
            Leg::Update => (3, &["--template", "--released", update::LAST]),
            Leg::UpdateAlone => (
                1,
                &[
                    "--no-form",
                    "--template",
                    "--everyday",
                    "--cpus",
                    "1",
                    "--mem",
                    "1024",
                    "--released",
                    update::LAST,
                ],
            ),
            Leg::Broken => (3, &["--template", "--bench"]),
        };
        let finds_races = matches!(self, Leg::Shm | Leg::Checkers | Leg::Large);
        let threads = (!finds_races).then_some("--one-thread");
        Shape {
            nodes,
            options: options.iter().copied().chain(threads).collect(),
        }
    }

    /// Whether its tests continue with what earlier ones have left, so that they must run in their order.
    pub(crate) fn keeps_order(self) -> bool {
        self >= Leg::Apps
    }

    /// The reason why the tests of this leg cannot run in this tree, if there is one.
    pub(crate) fn obstacle(self) -> Result<Option<String>> {
        match self {
            Leg::Update | Leg::UpdateAlone => Ok(update::released(update::LAST)?.err()),
            _ => Ok(None),
        }
    }

    /// Prepares a cluster for the first test of this leg.
    pub(crate) fn prepare(self, cluster: &Cluster) -> Result<()> {
        match self {
            Leg::Nfs | Leg::Everyday => crate::files::nfs::prepare(cluster),
            Leg::Volumes => crate::volumes::prepare(cluster),
            Leg::Years => crate::volumes::years::prepare(cluster),
            Leg::Pods => crate::pods::prepare(cluster),
            Leg::Tour => crate::install::installed::setup::install_on_all(cluster),
            Leg::Office => crate::access::prepare(cluster),
            Leg::Far => crate::sites::prepare_main(cluster)
                .and_then(|()| crate::sites::prepare_far(cluster)),
            Leg::Branch => crate::sites::branch::prepare(cluster),
            Leg::Nfs3 => crate::files::nfs::prepare_version_3(cluster),
            Leg::Large => crate::memory::large::prepare(cluster),
            Leg::Lazy | Leg::Small => cluster.make_lazy(),
            Leg::Shm => cluster
                .on_all(&cluster.nodes(), |node| set_common_shm(cluster, node, true))
                .map(drop),
            Leg::Apart => {
                // The nodes are booted one by one, so that they have nothing in common because of a common start.
                for node in cluster.nodes() {
                    cluster.kill(node)?;
                    thread::sleep(Duration::from_secs(15));
                    cluster.start(node)?;
                }
                cluster.wait_linked(&cluster.nodes())
            }
            _ => Ok(()),
        }
    }
}

/// The cluster that a test needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stage {
    /// Whether its machines boot the newest kernel, because `tests/newest` names the test.
    pub is_newest: bool,
    /// Its leg.
    pub leg: Leg,
}

impl Stage {
    pub(crate) fn shape(self) -> Shape {
        let mut shape = self.leg.shape();
        shape.options.extend(self.is_newest.then_some("--newest"));
        shape
    }
}

/// The names in `tests/newest`.
fn on_newest() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../../newest").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

pub(crate) type Body = Box<dyn Fn(&Cluster) -> Result<()> + Send + Sync>;

/// A test.
pub struct Test {
    /// Name for the command line.
    pub name: String,
    /// The file that lists it, from the top of the tree.
    pub file: &'static str,
    /// The path of its function in this crate.
    function: &'static str,
    /// The environment of the test.
    pub leg: Leg,
    /// Whether the test disturbs no node and no daemon. Such tests run in parallel.
    pub calm: bool,
    pub(crate) body: Body,
}

impl Test {
    /// Creates a test of [`Leg::Main`].
    #[track_caller]
    pub fn new(
        name: impl Into<String>,
        body: impl Fn(&Cluster) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            name: name.into(),
            file: std::panic::Location::caller().file(),
            function: std::any::type_name_of_val(&body),
            leg: Leg::Main,
            calm: false,
            body: Box::new(body),
        }
    }

    /// The cluster that it needs.
    pub fn stage(&self) -> Stage {
        Stage {
            is_newest: on_newest().any(|word| is_meant(&self.name, word)),
            leg: self.leg,
        }
    }

    /// The file that has its function, from the top of the tree.
    pub fn code(&self) -> String {
        let path = self
            .function
            .replace("::{{closure}}", "")
            .replace("::", "/");
        match path
            .strip_prefix("ssi_tests/")
            .and_then(|p| p.rsplit_once('/'))
        {
            Some((module, _)) => format!("tests/src/{module}.rs"),
            None => self.file.to_owned(),
        }
    }

    /// Whether it belongs to this folder of `tests/src`.
    pub fn is_in(&self, folder: &str) -> bool {
        [self.file, &self.code()].iter().any(|file| {
            let module = std::path::Path::new(file).with_extension("");
            module.starts_with(format!("tests/src/{folder}"))
        })
    }

    /// Marks the test as one that may run in parallel with others.
    pub fn calm(mut self) -> Self {
        self.calm = true;
        self
    }

    /// Assigns the test to another leg, whose name becomes a prefix of the test's name.
    pub fn on(mut self, leg: Leg) -> Self {
        self.name = format!("{}-{}", leg.name(), self.name);
        self.leg = leg;
        self
    }
}

/// Whether a word of the command line selects a test. The word is a name, or a pattern with one `*`.
pub fn is_meant(name: &str, word: &str) -> bool {
    match word.split_once('*') {
        Some((begin, end)) => {
            name.len() >= begin.len() + end.len() && name.starts_with(begin) && name.ends_with(end)
        }
        None => name == word,
    }
}

/// Checks that the names of the tests are distinct, and that `tests/newest` has no others.
pub fn verify(tests: &[Test]) -> Result<()> {
    for word in on_newest() {
        let is_known = tests.iter().any(|test| is_meant(&test.name, word));
        ensure!(is_known, "tests/newest names {word}, which is no test");
    }
    for (i, test) in tests.iter().enumerate() {
        ensure!(
            tests[..i].iter().all(|other| other.name != test.name),
            "two tests are called {}",
            test.name
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        assert!(is_meant("memory-hold", "memory-hold"));
        assert!(is_meant("memory-hold", "memory-*"));
        assert!(is_meant("memory-hold", "*-hold"));
        assert!(!is_meant("memory-hold", "memory"));
        assert!(!is_meant("ab", "ab*b"));
    }
}
