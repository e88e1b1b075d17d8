// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out whether this machine can do what an administrator asks for.

use anyhow::Result;
use unum_volume::{Answer, Question, Record, Replica, SiteRole, View};

use crate::machine::{Machine, Unit};
use crate::mount;

/// Names all missing packages at once.
fn must_have_packages(machine: &Machine, view: &View, holds: bool) -> Result<()> {
    let record = &view.record;
    let (is_ceph, has_two) = (
        record
            .source
            .as_ref()
            .is_some_and(|source| source.fs_type == "ceph"),
        holds && record.copies.len() == 2,
    );
    let all = [
        (!is_ceph, ["nfs-common", "mount.nfs"]),
        (is_ceph, ["ceph-common", "mount.ceph"]),
        (view.site == Some(SiteRole::Gateway), ["socat", "socat"]),
        (view.caches(), ["cachefilesd", "cachefilesd"]),
        (holds, ["nfs-kernel-server", "rpc.nfsd"]),
        (has_two, ["drbd-utils", "drbdadm"]),
        (has_two, ["wireguard-tools", "wg"]),
        (has_two, ["nftables", "nft"]),
        (has_two, ["e2fsprogs", "mkfs.ext4"]),
    ];
    let needed = all.into_iter().filter(|one| one.0).flat_map(|one| one.1);
    machine
        .engine(&Vec::from_iter(["needs"].into_iter().chain(needed)))
        .map(drop)
}

pub fn can_mount(machine: &Machine, view: &View) -> Result<()> {
    must_have_packages(machine, view, view.record.copy_on(view.own).is_some())?;
    mount::must_be_free(&view.record.mount)?;
    machine.engine(&["can_mount"]).map(drop)
}

fn can_hold(machine: &Machine, record: &Record, copy: &Replica, answer: &mut Answer) -> Result<()> {
    if record.copies.len() == 2 {
        let said = machine.engine(&["room", &copy.device])?;
        let mut sizes = said.split_whitespace().flat_map(str::parse);
        (answer.room, answer.usual) = sizes.next().zip(sizes.next()).unwrap_or_default();
    }
    answer.key = machine.engine(&["new_key"])?;
    Ok(())
}

fn examine(machine: &Machine, view: &View, question: &Question, answer: &mut Answer) -> Result<()> {
    let record = &view.record;
    match question {
        Question::Create if !mount::is_mounted(record)? => {
            can_mount(machine, view)?;
            if let Some(copy) = record.copy_on(view.own) {
                can_hold(machine, record, copy, answer)?;
            }
            if record.server == view.own {
                mount::must_be_free(&record.from)?;
                machine.engine(&["address_is_free"])?;
                answer.used = machine.engine(&["used"])?.parse()?;
            }
            Ok(())
        }
        Question::Repair(copy) if copy.node == view.own => {
            must_have_packages(machine, view, true)?;
            can_hold(machine, record, copy, answer)
        }
        Question::Remove if machine.is_installed(Unit::Mount) => {
            mount::must_be_unused(&record.mount)
        }
        _ => Ok(()),
    }
}

pub fn answer(machine: &Machine, view: &View, (to, question): &(u64, Question)) -> Answer {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .unwrap_or_default()
        .trim()
        .to_owned();
    let mut answer = Answer {
        to: *to,
        host,
        ..Answer::default()
    };
    answer.obstacle = examine(machine, view, question, &mut answer)
        .err()
        .map(|e| format!("{e:#}"));
    answer
}
