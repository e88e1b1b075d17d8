// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl volume`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;

use clap::{Args, Subcommand};
use indicatif::BinaryBytes;
use serde_json::json;
use unum_api::volume::{
    AddVolumeParameters, CreateVolumeParameters, MoveVolumeParameters, RemoveVolumeParameters,
    RepairVolumeParameters, Volume, VolumeReply, VolumesReply,
};
use unum_pod_commands::units::size;

use crate::ask;
use crate::fail::{Fail, printable};
use crate::out::{self, Output, Show};

/// The volume that a command is about.
#[derive(Args, Debug)]
pub(crate) struct Which {
    /// Name of the volume
    name: String,
    #[command(flatten)]
    show: Show,
}

/// How the nodes mount a volume.
#[derive(Args, Debug)]
pub(crate) struct Mounting {
    /// Where all nodes mount it. Their own files there go to DIR.local
    #[arg(long, value_name = "DIR")]
    mount: String,
    /// Cache what is read on the disk of each node (FS-Cache)
    #[arg(long)]
    cache: bool,
}

/// `ssictl volume`.
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Give all nodes a directory of this one
    Create {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        how: Mounting,
        /// With 2, a second node has a copy, and takes over by itself [default: 1]
        #[arg(long, value_parser = clap::value_parser!(u8).range(1..=2))]
        copies: Option<u8>,
        /// The places of the copies, such as n1,n2 or n1:/dev/sdb,n2:/dev/sdc [default: this node, and the next]
        #[arg(long, value_name = "NODE[:DEVICE]", value_delimiter = ',')]
        on: Vec<String>,
        /// An empty block device, or a new file, for each of two copies [default: a file in /var/lib/unum-volumes]
        #[arg(long, value_name = "PATH")]
        device: Option<String>,
        /// The size of such a file, such as 500G or 1.5T [default: half of the free room]
        #[arg(long, value_parser = size)]
        size: Option<u64>,
        /// The directory of the first node that is taken over [default: the mount point]
        #[arg(long, value_name = "DIR")]
        from: Option<String>,
        /// A free IPv4 address for the server, in the network of its nodes [default: a link-local one]
        #[arg(long)]
        address: Option<String>,
    },
    /// Have all nodes mount a file system that your site has
    Add {
        #[command(flatten)]
        which: Which,
        /// As in fstab, such as files:/export/home
        source: String,
        #[command(flatten)]
        how: Mounting,
        /// Its type [default: nfs]
        #[arg(long = "type", value_name = "TYPE", value_parser = ["nfs", "ceph"])]
        fs_type: Option<String>,
        /// Mount options, as in fstab
        #[arg(long)]
        options: Option<String>,
    },
    /// List the volumes, and what is wrong with them
    Ls(Show),
    /// Let the node with the other copy serve
    Move {
        #[command(flatten)]
        which: Which,
        /// The node that is to serve
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Make a new copy in place of the one that does not serve
    Repair {
        #[command(flatten)]
        which: Which,
        /// Its place [default: a node without a copy]
        #[arg(long, alias = "to", value_name = "NODE[:DEVICE]")]
        on: Option<String>,
        /// An empty block device, or a new file
        #[arg(long, value_name = "PATH")]
        device: Option<String>,
        /// Also if the old copy works
        #[arg(long)]
        force: bool,
    },
    /// Unmount a volume everywhere, and forget it. Its data stays
    Rm {
        #[command(flatten)]
        which: Which,
        /// Also delete all its files
        #[arg(long)]
        delete_data: bool,
        /// Also if it is in use, or a node is down
        #[arg(long)]
        force: bool,
    },
    /// On the node that serves: run a command for which root is root in the volume
    Exec {
        /// Name of the volume
        name: String,
        /// The command and its arguments
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<OsString>,
    },
}

impl VolumeCommand {
    pub(crate) fn output(&self) -> Output {
        match self {
            Self::Create { which, .. }
            | Self::Add { which, .. }
            | Self::Move { which, .. }
            | Self::Repair { which, .. }
            | Self::Rm { which, .. } => which.show.output,
            Self::Ls(show) => show.output,
            Self::Exec { .. } => Output::Text,
        }
    }
}

