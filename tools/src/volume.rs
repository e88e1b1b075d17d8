// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl volume`.

mod request;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;

use clap::{Args, Subcommand};
use indicatif::BinaryBytes;
use serde_json::json;
use unum_api::volume::{Volume, VolumeQuotasParameters, VolumeQuotasReply, VolumesReply};
use unum_pod_commands::units::size;

use crate::ask;
use crate::fail::{Fail, printable};
use crate::out::{self, Output, Show};

const NEARLY_FULL_PERCENT: u64 = 95;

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

/// Whether a command shows its plan and asks, which it does at a terminal.
#[derive(Args, Debug)]
pub(crate) struct Asking {
    /// Only say what would happen
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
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
        /// An empty block device, or a new file, for each of two copies [default: a file on the partition of the mount point, or in /var/lib/unum-volumes]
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
        #[command(flatten)]
        asking: Asking,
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
        #[command(flatten)]
        asking: Asking,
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
        #[command(flatten)]
        asking: Asking,
    },
    /// Enlarge a volume with two copies while it is in use
    Resize {
        #[command(flatten)]
        which: Which,
        /// The new size of each copy, such as 2T
        #[arg(value_parser = size)]
        size: u64,
    },
    /// Show what users have in a volume, or limit one
    Quota {
        #[command(flatten)]
        which: Which,
        /// Name or UID [default: all people]
        user: Option<String>,
        /// The most that the user's files may hold, such as 50G; 0 is no limit
        #[arg(long, requires = "user", value_parser = size)]
        size: Option<u64>,
        /// The most files that the user may have; 0 is no limit
        #[arg(long, requires = "user", value_name = "NUMBER")]
        files: Option<u64>,
    },
    /// Let no node serve a volume. Programs wait until it is started
    Stop {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        asking: Asking,
    },
    /// Serve a stopped volume again
    Start(Which),
    /// Check the file system of a stopped volume with two copies
    Fsck {
        #[command(flatten)]
        which: Which,
        /// Also correct its errors
        #[arg(long)]
        repair: bool,
    },
    /// Compare the two copies while they are in use
    Verify {
        #[command(flatten)]
        which: Which,
        /// Overwrite what differs with the blocks of the node that serves
        #[arg(long)]
        repair: bool,
    },
    /// On the node that serves: take a volume back into a cluster that was restored from an older backup
    Adopt(Which),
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
        /// Also if the old copy works. There is only one until the new one is synced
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
        /// First copy its files to the mount point of the node that serves it
        #[arg(long, conflicts_with_all = ["delete_data", "force"])]
        to_local: bool,
        /// Do not ask before files are deleted
        #[arg(short, long)]
        yes: bool,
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
            | Self::Resize { which, .. }
            | Self::Quota { which, .. }
            | Self::Stop { which, .. }
            | Self::Start(which)
            | Self::Fsck { which, .. }
            | Self::Verify { which, .. }
            | Self::Adopt(which)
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
    for v in volumes {
        remarks(v)?;
        if let Some(used) = v
            .used_inodes_percent
            .filter(|used| *used >= NEARLY_FULL_PERCENT)
        {
            out::line(&format!(
                "note: {used} % of the inodes of {} are used",
                v.name
            ))?;
        }
    }
    Ok(())
}

fn quotas(socket: &Path, parameters: &VolumeQuotasParameters, output: Output) -> Result<(), Fail> {
    let VolumeQuotasReply { quotas } = ask::patiently(socket, "VolumeQuotas", parameters)?;
    if output == Output::Json {
        return out::json(&quotas);
    }
    let mut table = out::table(["USER", "SIZE", "LIMIT", "FILES", "LIMIT"], &[1, 2, 3, 4]);
    for quota in quotas {
        table.add_row([
            printable(&quota.user),
            BinaryBytes(quota.bytes).to_string(),
            quota
                .max_bytes
                .map_or("-".into(), |most| BinaryBytes(most).to_string()),
            quota.files.to_string(),
            quota.max_files.map_or("-".into(), |most| most.to_string()),
        ]);
    }
    out::print(&table)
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
    let output = command.output();
    let removes = matches!(command, VolumeCommand::Rm { .. });
    let volumes = match command {
        VolumeCommand::Exec { name, command } => return Err(exec(&name, &command)),
        VolumeCommand::Quota {
            which,
            user,
            size,
            files,
        } => {
            let parameters = VolumeQuotasParameters {
                name: which.name,
                user,
                max_bytes: size,
                max_files: files,
            };
            return quotas(socket, &parameters, output);
        }
        VolumeCommand::Ls(_) => {
            let VolumesReply { volumes } = ask::once(socket, "Volumes", &json!({}))?;
            if output == Output::Json {
                return out::json(&volumes);
            }
            volumes
        }
        change => match (request::send(socket, change)?, output) {
            (None, _) => return Ok(()),
            (Some(volume), Output::Json) => return out::json(&volume),
            (Some(volume), _) if removes => return remarks(&volume),
            (Some(volume), _) => vec![volume],
        },
    };
    print(&volumes)
}
