// SPDX-License-Identifier: MIT OR Apache-2.0

//! Copies a directory into a new volume, and a volume back into a directory, with the flags of the files and the quotas of their owners.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::fs::{
    CWD, Mode, OFlags, RenameFlags, ResolveFlags, XattrFlags, getxattr, ioctl_getflags,
    ioctl_setflags, openat2, removexattr, renameat_with, setxattr, statvfs, syncfs,
};
use unum_volume::Record;

use crate::job::Control;
use crate::machine::{Machine, new_mode, output};
use crate::survey::{ACLS, NOT_COPIED, Survey, now_s};
use crate::{mount, quota};

/// cp(1) cannot leave files out, so it gets empty ones in their place: FROM TO NAME...
const COPY: &str = r#"from=$0 to=$1; shift
    for name; do [ ! -f "$from/$name" ] || [ -L "$from/$name" ] || mount --no-mtab --bind /dev/null "$from/$name"; done
    exec nice -n 10 cp -aTx "$from" "$to""#;

fn free_bytes(path: &Path) -> Result<u64> {
    let found = statvfs(path)?;
    Ok(found.f_bfree * found.f_frsize)
}

/// `to` is a directory that no user reaches.
fn copy(from: &Path, to: &Path, left_out: &[&str], bytes: u64, control: &Control) -> Result<()> {
    let (mut command, before) = (Command::new("unshare"), free_bytes(to)?);
    command.args(["--mount", "sh", "-ec", COPY]);
    let (status, said) = control.run(command.args([from, to]).args(left_out), || {
        control.tell(
            before.saturating_sub(free_bytes(to).unwrap_or(before)),
            bytes,
        );
    })?;
    let why = said.lines().last().unwrap_or_default();
    ensure!(status == 0, "the files cannot be copied: {why}");
    for name in left_out {
        drop(fs::remove_file(to.join(name)));
    }
    Ok(())
}

/// Like [`copy`], but fails if a file changes meanwhile, as through a mount in a container. Returns what was copied.
fn copy_unchanged(
    from: &Path,
    to: &Path,
    left_out: &[&str],
    bytes: u64,
    control: &Control,
) -> Result<Survey> {
    // The times of files are compared by the second.
    let begun = now_s() + 1;
    (0..3).try_for_each(|_| control.pause())?;
    copy(from, to, left_out, bytes, control)?;
    let survey = Survey::of(from, control)?;
    if let Some((changed, path)) = &survey.newest {
        ensure!(*changed < begun, "{path:?} has changed meanwhile");
    }
    Ok(survey)
}

/// Gives the copies below `to` what cp(1) leaves out, and syncs them. Returns what to say of quotas.
fn finish(survey: &Survey, from: &Path, to: &Path) -> Result<Vec<String>> {
    let top = File::open(to)?;
    for (name, flags) in &survey.flagged {
        let (how, beneath) = (
            OFlags::NONBLOCK | OFlags::CLOEXEC,
            ResolveFlags::NO_SYMLINKS,
        );
        openat2(&top, Path::new(".").join(name), how, Mode::empty(), beneath)
            .and_then(|file| ioctl_setflags(&file, ioctl_getflags(&file)? | *flags))
            .with_context(|| format!("cannot keep the flags of {name:?}"))?;
    }
    let note = match quota::copy(from, to, &survey.owners) {
        Ok(0) => None,
        Ok(count) => Some(format!("the quotas of {count} users and groups are kept")),
        Err(e) => Some(format!("the quotas are not kept: {e:#}")),
    };
    syncfs(top)?;
    Ok(Vec::from_iter(note))
}

/// Makes the directory that a volume takes over read-only. So users can still log in, and change nothing that is copied.
fn protect(machine: &Machine, record: &Record) -> Result<()> {
    fs::write(machine.protection(), "")?;
    let from = record.from.as_str();
    output("60", &["mount", "--bind", "-o", "ro", from, from]).map(drop)
}

