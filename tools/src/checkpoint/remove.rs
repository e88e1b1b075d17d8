// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl checkpoint rm`.

use std::path::Path;

use clap::Args;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use unum_api::checkpoint::{Image, RemoveImageParameters};

use super::{all_images, call, is_stored};
use crate::fail::{Fail, printable};
use crate::{out, question};

/// `ssictl checkpoint rm`.
#[derive(Args, Debug)]
pub(super) struct Remove {
    /// The ID of an image, or its PID
    #[arg(required = true)]
    image: Vec<String>,
    /// Do not ask at a terminal before the only copy of a program is deleted
    #[arg(short, long)]
    force: bool,
}

/// Deletes images. Only a person is asked before, and told afterwards.
pub(super) fn remove(socket: &Path, a: &Remove) -> Result<(), Fail> {
    let asks = !a.force && question::is_attended();
    if asks {
        let losses = losses(all_images(socket)?, &a.image, has_ended);
        losses.iter().for_each(|loss| out::note(&printable(loss)));
        if !losses.is_empty() && !question::is_confirmed("Delete nevertheless?")? {
            return Err(Fail::said("nothing was deleted", ""));
        }
    }
    // An image of files has the PID 0. It would go with the last of its programs, and then be missed.
    let mut images = a.image.clone();
    images.sort_by_key(|image| !image.starts_with("0-"));
    for image in images {
        let done = format!("{} is deleted", printable(&image));
        call(socket, "RemoveImage", &RemoveImageParameters { image })?;
        if asks {
            out::note(&done);
        }
    }
    Ok(())
}

/// Whether no node runs this process: a signal finds it on any.
fn has_ended(pid: u32) -> bool {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    pid.is_none_or(|pid| !matches!(test_kill_process(pid), Ok(()) | Err(Errno::PERM)))
}

/// What exists nowhere else when the images with these IDs or PIDs are gone.
fn losses(all: Vec<Image>, names: &[String], has_ended: impl Fn(u32) -> bool) -> Vec<String> {
    let is_named =
        |image: &Image| names.contains(&image.id) || names.contains(&image.pid.to_string());
    let (named, kept): (Vec<_>, Vec<_>) = all.into_iter().partition(is_named);
    let loss = |image: &Image| {
        let (pid, comm) = (image.pid, &image.comm);
        let state = match image.kind.as_str() {
            "files" => return Some(format!("{} has the only copy of temporary files", image.id)),
            kind if is_stored(image) => kind,
            "checkpoint" if kept.iter().all(|other| other.pid != pid) && has_ended(pid) => {
                "not running"
            }
            _ => return None,
        };
        Some(format!(
            "{pid} {comm} is {state}, and would be lost for good"
        ))
    };
    let mut losses = Vec::from_iter(named.iter().filter_map(loss));
    losses.dedup();
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_copy_is_a_loss() {
        let all = [
            (1, "1-a", "suspended"),
            (1, "1-b", "checkpoint"),
            (2, "2-a", "checkpoint"),
            (2, "2-b", "checkpoint"),
            (3, "3-a", "checkpoint"),
            (4, "4-a", "parked"),
            (5, "5-a", "files"),
        ];
        let all = all.map(|(pid, id, kind)| Image {
            pid,
            id: id.to_owned(),
            kind: kind.to_owned(),
            ..Image::default()
        });
        for (names, lost) in [
            ("1-a", 1),
            ("1-b", 0),
            ("2-a", 0),
            ("2-a 2-b", 1),
            ("3", 0),
            ("4 5-a", 2),
            ("6", 0),
        ] {
            let names = Vec::from_iter(names.split(' ').map(str::to_owned));
            let losses = losses(all.to_vec(), &names, |pid| pid != 3);
            assert_eq!(losses.len(), lost, "{names:?}: {losses:?}");
        }
        assert!(!has_ended(1) && has_ended(i32::MAX.cast_unsigned()));
    }
}
