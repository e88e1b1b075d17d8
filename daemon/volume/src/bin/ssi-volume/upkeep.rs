// SPDX-License-Identifier: MIT OR Apache-2.0

//! Enlarges, checks and compares the two copies of a volume.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use unum_volume::{Disk, Growth, Record};

use crate::drbd::{self, Drbd};
use crate::job::Control;
use crate::machine::{Machine, output, usable_kib};
use crate::room;

/// How long DRBD may take to follow an order.
const FOLLOWS_IN: Duration = Duration::from_mins(2);

fn until(control: &Control, what: &str, is_done: impl Fn() -> Result<bool>) -> Result<()> {
    let begun = Instant::now();
    while !is_done()? {
        ensure!(
            begun.elapsed() < FOLLOWS_IN,
            "DRBD does not {what}: see dmesg"
        );
        control.pause()?;
    }
    Ok(())
}

fn drbdadm(record: &Record, words: &[&str]) -> Result<()> {
    let resource = format!("unum-{}", record.name);
    output("120", &[&["drbdadm"], words, &[&resource]].concat()).map(drop)
}

pub fn resize(
    machine: &Machine,
    record: &Record,
    bytes: u64,
    step: Growth,
    control: &Control,
) -> Result<()> {
    ensure!(
        Drbd::of(&record.name)?.is_in_sync(),
        "the copies are not in sync"
    );
    let path = machine.path("device").read_link()?;
    let (size, is_file) = (room::size(&path)?, !room::is_block_device(&path));
    let more = match path.parent().filter(|_| is_file) {
        Some(directory) => room::in_directory(directory)?.0,
        None => 0,
    };
    ensure!(
        bytes <= size.saturating_add(more),
        "{} has room for {} MiB",
        path.display(),
        size.saturating_add(more) >> 20
    );
    match step {
        Growth::Extend if is_file => {
            room::allocate(&path, bytes)?;
            let block = machine.path("block");
            output(
                "60",
                &["losetup", "--set-capacity", &block.to_string_lossy()],
            )
            .map(drop)
        }
        Growth::Plan | Growth::Extend => Ok(()),
        Growth::Grow => grow(machine, record, usable_kib(bytes), control),
    }
}

/// The new part need not be equal on the two copies, so there is no resync, during which only one would be good.
fn grow(machine: &Machine, record: &Record, kib: u64, control: &Control) -> Result<()> {
    let (device, serves) = (drbd::device(record), machine.serves());
    let size_kib = || Ok::<_, anyhow::Error>(Drbd::of(&record.name)?.size_kib);
    let before = size_kib()?;
    if serves && before < kib {
        let size = format!("--size={kib}K");
        output(
            "120",
            &["drbdsetup", "resize", &device, &size, "--assume-clean"],
        )?;
    }
    until(control, "grow", || Ok(size_kib()? + 4 > kib))?;
    if serves {
        wipe_old_metadata(&device, before, size_kib()?)?;
    }
    // This notes where the metadata is now, for a crash during the next resize.
    output("60", &["drbdsetup", "check-resize", &device])?;
    if serves {
        let mut command = Command::new("bash");
        command.arg(machine.path("engine"));
        let (status, said) = control.run(command.args(["as_root", "resize2fs", &device]), || ())?;
        ensure!(status == 0, "{}", Vec::from_iter(said.lines()).join("; "));
    }
    Ok(())
}

/// It lies behind the old end of the device, and differs between the copies. The file system has not grown yet.
fn wipe_old_metadata(device: &str, old_kib: u64, new_kib: u64) -> Result<()> {
    let file = OpenOptions::new().write(true).open(device)?;
    let end_kib = new_kib.min(old_kib + old_kib / 32000 + 1100);
    for kib in old_kib..end_kib {
        file.write_all_at(&[0; 1024], kib * 1024)?;
    }
    Ok(file.sync_all()?)
}