pub fn unprotect(machine: &Machine, record: &Record) -> Result<()> {
    if machine.protection().exists() {
        if mount::is_read_only_mount(&record.from)? {
            output("60", &["umount", "--lazy", &record.from])?;
        }
        fs::remove_file(machine.protection())?;
    }
    Ok(())
}

pub fn copy_in(
    machine: &Machine,
    record: &Record,
    bytes: u64,
    control: &Control,
) -> Result<Vec<String>> {
    let (from, to) = (Path::new(&record.from), machine.served("files")?);
    ensure!(
        fs::read_dir(&to)?.next().is_none(),
        "the copying was interrupted"
    );
    if !from.exists() {
        fs::set_permissions(to, Permissions::from_mode(new_mode(record)))?;
        return Ok(Vec::new());
    }
    mount::must_be_free(&record.from)?;
    if !mount::is_read_only_mount(&record.from)? {
        protect(machine, record)?;
    }
    let survey = copy_unchanged(from, &to, &NOT_COPIED, bytes, control)?;
    finish(&survey, from, &to)
}

/// Gives a directory the owner and the rights of another.
fn take_rights(from: &Path, to: &Path) -> Result<()> {
    let (found, mut acl) = (from.metadata()?, vec![0; 1 << 16]);
    for name in ACLS {
        match getxattr(from, name, &mut acl[..]) {
            Ok(length) => setxattr(to, name, &acl[..length], XattrFlags::empty())?,
            Err(_) => drop(removexattr(to, name)),
        }
    }
    chown(to, Some(found.uid()), Some(found.gid()))?;
    Ok(fs::set_permissions(to, found.permissions())?)
}

/// No node has the volume mounted.
pub fn copy_out(machine: &Machine, record: &Record, control: &Control) -> Result<Vec<String>> {
    let (from, to) = (machine.served("files")?, Path::new(&record.mount));
    let (hidden, name) = (to.join(format!(".unum-new-{}", record.id)), &record.mount);
    let done = format!("{name} is a local directory with the files of the volume");
    // An earlier command was interrupted, and users may have worked there since.
    if machine.has("is-local") {
        return Ok(vec![done]);
    }
    drop(fs::remove_dir_all(&hidden));
    ensure!(!mount::is_mounted(record)?, "{name} is still mounted");
    for entry in fs::read_dir(to)? {
        let entry = entry?.file_name();
        let mut own = NOT_COPIED.iter().chain(&["lost+found", ".unum-local"]);
        ensure!(
            own.any(|one| entry == *one),
            "the volume covers {entry:?} in {name} of this node: move that away"
        );
    }
    let (survey, free) = (Survey::of(&from, control)?, free_bytes(to)?);
    ensure!(
        survey.bytes < free,
        "the files need {} MiB, and {name} has room for {} MiB: delete what you do not need of {name}.local",
        survey.bytes.div_ceil(1 << 20),
        free >> 20
    );
    let new = hidden.join("files");
    fs::create_dir(&hidden)?;
    fs::set_permissions(&hidden, Permissions::from_mode(0o700))?;
    fs::create_dir(&new)?;
    let copied = copy_unchanged(&from, &new, &[], survey.bytes, control).and_then(|survey| {
        take_rights(&new, to)?;
        for entry in fs::read_dir(&new)?.collect::<Result<Vec<_>, _>>()? {
            let mut place = to.join(entry.file_name());
            if place.symlink_metadata().is_ok() {
                // That is `lost+found`, or a file of quotas. An empty directory can go.
                if fs::remove_dir(entry.path()).is_ok() {
                    continue;
                }
                place.add_extension("volume");
            }
            renameat_with(CWD, entry.path(), CWD, place, RenameFlags::NOREPLACE)?;
        }
        Ok(survey)
    });
    drop(fs::remove_dir_all(&hidden));
    let mut notes = finish(&copied?, &from, to)?;
    machine.engine(&["mark", "is-local"])?;
    notes.push(done);
    let options = mount::restrictions(name)?;
    let lacking = record.options.difference(&options);
    notes.extend(lacking.map(|option| format!("{name} is no longer mounted {option}")));
    Ok(notes)
}
