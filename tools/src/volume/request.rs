// SPDX-License-Identifier: MIT OR Apache-2.0

//! Sends a command that changes a volume to the daemon, with its plan, its question and its progress.

use std::path::Path;

use serde_json::{Value, json};
use unum_api::volume::{
    AddVolumeParameters, CheckVolumeParameters, CreateVolumeParameters, MoveVolumeParameters,
    RemoveVolumeParameters, RepairVolumeParameters, ResizeVolumeParameters, Volume, VolumeReply,
};

use super::{Asking, VolumeCommand};
use crate::fail::{Fail, printable};
use crate::out::{self, Output};
use crate::progress::{self, Progress};
use crate::question::{is_attended, is_confirmed};

/// What Ctrl-C does to the methods that it cancels.
const CANCELLED: [(&str, &str); 5] = [
    (
        "CreateVolume",
        "cancelled: the nodes keep their own files, unless `ssictl volume ls` still lists the volume in a minute",
    ),
    (
        "AddVolume",
        "cancelled, unless `ssictl volume ls` still lists the volume in a minute",
    ),
    (
        "RemoveVolume",
        "cancelled, unless `ssictl volume ls` says `removing`, or lists the volume no more",
    ),
    ("FsckVolume", "cancelled: the volume stays stopped"),
    ("VerifyVolume", "cancelled"),
];

/// The method and its parameters; nothing for the commands that change no volume.
fn call_of(command: VolumeCommand) -> Option<(&'static str, Value, Option<Asking>)> {
    let check = |name, repair| {
        json!(CheckVolumeParameters {
            name,
            repair: Some(repair)
        })
    };
    Some(match command {
        VolumeCommand::Create {
            which,
            how,
            copies,
            on,
            device,
            size,
            from,
            address,
            asking,
        } => {
            let parameters = CreateVolumeParameters {
                name: which.name,
                mount: how.mount,
                cache: Some(how.cache),
                copies,
                on: Some(on),
                device,
                bytes: size,
                from,
                address,
                dry_run: None,
            };
            ("CreateVolume", json!(parameters), Some(asking))
        }
        VolumeCommand::Add {
            which,
            source,
            how,
            fs_type,
            options,
            asking,
        } => {
            let parameters = AddVolumeParameters {
                name: which.name,
                mount: how.mount,
                cache: Some(how.cache),
                source,
                fs_type,
                options,
                dry_run: None,
            };
            ("AddVolume", json!(parameters), Some(asking))
        }
        VolumeCommand::Move { which, to, asking } => {
            let (name, dry_run) = (which.name, None);
            (
                "MoveVolume",
                json!(MoveVolumeParameters { name, to, dry_run }),
                Some(asking),
            )
        }
        VolumeCommand::Repair {
            which,
            on,
            device,
            force,
        } => {
            let (name, force) = (which.name, Some(force));
            (
                "RepairVolume",
                json!(RepairVolumeParameters {
                    name,
                    on,
                    device,
                    force
                }),
                None,
            )
        }
        VolumeCommand::Rm {
            which,
            delete_data,
            force,
            to_local,
            ..
        } => {
            let parameters = RemoveVolumeParameters {
                name: which.name,
                delete_data: Some(delete_data),
                force: Some(force),
                to_local: to_local.then_some(true),
            };
            ("RemoveVolume", json!(parameters), None)
        }
        VolumeCommand::Resize { which, size: bytes } => {
            let name = which.name;
            (
                "ResizeVolume",
                json!(ResizeVolumeParameters { name, bytes }),
                None,
            )
        }
        VolumeCommand::Stop { which, asking } => {
            ("StopVolume", json!({ "name": which.name }), Some(asking))
        }
        VolumeCommand::Start(which) => ("StartVolume", json!({ "name": which.name }), None),
        VolumeCommand::Adopt(which) => ("AdoptVolume", json!({ "name": which.name }), None),
        VolumeCommand::Fsck { which, repair } => ("FsckVolume", check(which.name, repair), None),
        VolumeCommand::Verify { which, repair } => {
            ("VerifyVolume", check(which.name, repair), None)
        }
        VolumeCommand::Ls(_) | VolumeCommand::Quota { .. } | VolumeCommand::Exec { .. } => {
            return None;
        }
    })
}

fn must_be_confirmed(question: &str) -> Result<(), Fail> {
    is_confirmed(question)?
        .then_some(())
        .ok_or_else(|| Fail::said("nothing has changed", ""))
}

/// Returns the volume as it is afterwards; nothing if all is said already.
pub(super) fn send(socket: &Path, command: VolumeCommand) -> Result<Option<Volume>, Fail> {
    let output = command.output();
    let may_ask = is_attended() && output == Output::Text;
    if let VolumeCommand::Rm {
        which,
        delete_data: true,
        yes: false,
        ..
    } = &command
        && may_ask
    {
        must_be_confirmed(&format!(
            "Delete all files of the volume {}?",
            printable(&which.name)
        ))?;
    }
    let Some((method, parameters, asking)) = call_of(command) else {
        return Ok(None);
    };
    let mut shows_plan = output == Output::Text;
    if let Some(Asking { dry_run, .. }) = asking.filter(|one| one.dry_run || may_ask && !one.yes) {
        let mut dry = parameters.clone();
        dry["dry_run"] = true.into();
        let VolumeReply { volume, .. } = crate::ask::patiently(socket, method, &dry)?;
        if output == Output::Json {
            return Ok(Some(volume));
        }
        for line in &volume.notes {
            out::line(&printable(line))?;
        }
        if dry_run {
            return Ok(None);
        }
        if !volume.notes.is_empty() {
            must_be_confirmed("Go on?")?;
        }
        shows_plan = false;
    }
    let goes_on = "the command goes on: see `ssictl volume ls`";
    let cancelled = CANCELLED.iter().find(|one| one.0 == method);
    progress::explain_interruption(cancelled.map_or(goes_on, |one| one.1).to_owned())
        .map_err(|e| Fail::other(&e))?;
    let mut bar = Progress::new(output);
    let last = progress::call(socket, method, &parameters, |news: VolumeReply| {
        if shows_plan {
            bar.above(|| {
                news.volume
                    .notes
                    .iter()
                    .for_each(|line| out::note(&printable(line)))
            });
        }
        news.transfer
            .into_iter()
            .for_each(|transfer| bar.show(transfer));
    });
    last.map(|reply| Some(reply.volume))
        .map_err(|e| Fail::call(socket, e))
}
