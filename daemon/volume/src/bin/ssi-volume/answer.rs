// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers the questions of `ssid`: whether this machine can do what an administrator asks for, and what has come of it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use unum_volume::{Answer, Owners, Phase, Question, Record, Replica, SiteRole, Task, View};

use crate::job::Control;
use crate::machine::{Machine, Unit, output};
use crate::survey::{Survey, must_be_movable};
use crate::{files, mount, quota, room, upkeep};

/// How long a node tries to reach a new server.
const REACH_IN: Duration = Duration::from_mins(1);

/// Names all missing packages at once.
pub fn must_have_packages(view: &View, holds: bool) -> Result<()> {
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
    let is_there = |program: &str| {
        let directories = ["/usr/sbin", "/usr/bin", "/sbin", "/bin"];
        directories
            .iter()
            .any(|one| Path::new(one).join(program).exists())
    };
    let missing = all
        .into_iter()
        .filter(|(is_needed, [_, program])| *is_needed && !is_there(program));
    let missing = Vec::from_iter(missing.map(|(_, [package, _])| package));
    ensure!(
        missing.is_empty(),
        "run `apt install {}`",
        missing.join(" ")
    );
    Ok(())
}

pub fn can_mount(machine: &Machine, view: &View) -> Result<()> {
    must_have_packages(view, view.record.copy_on(view.own).is_some())?;
    mount::must_be_free(&view.record.mount)?;
    machine.engine(&["can_mount"])?;
    let (record, path) = (&view.record, Path::new(&view.record.mount));
    let stays =
        record.copies.len() == 1 && record.server == view.own && record.from == record.mount;
    if !stays && !machine.protection().exists() && mount::is_local_mount(path)? {
        must_be_movable(path)?;
    }
    Ok(())
}

fn can_hold(machine: &Machine, record: &Record, copy: &Replica, answer: &mut Answer) -> Result<()> {
    if record.copies.len() == 2 {
        (answer.room, answer.usual) = room::for_copy(machine, record, copy)?;
        answer.partition = room::on_partition(machine, record).filter(|_| copy.device.is_empty());
    }
    answer.key = machine.engine(&["new_key"])?;
    Ok(())
}

/// Looks at the files that a new volume takes over.
fn can_take(
    machine: &Machine,
    record: &Record,
    control: &Control,
    answer: &mut Answer,
) -> Result<()> {
    let from = &record.from;
    mount::must_be_free(from)?;
    machine.engine(&["address_is_free"])?;
    let path = Path::new(from);
    ensure!(
        path.is_dir() || *from == record.mount,
        "{from} is no directory"
    );
    let real = path.canonicalize().unwrap_or_else(|_| path.into());
    ensure!(real == path, "{from} leads through a symbolic link");
    machine.engine(&["must_not_be_exported", from])?;
    let survey = Survey::of(from.as_ref(), control)?;
    let (files, mib) = (survey.files, survey.bytes.div_ceil(1 << 20));
    answer.options.extend(mount::restrictions(from)?);
    answer.notes.push(match record.copies.len() {
        1 => format!("the {files} files in {from} are shared where they are"),
        _ => format!(
            "the {files} files in {from} ({mib} MiB) are copied, and are read-only meanwhile"
        ),
    });
    let limited = quota::limited(from.as_ref(), &survey.owners).len() as u64;
    let counts = [
        (
            limited,
            "owners keep their quotas, but quota(1) does not show them: `ssictl volume quota` does",
        ),
        (
            survey.flagged.len() as u64,
            "files keep their flags, but lsattr does not show them, and NFS cannot write to one with `+a`",
        ),
        (
            survey.with_acl,
            "files keep their ACLs, but getfacl and setfacl work only in `ssictl volume exec`",
        ),
    ];
    let counts = counts.into_iter().filter(|one| one.0 > 0);
    answer
        .notes
        .extend(counts.map(|(count, what)| format!("{count} {what}")));
    let first = |ids: std::collections::BTreeSet<u32>| ids.into_iter().take(Owners::MAX).collect();
    answer.owners = Owners {
        users: first(survey.owners.users),
        groups: first(survey.owners.groups),
    };
    answer.used = survey.bytes;
    Ok(())
}