fn remarks(volume: &Volume) -> Result<(), Fail> {
    let problems = volume.problems.iter().map(|problem| problem.text.clone());
    problems
        .chain(volume.notes.iter().map(|note| format!("note: {note}")))
        .try_for_each(|line| out::line(&printable(&line)))
}

fn print(volumes: &[Volume]) -> Result<(), Fail> {
    let mut table = out::table(
        [
            "NAME", "MOUNT", "STATE", "SERVER", "SIZE", "USED", "SOURCE", "COPIES",
        ],
        &[4, 5],
    );
    for v in volumes {
        let [server, size, used] = [
            v.server.map(|node| format!("n{node}")),
            v.bytes.map(|bytes| BinaryBytes(bytes).to_string()),
            v.used_percent.map(|used| format!("{used}%")),
        ]
        .map(|text| text.unwrap_or("-".into()));
        let copies = Vec::from_iter(
            v.copies
                .iter()
                .map(|copy| format!("n{} {}", copy.node, copy.state)),
        )
        .join(", ");
        table.add_row([
            &v.name, &v.mount, &v.state, &server, &size, &used, &v.source, &copies,
        ]);
    }
    out::print(&table)?;
    volumes.iter().try_for_each(remarks)
}

fn exec(name: &str, command: &[OsString]) -> Fail {
    let engine = Path::new(unum_volume::DIRECTORY).join(name).join("engine");
    if !unum_volume::is_name(name) || !engine.exists() {
        return Fail::not_found("there is no such volume", "`ssictl volume ls` lists them");
    }
    if !nix::unistd::geteuid().is_root() {
        return Fail::not_found("only root may do that", "");
    }
    Fail::unrunnable(
        "bash",
        &std::process::Command::new("/bin/bash")
            .arg(engine)
            .arg("as_root")
            .args(command)
            .exec(),
    )
}

pub(crate) fn run(socket: &Path, command: VolumeCommand) -> Result<(), Fail> {
    let (is_json, removes) = (
        command.output() == Output::Json,
        matches!(command, VolumeCommand::Rm { .. }),
    );
    let VolumeReply { volume } = match command {
        VolumeCommand::Create {
            which,
            how,
            copies,
            on,
            device,
            size,
            from,
            address,
        } => ask::patiently(
            socket,
            "CreateVolume",
            &CreateVolumeParameters {
                name: which.name,
                mount: how.mount,
                cache: Some(how.cache),
                copies,
                on: Some(on),
                device,
                bytes: size,
                from,
                address,
            },
        ),
        VolumeCommand::Add {
            which,
            source,
            how,
            fs_type,
            options,
        } => ask::patiently(
            socket,
            "AddVolume",
            &AddVolumeParameters {
                name: which.name,
                mount: how.mount,
                cache: Some(how.cache),
                source,
                fs_type,
                options,
            },
        ),
        VolumeCommand::Move { which, to } => ask::patiently(
            socket,
            "MoveVolume",
            &MoveVolumeParameters {
                name: which.name,
                to,
            },
        ),
        VolumeCommand::Repair {
            which,
            on,
            device,
            force,
        } => ask::patiently(
            socket,
            "RepairVolume",
            &RepairVolumeParameters {
                name: which.name,
                on,
                device,
                force: Some(force),
            },
        ),
        VolumeCommand::Rm {
            which,
            delete_data,
            force,
        } => ask::patiently(
            socket,
            "RemoveVolume",
            &RemoveVolumeParameters {
                name: which.name,
                delete_data: Some(delete_data),
                force: Some(force),
            },
        ),
        VolumeCommand::Exec { name, command } => Err(exec(&name, &command)),
        VolumeCommand::Ls(_) => {
            let VolumesReply { volumes } = ask::once(socket, "Volumes", &json!({}))?;
            return if is_json {
                out::json(&volumes)
            } else {
                print(&volumes)
            };
        }
    }?;
    match (is_json, removes) {
        (true, _) => out::json(&volume),
        (_, true) => remarks(&volume),
        _ => print(&[volume]),
    }
}
