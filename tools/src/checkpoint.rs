// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl suspend`, `resume`, `checkpoint`, `restart`, `protect` and `unprotect`.

mod remove;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::json;
use unum_api::checkpoint::{
    CheckpointParameters, Image, ImageReply, ImagesReply, ProtectParameters, RestartParameters,
    SuspendParameters, UnprotectParameters,
};
use unum_pod_commands::units::span;

use self::remove::{Remove, remove};
use crate::fail::{Fail, printable};
use crate::out::{self, Output, Show};
use crate::stream::{into_file, with_stream};
use crate::{ask, question};

/// `ssictl suspend`.
#[derive(Args, Debug)]
pub(crate) struct Suspend {
    /// Process ID
    pid: u32,
    /// Only say whether that would work, and what it would lose
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(crate) show: Show,
}

/// `ssictl checkpoint`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Checkpoint {
    #[command(subcommand)]
    command: Option<CheckpointCommand>,
    /// Process ID
    #[arg(required = true)]
    pid: Option<u32>,
    /// Write the image to this file, and not to the store. `json` and `text` are output formats, as elsewhere
    #[arg(short, long, value_name = "FILE")]
    output: Vec<PathBuf>,
    /// The same as `-o json`
    #[arg(long, hide = true)]
    json: bool,
    /// Also store the files that it has open for writing, and your temporary files
    #[arg(long)]
    copy_files: bool,
}

#[derive(Debug, Subcommand)]
enum CheckpointCommand {
    /// List your images, or all as an administrator
    Ls(Show),
    /// Delete images. A suspended program is lost then
    Rm(Remove),
}

/// What `resume` and `restart` have in common.
#[derive(Args, Debug)]
pub(crate) struct Start {
    /// Take this file as it is, although it has changed, or do without it if it is gone. May be repeated
    #[arg(long, value_name = "FILE")]
    accept: Vec<PathBuf>,
    /// Bring back all temporary files that were removed since, also those that it does not use
    #[arg(long)]
    all_files: bool,
    /// Also if the processor lacks a feature, the kernel is older, memory is short, or a node that may run it does not answer
    #[arg(long)]
    force: bool,
    /// Wait for its end, and exit with its status
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    pub(crate) show: Show,
}

/// `ssictl resume`.
#[derive(Args, Debug)]
pub(crate) struct Resume {
    /// Its PID, or the ID of its image
    #[arg(required_unless_present = "parked")]
    image: Option<String>,
    /// Resume all parked programs without a reboot
    #[arg(long, conflicts_with_all = ["image", "wait"])]
    parked: bool,
    #[command(flatten)]
    pub(crate) start: Start,
}

/// `ssictl restart`.
#[derive(Args, Debug)]
pub(crate) struct Restart {
    /// A file, the ID of an image, or a PID for its newest one
    image: PathBuf,
    /// Node: `2`, `n2` or its name [default: this one]
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    #[command(flatten)]
    pub(crate) start: Start,
}

/// How a program is protected.
#[derive(Args, Debug, Default)]
pub(crate) struct Protection {
    /// Time between two checkpoints, such as 30s or 2h [default: 10m, and at least 20 times what one takes]
    #[arg(long, value_name = "DURATION", value_parser = span)]
    every: Option<Duration>,
    /// Put the files that it has open for writing, and your temporary files, into each checkpoint
    #[arg(long)]
    copy_files: bool,
}

/// `ssictl protect`.
#[derive(Args, Debug)]
pub(crate) struct Protect {
    /// Process ID
    pid: u32,
    #[command(flatten)]
    how: Protection,
    #[command(flatten)]
    pub(crate) show: Show,
}

fn format_of(word: &Path) -> Option<Output> {
    Output::from_str(word.to_str()?, false).ok()
}

impl Checkpoint {
    pub(crate) fn output(&self) -> Output {
        match &self.command {
            Some(CheckpointCommand::Ls(show)) => show.output,
            _ if self.json => Output::Json,
            _ => self
                .output
                .iter()
                .find_map(|word| format_of(word))
                .unwrap_or(Output::Text),
        }
    }
}

impl Protection {
    pub(crate) fn of(&self, pid: u32) -> ProtectParameters {
        ProtectParameters {
            pid,
            every_s: self.every.map(|time| time.as_secs()),
            copy_files: Some(self.copy_files),
            later: None,
            to: None,
        }
    }
}

/// An image may take hours.
pub(crate) fn call(
    socket: &Path,
    method: &str,
    parameters: &impl Serialize,
) -> Result<ImageReply, Fail> {
    ask::patiently(socket, method, parameters)
}