fn can_create(
    machine: &Machine,
    view: &View,
    control: &Control,
    answer: &mut Answer,
) -> Result<()> {
    let (record, mount) = (&view.record, &view.record.mount);
    can_mount(machine, view)?;
    answer.options = mount::restrictions(mount)?;
    if let Some(copy) = record.copy_on(view.own) {
        can_hold(machine, record, copy, answer)?;
    }
    let is_first = record.server == view.own;
    if is_first {
        can_take(machine, record, control, answer)?;
    }
    let is_taken = is_first && record.from == *mount;
    if Path::new(mount).exists() && machine.engine(&["is_empty", mount]).is_err() {
        answer.notes.extend(match is_taken {
            true => {
                (record.copies.len() == 2).then(|| format!("the originals stay in {mount}.local"))
            }
            false => Some(format!(
                "what it has in {mount} goes to {mount}.local, and is not merged"
            )),
        });
    }
    Ok(())
}

/// Mounts the volume once, where nobody sees it.
pub fn reach_server(machine: &Machine, view: &View) -> Result<()> {
    let engine = machine.path("engine");
    let advice = view.record.address.map_or(
        "",
        |_| ", for which the network must accept a further MAC address",
    );
    output("40", &["bash", &engine.to_string_lossy(), "try_mount"])
        .map(drop)
        .with_context(|| format!("it cannot mount {}{advice}", view.record.what()))
}

/// The server answers, and nothing has come to use the mount point.
fn try_mount(machine: &Machine, view: &View, control: &Control) -> Result<()> {
    if mount::is_mounted(&view.record)? {
        return Ok(());
    }
    let begun = Instant::now();
    while let Err(e) = reach_server(machine, view) {
        if begun.elapsed() > REACH_IN {
            return Err(e);
        }
        control.pause()?;
    }
    match machine.has("aside") {
        true => Ok(()),
        false => can_mount(machine, view),
    }
}

fn carry_out(
    machine: &Machine,
    view: &View,
    task: &Task,
    control: &Control,
    answer: &mut Answer,
) -> Result<()> {
    let record = &view.record;
    let phase = match task {
        Task::Try | Task::CopyIn(_) => Phase::Trying,
        Task::CopyOut => Phase::Unmounting,
        _ => Phase::Ready,
    };
    ensure!(
        record.phase == phase,
        "another command has changed the volume"
    );
    match task {
        Task::Try => try_mount(machine, view, control)?,
        Task::CopyIn(bytes) => answer.notes = files::copy_in(machine, record, *bytes, control)?,
        Task::CopyOut => answer.notes = files::copy_out(machine, record, control)?,
        Task::Resize(bytes, step) => upkeep::resize(machine, record, *bytes, *step, control)?,
        Task::Fsck { repair } => answer.notes = upkeep::fsck(machine, record, *repair, control)?,
        Task::Verify { repair } => answer.notes = upkeep::verify(record, *repair, control)?,
        Task::Quota { user, limits } => {
            answer.quotas = quota::tell(&machine.served("files")?, user.as_deref(), *limits)?;
        }
        Task::FindUnlinked => answer.notes = mount::unlinked(&record.mount),
    }
    Ok(())
}

fn examine(
    machine: &Machine,
    view: &View,
    question: &Question,
    control: &Control,
    answer: &mut Answer,
) -> Result<()> {
    let record = &view.record;
    match question {
        Question::Create if !mount::is_mounted(record)? => {
            can_create(machine, view, control, answer)
        }
        Question::Repair(copy) if copy.node == view.own => {
            must_have_packages(view, true)?;
            can_hold(machine, record, copy, answer)
        }
        Question::Remove if machine.is_installed(Unit::Mount) => {
            mount::must_be_unused(&record.mount)?;
            mount::must_not_be_bound(record)
        }
        Question::Do(nodes, task) if nodes.contains(&view.own) => {
            carry_out(machine, view, task, control, answer)
        }
        _ => Ok(()),
    }
}

pub fn answer(
    machine: &Machine,
    view: &View,
    (to, question): &(u64, Question),
    control: &Control,
) -> Answer {
    let mut answer = Answer {
        to: *to,
        host: unum_api::host::name(),
        ..Answer::default()
    };
    answer.obstacle = examine(machine, view, question, control, &mut answer)
        .err()
        .map(|e| format!("{e:#}").chars().take(2000).collect());
    answer
}
