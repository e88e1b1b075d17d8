// SPDX-License-Identifier: MIT OR Apache-2.0

//! What DRBD says of a volume.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use unum_volume::{Disk, Record};

use crate::machine::output;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Drbd {
    pub is_primary: bool,
    /// Its writes wait for a verdict, or for a disk.
    pub is_frozen: bool,
    pub is_connected: bool,
    /// It has given up connecting, as after a split brain.
    pub stands_alone: bool,
    pub peer_is_primary: bool,
    pub disk: Disk,
    pub peer_disk: Disk,
    /// How far a resync is, in thousandths.
    pub synced: Option<u64>,
    pub is_verifying: bool,
    /// What a verification has found, and no resync has mended yet.
    pub differing_kib: u64,
    pub size_kib: u64,
}

fn minor(record: &Record) -> u32 {
    740 + u32::from(record.slot)
}

pub fn device(record: &Record) -> String {
    format!("/dev/drbd{}", minor(record))
}

/// How far a verification is, by the text of `/proc/drbd`.
pub fn verified_percent(status: &str, record: &Record) -> Option<u64> {
    let own = status
        .split_once(&format!("{}: cs:Verify", minor(record)))?
        .1;
    let number = own.split_once("verified:")?.1.split_once('.')?.0;
    number.trim().parse().ok()
}

fn disk(word: &str) -> Disk {
    match word {
        "UpToDate" => Disk::UpToDate,
        "Consistent" => Disk::Consistent,
        "Outdated" => Disk::Outdated,
        "Inconsistent" => Disk::Inconsistent,
        "Diskless" | "Failed" => Disk::Failed,
        _ => Disk::Unknown,
    }
}

impl Drbd {
    pub fn of(name: &str) -> Result<Self> {
        output(
            "60",
            &[
                "drbdsetup",
                "events2",
                "--now",
                "--statistics",
                &format!("unum-{name}"),
            ],
        )
        .map(|text| Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        let field = |object: &str, key: &str| {
            let lines = text
                .lines()
                .filter(|line| line.split(' ').nth(1) == Some(object));
            lines
                .flat_map(str::split_whitespace)
                .find_map(|word| word.strip_prefix(key)?.strip_prefix(':'))
                .unwrap_or("")
        };
        let number = |object, key| field(object, key).parse().unwrap_or(0_u64);
        let behind = number("peer-device", "out-of-sync").saturating_mul(1000)
            / number("device", "size").max(1);
        let is_connected = field("connection", "connection") == "Connected";
        let replication = field("peer-device", "replication");
        let is_verifying = replication.starts_with("Verify");
        let is_syncing = is_connected && !is_verifying && replication != "Established";
        let mut drbd = Self {
            is_primary: field("resource", "role") == "Primary",
            is_frozen: !["no", ""].contains(&field("resource", "suspended")),
            is_connected,
            stands_alone: ["StandAlone", ""].contains(&field("connection", "connection")),
            peer_is_primary: field("connection", "role") == "Primary",
            disk: disk(field("device", "disk")),
            peer_disk: disk(field("peer-device", "peer-disk")),
            synced: is_syncing.then(|| 1000_u64.saturating_sub(behind)),
            is_verifying,
            differing_kib: 0,
            size_kib: number("device", "size"),
        };
        if drbd.is_in_sync() {
            drbd.differing_kib = number("peer-device", "out-of-sync");
        }
        drbd
    }

    pub fn is_in_sync(&self) -> bool {
        self.is_connected
            && self.synced.is_none()
            && [self.disk, self.peer_disk] == [Disk::UpToDate; 2]
    }
}

/// Wakes the agent at each change.
pub fn watch(name: &str, wake: SyncSender<()>) {
    let mut command = Command::new("drbdsetup");
    command
        .args(["events2", &format!("unum-{name}")])
        .stdout(Stdio::piped());
    thread::spawn(move || {
        loop {
            if let Ok(mut child) = command.spawn() {
                for _ in child
                    .stdout
                    .take()
                    .into_iter()
                    .flat_map(|out| BufReader::new(out).lines().map_while(Result::ok))
                {
                    let _ = wake.try_send(());
                }
                drop(child.wait());
            }
            thread::sleep(Duration::from_secs(1));
        }
    });
}