fn size(image: &Image) -> String {
    format!("{} MiB", image.bytes.div_ceil(1 << 20))
}

fn cost(image: &Image) -> String {
    format!(
        "{}, stopped for {}.{:03} ms",
        size(image),
        image.stopped_us / 1000,
        image.stopped_us % 1000
    )
}

/// The kind of an image without a program.
const FILES: &str = "files";

fn tell(
    reply: ImageReply,
    output: Output,
    what: impl FnOnce(&Image) -> String,
) -> Result<(), Fail> {
    let image = reply.image.unwrap_or_default();
    if output == Output::Json {
        return out::json(&image);
    }
    for note in &image.notes {
        out::note(&format!("note: {}", printable(note)));
    }
    if image.kind == FILES {
        return out::line("the temporary files are back");
    }
    out::line(&format!(
        "{} {} {}",
        image.pid,
        image.comm.escape_debug(),
        what(&image)
    ))
}

pub(crate) fn suspend(socket: &Path, a: &Suspend) -> Result<(), Fail> {
    let reply = call(
        socket,
        "Suspend",
        &SuspendParameters {
            pid: a.pid,
            dry_run: Some(a.dry_run),
        },
    )?;
    tell(reply, a.show.output, |image| match a.dry_run {
        true => format!("can be suspended: {}", size(image)),
        false => format!(
            "is suspended: {}; `ssictl resume {}` continues it",
            size(image),
            image.pid
        ),
    })
}

pub(crate) fn checkpoint(socket: &Path, a: &Checkpoint) -> Result<(), Fail> {
    let parameters = CheckpointParameters {
        pid: a.pid.unwrap_or(0),
        copy_files: Some(a.copy_files),
        fd: None,
    };
    let file = a.output.iter().rfind(|word| format_of(word).is_none());
    if let Some(word @ ("yaml" | "wide" | "name")) = file.and_then(|file| file.to_str()) {
        let text = format!("{word} is no format here, but a file for the memory of the program");
        let hint = format!("write `-o json` for a format, or `-o ./{word}` for that file");
        // A script may mean the file.
        if question::is_attended() {
            return Err(Fail::usage(text, &hint));
        }
        out::note(&format!("warning: {text}; {hint}"));
    }
    match (&a.command, file) {
        (Some(CheckpointCommand::Ls(show)), _) => list(socket, show.output),
        (Some(CheckpointCommand::Rm(a)), _) => remove(socket, a),
        (None, Some(path)) => tell(
            into_file(path, 0o600, |fd| {
                call(
                    socket,
                    "Checkpoint",
                    &CheckpointParameters {
                        fd: Some(fd),
                        ..parameters
                    },
                )
            })?,
            a.output(),
            |image| format!("is in {}: {}", path.display(), cost(image)),
        ),
        (None, None) => tell(
            call(socket, "Checkpoint", &parameters)?,
            a.output(),
            |image| format!("has checkpoint {}: {}", image.id, cost(image)),
        ),
    }
}

pub(crate) fn all_images(socket: &Path) -> Result<Vec<Image>, Fail> {
    let reply: ImagesReply = ask::once(socket, "Images", &json!({}))?;
    for node in reply.missing {
        out::note(&format!("warning: n{node} does not answer"));
    }
    Ok(reply.images)
}

/// Whether the image is a program that waits for its resume.
pub(crate) fn is_stored(image: &Image) -> bool {
    ["suspended", "parked"].contains(&image.kind.as_str())
}

/// What to do with a PID that is not running because it is stored.
pub(crate) fn hint_if_stored(socket: &Path, pid: u32) -> Option<String> {
    let reply: ImagesReply = ask::once(socket, "Images", &json!({})).ok()?;
    let mut all = reply.images.into_iter();
    let kind = all.find(|image| image.pid == pid && is_stored(image))?.kind;
    Some(format!("it is {kind}: `ssictl resume {pid}` continues it"))
}