/// Returns what e2fsck has said last.
pub fn fsck(
    machine: &Machine,
    record: &Record,
    repair: bool,
    control: &Control,
) -> Result<Vec<String>> {
    ensure!(record.is_stopped && !machine.serves(), "it is not stopped");
    ensure!(
        Drbd::of(&record.name)?.disk == Disk::UpToDate,
        "its copy is not up to date"
    );
    let device = drbd::device(record);
    output("300", &["drbdsetup", "primary", &device])?;
    let checked = check(&device, repair, control);
    let demote = || Ok(output("60", &["drbdsetup", "secondary", &device]).is_ok());
    until(&Control::default(), "release the device", demote)?;
    checked
}

fn check(device: &str, repair: bool, control: &Control) -> Result<Vec<String>> {
    /// The bits of the exit status of e2fsck that say that it has corrected errors.
    const CORRECTED: i32 = 3;
    let how = if repair { "-fy" } else { "-fn" };
    let (status, said) = control.run(Command::new("e2fsck").args([how, device]), || ())?;
    eprintln!("{said}");
    let last = said.lines().last().unwrap_or_default();
    if status & !CORRECTED != 0 {
        let advice = if repair {
            ""
        } else {
            ", and `--repair` corrects them"
        };
        bail!(
            "e2fsck has ended with status {status}: the journal of the agent has the errors{advice}"
        );
    }
    let mut notes = vec![last.to_owned()];
    notes.extend((status != 0).then(|| "e2fsck has corrected errors".to_owned()));
    let features = output("60", &["tune2fs", "-l", device])?;
    if repair && !features.contains("User quota inode") {
        let (status, said) =
            control.run(Command::new("tune2fs").args(["-O", "quota", device]), || ())?;
        ensure!(status == 0, "{said}");
        notes.push("it has quotas now".into());
    }
    Ok(notes)
}

pub fn verify(record: &Record, repair: bool, control: &Control) -> Result<Vec<String>> {
    ensure!(
        Drbd::of(&record.name)?.is_in_sync(),
        "the copies are not in sync"
    );
    // DRBD does not connect copies that differ in this setting, so it is in no file, and holds only for this connection.
    drbdadm(record, &["net-options", "--verify-alg=sha256"])?;
    let compared = compare(record, control);
    if compared.is_err() {
        drop(output(
            "60",
            &["drbdsetup", "verify", &drbd::device(record), "--stop=1"],
        ));
        let has_ended = || Ok(!Drbd::of(&record.name)?.is_verifying);
        drop(until(&Control::default(), "stop", has_ended));
    }
    let reset = drbdadm(record, &["net-options"]);
    let kib = compared?;
    reset?;
    if kib == 0 {
        return Ok(vec!["the copies are equal".into()]);
    }
    ensure!(
        repair,
        "the copies differ in {kib} KiB: `--repair` overwrites those of the other copy"
    );
    // The agent connects them again, and DRBD then sends the blocks that it has marked.
    drbdadm(record, &["disconnect"])?;
    let is_equal = |drbd: Drbd| drbd.is_in_sync() && drbd.differing_kib == 0;
    until(control, "resync", || {
        let drbd = Drbd::of(&record.name)?;
        Ok(drbd.synced.is_some() || is_equal(drbd))
    })?;
    Ok(vec![format!(
        "{kib} KiB differed, and the other copy gets those of this one"
    )])
}

/// Returns the KiB that differ.
fn compare(record: &Record, control: &Control) -> Result<u64> {
    let device = drbd::device(record);
    if !Drbd::of(&record.name)?.is_verifying {
        output("60", &["drbdsetup", "verify", &device, "--start=0"])?;
    }
    loop {
        let drbd = Drbd::of(&record.name)?;
        ensure!(drbd.is_in_sync(), "the copies have lost each other");
        if !drbd.is_verifying {
            return Ok(drbd.differing_kib);
        }
        let status = fs::read_to_string(Path::new("/proc/drbd")).context("DRBD has gone")?;
        let percent = drbd::verified_percent(&status, record).unwrap_or(0);
        control.tell(record.bytes / 100 * percent, record.bytes);
        (0..4).try_for_each(|_| control.pause())?;
    }
}
