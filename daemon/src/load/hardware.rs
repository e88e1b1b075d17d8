// SPDX-License-Identifier: MIT OR Apache-2.0

//! Looks for signs that this machine is failing: in its disks, its memory and its network links.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;

use crate::base::command;

/// Pause between two looks.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(3600);
/// The growth of a counter is taken over so many looks: a day.
const LOOKS: usize = 24;
/// Most devices of one kind that are looked at.
const MAX_DEVICES: usize = 64;

/// For each failing part, what is wrong and what to do. The key stays the same while the numbers in the text grow.
pub(crate) type Signs = BTreeMap<String, String>;

/// A counter of errors that each device in a directory of sysfs has.
struct Counter {
    directory: &'static str,
    file: &'static str,
    /// The growth in a day that is a sign. `None` if any error since the boot is one.
    growth: Option<u64>,
    errors: &'static str,
    remedy: &'static str,
}

const EDAC: &str = "devices/system/edac/mc";
const REPLACE_MODULE: &str = "replace the memory module that `journalctl -k -g EDAC` names";
const COUNTERS: [Counter; 3] = [
    Counter {
        directory: EDAC,
        file: "ue_count",
        growth: None,
        errors: "uncorrected memory errors since the boot",
        remedy: REPLACE_MODULE,
    },
    Counter {
        directory: EDAC,
        file: "ce_count",
        growth: Some(24),
        errors: "corrected memory errors within a day",
        remedy: REPLACE_MODULE,
    },
    Counter {
        directory: "class/net",
        file: "statistics/rx_crc_errors",
        growth: Some(1000),
        errors: "damaged frames within a day",
        remedy: "replace its cable, or try another port of the switch",
    },
];

static SIGNS: Mutex<Signs> = Mutex::new(Signs::new());

