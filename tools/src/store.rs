// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl store`.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use unum_api::store::{
    FileReply, FilesReply, GetFileParameters, PutFileParameters, RemoveFileParameters,
};

use crate::ask;
use crate::fail::Fail;
use crate::out::{self, Output, Show};
use crate::stream::{into_file, with_stream};

/// `ssictl store`.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Keep a file on two nodes, and print its name. Put it again to change its mode or group
    Put {
        /// A regular file
        file: PathBuf,
        /// Who may read it, as for chmod: 640 for its group, 644 for all [default: as it is, or 600]
        #[arg(long, value_parser = mode)]
        mode: Option<u32>,
        /// Its group [default: yours]
        #[arg(long, value_parser = |name: &str| crate::names::id_of("group", name))]
        group: Option<u32>,
        #[command(flatten)]
        show: Show,
    },
    /// Check a stored file, and write it out
    Get {
        /// What `put` has printed
        name: String,
        /// Where to [default: standard output]
        file: Option<PathBuf>,
        /// The same
        #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
        output: Option<PathBuf>,
    },
    /// List the files that you may read
    Ls(Show),
    /// Remove files of yours. Others who have put the same keep theirs
    Rm {
        /// What `put` has printed
        #[arg(required = true)]
        name: Vec<String>,
        /// As an administrator: those of this user
        #[arg(long, value_parser = |name: &str| crate::names::id_of("passwd", name))]
        user: Option<u32>,
    },
}

fn mode(text: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(text, 8)
        .ok()
        .filter(|mode| *mode <= 0o777)
        .ok_or("three octal digits are wanted")
}

impl StoreCommand {
    pub(crate) fn output(&self) -> Output {
        match self {
            Self::Put { show, .. } | Self::Ls(show) => show.output,
            Self::Get { .. } | Self::Rm { .. } => Output::Text,
        }
    }
}

fn put(socket: &Path, path: &Path, mode: Option<u32>, gid: Option<u32>) -> Result<FileReply, Fail> {
    let unreadable = |e| Fail::unreadable(&path.to_string_lossy(), &e);
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err(unreadable(io::Error::other("it is no regular file")));
    }
    let mut file = &File::open(path).map_err(unreadable)?;
    let version = move || {
        file.metadata()
            .and_then(|found| Ok((found.len(), found.modified()?)))
    };
    let first @ (bytes, _) = version().map_err(unreadable)?;
    let changed = || io::Error::other(format!("{} changes while it is read", path.display()));
    if bytes == 0 && file.read(&mut [0]).map_err(unreadable)? != 0 {
        return Err(Fail::other(&changed()));
    }
    let label = path
        .file_name()
        .map(|name| name.to_string_lossy().into_owned());
    with_stream(
        // Without the last byte, the daemon keeps nothing.
        |mut to| {
            io::copy(&mut file.take(bytes.saturating_sub(1)), &mut to)?;
            match version()? == first && file.stream_position()? == bytes.saturating_sub(1) {
                true => io::copy(&mut file.take(1), &mut to),
                false => Err(changed()),
            }
        },
        |fd| {
            ask::patiently(
                socket,
                "PutFile",
                &PutFileParameters {
                    fd,
                    bytes,
                    label,
                    mode,
                    gid,
                },
            )
        },
    )
}

fn list(socket: &Path, output: Output) -> Result<(), Fail> {
    let FilesReply { files } = ask::once(socket, "Files", &json!({}))?;
    if output == Output::Json {
        return out::json(&files);
    }
    let mut table = out::table(
        ["NAME", "SIZE", "USER", "GROUP", "MODE", "ON", "FILE"],
        &[1, 2, 3],
    );
    for f in files {
        let nodes = Vec::from_iter(f.nodes.iter().map(|node| format!("n{node}"))).join(",");
        table.add_row([
            f.name,
            BinaryBytes(f.bytes).to_string(),
            f.uid.to_string(),
            f.gid.to_string(),
            format!("{:o}", f.mode),
            nodes,
            f.label,
        ]);
    }
    out::print(&table)
}

pub(crate) fn run(socket: &Path, command: StoreCommand) -> Result<(), Fail> {
    match command {
        StoreCommand::Put {
            file,
            mode,
            group,
            show,
        } => match (put(socket, &file, mode, group)?.file, show.output) {
            (file, Output::Json) => out::json(&file),
            (file, Output::Text) => out::line(&file.name),
        },
        StoreCommand::Get { name, file, output } => {
            let get = |fd| {
                ask::patiently::<Value>(socket, "GetFile", &GetFileParameters { name, fd })
                    .map(drop)
            };
            match file.or(output).filter(|path| path != Path::new("-")) {
                Some(path) => into_file(&path, 0o666, get),
                None => with_stream(
                    |mut from| {
                        io::copy(&mut from, &mut io::stdout().lock())
                            .and_then(|bytes| io::Write::flush(&mut io::stdout()).map(|()| bytes))
                    },
                    get,
                ),
            }
        }
        StoreCommand::Ls(show) => list(socket, show.output),
        StoreCommand::Rm { name, user } => name.into_iter().try_for_each(|name| {
            ask::order(
                socket,
                "RemoveFile",
                &RemoveFileParameters { name, uid: user },
            )
        }),
    }
}