fn list(socket: &Path, output: Output) -> Result<(), Fail> {
    let all = all_images(socket)?;
    if output == Output::Json {
        return out::json(&all);
    }
    let mut table = out::table(
        ["ID", "KIND", "PID", "USER", "ON", "MADE", "SIZE", "COMMAND"],
        &[2, 3, 6],
    );
    for i in &all {
        let (node, made) = (
            i.node.map_or("-".to_owned(), |node| format!("n{node}")),
            if i.made_ms == 0 {
                "-".to_owned()
            } else {
                out::time(i.made_ms)
            },
        );
        table.add_row([
            i.id.clone(),
            i.kind.clone(),
            i.pid.to_string(),
            i.uid.to_string(),
            node,
            made,
            size(i),
            match i.kind == FILES {
                true => "(temporary files)".to_owned(),
                false => i.comm.escape_debug().to_string(),
            },
        ]);
    }
    out::print(&table)?;
    all.iter().try_for_each(|i| {
        let expiry = i
            .expires_ms
            .map(|ms| format!("it is kept until {}", out::time(ms)));
        i.notes
            .iter()
            .chain(&expiry)
            .try_for_each(|note| out::line(&format!("note: {}: {}", i.id, printable(note))))
    })
}

impl Start {
    fn parameters(&self, image: Option<String>) -> RestartParameters {
        let whole = |path: &PathBuf| {
            let missing = || {
                let path = std::path::absolute(path).ok()?;
                let directory = fs::canonicalize(path.parent()?).ok()?;
                Some(directory.join(path.file_name()?))
            };
            fs::canonicalize(path)
                .ok()
                .or_else(missing)
                .unwrap_or_else(|| path.clone())
                .to_string_lossy()
                .into_owned()
        };
        // The name of a symbolic link itself may be meant, if another user has taken it.
        let links = self.accept.iter().filter(|path| path.is_symlink());
        let links = links.map(|path| path.to_string_lossy().into_owned());
        let accept = Some(self.accept.iter().map(whole).chain(links).collect());
        RestartParameters {
            image,
            accept,
            all_files: self.all_files.then_some(true),
            force: Some(self.force),
            wait: Some(self.wait),
            ..RestartParameters::default()
        }
    }

    fn tell(&self, reply: ImageReply) -> Result<ExitCode, Fail> {
        let code = reply.status.map(|status| {
            if status.trailing_zeros() >= 7 {
                status >> 8
            } else {
                128 + (status & 0x7f)
            }
        });
        tell(reply, self.show.output, |image| match (code, image.node) {
            (Some(code), _) => format!("has ended with status {code}"),
            (None, _) if self.wait => "has moved on, so its status is unknown".to_owned(),
            (None, Some(node)) => format!("runs again on n{node}"),
            (None, None) => "runs again".to_owned(),
        })?;
        Ok(u8::try_from(code.unwrap_or(self.wait.into()))
            .unwrap_or(1)
            .into())
    }
}

pub(crate) fn resume(socket: &Path, a: &Resume) -> Result<ExitCode, Fail> {
    let one = |image| {
        a.start.tell(call(
            socket,
            "Restart",
            &RestartParameters {
                once: Some(true),
                ..a.start.parameters(image)
            },
        )?)
    };
    if !a.parked {
        return one(a.image.clone());
    }
    let mut parked = all_images(socket)?;
    parked.retain(|image| image.kind == "parked");
    // In the order of their starts, so that a server comes before its clients.
    parked.sort_by_key(|image| image.pid);
    let failures = parked
        .into_iter()
        .filter_map(|image| one(Some(image.id)).err());
    Ok(failures.fold(ExitCode::SUCCESS, |_, fail| {
        fail.report(a.start.show.output == Output::Json)
    }))
}

pub(crate) fn restart(socket: &Path, a: &Restart) -> Result<ExitCode, Fail> {
    let name = a.image.to_string_lossy();
    let parameters = RestartParameters {
        on: a.on.clone(),
        ..a.start.parameters(Some(name.to_string()))
    };
    if !a.image.is_file() && name.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-') {
        return a.start.tell(call(socket, "Restart", &parameters)?);
    }
    let file = File::open(&a.image).map_err(|e| Fail::unreadable(&name, &e))?;
    a.start.tell(with_stream(
        |mut to| io::copy(&mut &file, &mut to),
        |fd| {
            call(
                socket,
                "Restart",
                &RestartParameters {
                    fd: Some(fd),
                    ..parameters
                },
            )
        },
    )?)
}

pub(crate) fn protect(socket: &Path, a: &Protect) -> Result<(), Fail> {
    tell(
        call(socket, "Protect", &a.how.of(a.pid))?,
        a.show.output,
        |image| format!("is protected: {}", cost(image)),
    )
}

pub(crate) fn unprotect(socket: &Path, pid: u32, after_move: bool) -> Result<(), Fail> {
    ask::order(
        socket,
        "Unprotect",
        &UnprotectParameters {
            pid,
            after_move: Some(after_move),
        },
    )
}