/// What the last look has found.
pub(crate) fn signs() -> Signs {
    SIGNS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// What is kept from one look to the next.
#[derive(Debug, Default)]
pub(crate) struct Hardware {
    counts: VecDeque<BTreeMap<String, u64>>,
    /// The sign of each failing disk, by its device.
    disks: BTreeMap<String, (String, String)>,
}

impl Hardware {
    /// Renews [`signs`]. Blocks.
    pub(crate) fn look(&mut self) {
        self.ask_disks(|words| {
            let line = ["--kill-after=5", "20", "smartctl", "--json"]
                .iter()
                .chain(words);
            serde_json::from_slice(&command::output(line).unwrap_or_default()).unwrap_or_default()
        });
        let mut signs = self.read_counters(Path::new("/sys"));
        signs.extend(self.disks.values().cloned());
        *SIGNS.lock().unwrap_or_else(PoisonError::into_inner) = signs;
    }

    fn read_counters(&mut self, sys: &Path) -> Signs {
        let (mut signs, mut counts) = (Signs::new(), BTreeMap::new());
        for c in &COUNTERS {
            let devices = fs::read_dir(sys.join(c.directory))
                .into_iter()
                .flatten()
                .flatten();
            // Containers have many virtual links, and a bond repeats the errors of its members.
            let real = devices.filter(|d| c.directory == EDAC || d.path().join("device").exists());
            for device in real.take(MAX_DEVICES) {
                let text = fs::read_to_string(device.path().join(c.file)).unwrap_or_default();
                let Ok(count) = text.trim().parse::<u64>() else {
                    continue;
                };
                let name = device.file_name().to_string_lossy().into_owned();
                let key = format!("{name}/{}", c.file);
                let lowest = self
                    .counts
                    .iter()
                    .filter_map(|old| old.get(&key).copied())
                    .fold(count, u64::min);
                let errors = c.growth.map_or(count, |_| count - lowest);
                if errors >= c.growth.unwrap_or(1) {
                    signs.insert(
                        key.clone(),
                        format!("{name} counts {errors} {}; {}", c.errors, c.remedy),
                    );
                }
                counts.insert(key, count);
            }
        }
        self.counts.push_front(counts);
        self.counts.truncate(LOOKS);
        signs
    }

    fn ask_disks(&mut self, smartctl: impl Fn(&[&str]) -> Value) {
        let mut before = std::mem::take(&mut self.disks);
        // `--scan-open` would wake disks.
        for device in list(&smartctl(&["--scan"])["devices"]).take(MAX_DEVICES) {
            let [Some(path), Some(name), Some(kind)] =
                ["name", "info_name", "type"].map(|key| device[key].as_str())
            else {
                continue;
            };
            // The scan calls SATA disks `scsi`, and as such they would show no attributes.
            let kind = if kind == "scsi" { "auto" } else { kind };
            let report = smartctl(&["--nocheck=standby", "-iHA", "-d", kind, path]);
            let sign = match fault(&report) {
                Some(fault) => Some((
                    format!(
                        "{} {fault}",
                        report["serial_number"].as_str().unwrap_or(name)
                    ),
                    format!("the disk {name} {fault}; copy its data, and replace it"),
                )),
                None if report["smart_status"]["passed"] == true => None,
                // It sleeps, or does not answer.
                None => before.remove(name),
            };
            self.disks.extend(sign.map(|sign| (name.to_owned(), sign)));
        }
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// What is wrong with a disk. Errors that it has repaired do not count: their numbers never fall again.
fn fault(report: &Value) -> Option<&'static str> {
    let is_pending =
        |a: &Value| a["name"] == "Current_Pending_Sector" && a["raw"]["value"].as_u64() > Some(0);
    if report["smart_status"]["passed"] == false {
        Some("fails its SMART health check")
    } else if list(&report["ata_smart_attributes"]["table"]).any(is_pending) {
        Some("has sectors that it cannot read")
    } else {
        let used = report["nvme_smart_health_information_log"]["percentage_used"].as_u64();
        (used >= Some(100)).then_some("is worn out")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ata(passed: bool, pending: u32) -> Value {
        json!({"serial_number": "S1", "smart_status": {"passed": passed}, "ata_smart_attributes": {"table": [
            {"id": 5, "name": "Reallocated_Sector_Ct", "when_failed": "", "raw": {"value": 8}},
            {"id": 197, "name": "Current_Pending_Sector", "when_failed": "", "raw": {"value": pending}},
        ]}})
    }

    #[test]
    fn a_disk_keeps_its_sign_until_it_says_otherwise() {
        let nvme = |used: u32| json!({"smart_status": {"passed": true}, "nvme_smart_health_information_log": {"percentage_used": used}});
        let asleep = json!({"smartctl": {"exit_status": 2, "messages": [{"string": "Device is in STANDBY mode, exit(2)"}]}});
        let scan =
            json!({"devices": [7, {"name": "/dev/sda", "info_name": "/dev/sda", "type": "scsi"}]});
        let mut hardware = Hardware::default();
        for (report, key) in [
            (Value::Null, None),
            (ata(true, 3), Some("S1 has sectors that it cannot read")),
            (ata(false, 3), Some("S1 fails its SMART health check")),
            (asleep, Some("S1 fails its SMART health check")),
            (ata(true, 0), None),
            (nvme(99), None),
            (nvme(100), Some("/dev/sda is worn out")),
        ] {
            hardware.ask_disks(|words| match words {
                ["--scan"] => scan.clone(),
                ["--nocheck=standby", .., "auto", "/dev/sda"] => report.clone(),
                _ => panic!("{words:?}"),
            });
            assert_eq!(
                hardware.disks.values().next().map(|sign| sign.0.as_str()),
                key,
                "{report}"
            );
        }
    }

    #[test]
    fn only_uncorrected_errors_count_without_growing() {
        let (sys, mut hardware) = (tempfile::tempdir().unwrap(), Hardware::default());
        fs::create_dir_all(sys.path().join("class/net/eth0/device")).unwrap();
        let mut look = |uncorrected: u32, corrected: u32, damaged: u32| {
            for (file, count) in [
                ("devices/system/edac/mc/mc0/ue_count", uncorrected),
                ("devices/system/edac/mc/mc0/ce_count", corrected),
                ("class/net/eth0/statistics/rx_crc_errors", damaged),
                ("class/net/bond0/statistics/rx_crc_errors", damaged),
            ] {
                let path = sys.path().join(file);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, format!("{count}\n")).unwrap();
            }
            Vec::from_iter(hardware.read_counters(sys.path()).into_keys()).join(" ")
        };
        assert_eq!(look(1, 100, 5000), "mc0/ue_count");
        assert_eq!(look(0, 123, 5999), "");
        for _ in 1..LOOKS {
            assert_eq!(
                look(0, 124, 6000),
                "eth0/statistics/rx_crc_errors mc0/ce_count"
            );
        }
        assert_eq!(look(0, 124, 6000), "", "a day later");
        assert_eq!(look(0, 0, 0), "", "counters were reset");
    }
}
