// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl bind`, `unbind`, `import` and `export`. `ssi-session` checks and makes the mounts.

use std::path::{self, Path, PathBuf};
use std::process::Command;

use clap::Args;
use serde_json::json;
use unum_api::bindings::{self, Binding, Change, ExportsReply, Order, SetExportParameters, Source};
use unum_api::session::SESSION;

use crate::fail::{Fail, printable};
use crate::out::{Output, Show, print, table};
use crate::{ask, out, run};

/// `ssictl bind`.
#[derive(Args, Debug)]
pub(crate) struct Bind {
    /// Make a read-only union, in which the files that DST has win
    #[arg(short, long, conflicts_with = "before", requires = "src")]
    after: bool,
    /// Make a read-only union, in which the files of SRC win
    #[arg(short, long, requires = "src")]
    before: bool,
    /// The directory to show. Without it, the bindings are listed
    #[arg(requires = "dst")]
    src: Option<PathBuf>,
    /// A directory that you own
    dst: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) show: Show,
}

/// `ssictl unbind`.
#[derive(Args, Debug)]
#[command(allow_missing_positional = true)]
pub(crate) struct Unbind {
    /// Remove only this directory from the union
    src: Option<PathBuf>,
    /// Where it is bound or imported
    dst: PathBuf,
}

/// `ssictl import`.
#[derive(Args, Debug)]
pub(crate) struct Import {
    /// One of those that `ssictl export` lists
    #[arg(value_name = "NODE:PATH", value_parser = place)]
    export: (String, String),
    /// A directory that you own
    dir: PathBuf,
}

/// `ssictl export`.
#[derive(Args, Debug)]
pub(crate) struct Export {
    /// The directory. Without it, the exports are listed
    #[arg(value_name = "NODE:PATH", value_parser = place)]
    export: Option<(String, String)>,
    /// Let nobody write there
    #[arg(long, requires = "export")]
    read_only: bool,
    /// End the export
    #[arg(long, requires = "export", conflicts_with = "read_only")]
    remove: bool,
    #[command(flatten)]
    pub(crate) show: Show,
}

fn place(text: &str) -> Result<(String, String), &'static str> {
    let (node, path) = text
        .split_once(":/")
        .ok_or("expected a node and an absolute path, as in n2:/data")?;
    Ok((node.to_owned(), format!("/{}", path.trim_matches('/'))))
}

pub(crate) fn own() -> Vec<Binding> {
    bindings::below(Path::new("/"))
}

pub(crate) fn change(change: &Change) -> Result<(), Fail> {
    let change = serde_json::to_string(change).map_err(|e| Fail::other(&e))?;
    let done = Command::new(SESSION)
        .args(["--change", &change])
        .output()
        .map_err(|e| Fail::unrunnable(SESSION, &e))?;
    match done.status.code() {
        Some(0) => Ok(()),
        Some(_) => Err(Fail::refused(
            "binding-refused",
            String::from_utf8_lossy(&done.stderr)
                .trim()
                .trim_start_matches("ssi-session: "),
        )),
        None => Err(Fail::timeout("a file server may be down")),
    }
}

/// The working directory may lie under a binding, or be gone.
fn full(path: &Path) -> Result<PathBuf, Fail> {
    path::absolute(path).map_err(|e| Fail::other(&e))
}

pub(crate) fn bind(a: Bind) -> Result<(), Fail> {
    let Some((src, dst)) = a.src.zip(a.dst) else {
        return list(a.show.output);
    };
    let order = match (a.after, a.before) {
        (true, _) => Order::After,
        (_, true) => Order::Before,
        _ => Order::Replace,
    };
    change(&Change::Bind(full(&src)?, order, full(&dst)?))?;
    if let Some(part) = own().last().and_then(Binding::local_part) {
        let part = printable(&part.to_string_lossy());
        out::note(&format!(
            "note: {part} is on no shared file system, so this session's programs cannot move until you unbind it"
        ));
    }
    Ok(())
}

fn list(output: Output) -> Result<(), Fail> {
    let (mut rows, mut objects) = (table(["DIRECTORY", "MOVES", "SHOWS"], &[]), Vec::new());
    for one in own() {
        let shows = match &one.source {
            Source::Directories(layers) => layers
                .iter()
                .map(|layer| layer.path.display().to_string())
                .collect(),
            Source::Import(node, path) => vec![format!("n{node}:{path}")],
            Source::Lent => vec![format!("cpu:{}", one.target.display())],
        };
        let moves = one.local_part().is_none();
        rows.add_row(
            [
                &*one.target.to_string_lossy(),
                if moves { "yes" } else { "no" },
                &shows.join(", "),
            ]
            .map(printable),
        );
        objects.push(json!({ "directory": one.target, "moves": moves, "shows": shows }));
    }
    if output == Output::Json {
        out::json(&objects)
    } else {
        print(&rows)
    }
}

pub(crate) fn unbind(a: Unbind) -> Result<(), Fail> {
    let src = a
        .src
        .map(|src| src.canonicalize().or_else(|_| full(&src)))
        .transpose()?;
    change(&Change::Unbind(src, full(&a.dst)?))
}

pub(crate) fn import(socket: &Path, a: Import) -> Result<(), Fail> {
    let (node, path) = a.export;
    change(&Change::Import(
        run::named(socket, &node)?.id,
        path,
        full(&a.dir)?,
    ))
}

pub(crate) fn export(socket: &Path, a: Export) -> Result<(), Fail> {
    if let Some((node, path)) = a.export {
        return ask::order(
            socket,
            "SetExport",
            &SetExportParameters {
                node,
                path,
                read_only: (!a.remove).then_some(a.read_only),
            },
        );
    }
    let ExportsReply { exports } = ask::once(socket, "Exports", &json!({}))?;
    let mut rows = table(["EXPORT", "MODE"], &[]);
    for one in &exports {
        rows.add_row(
            [
                &*format!("n{}:{}", one.node, one.path),
                if one.read_only { "ro" } else { "rw" },
            ]
            .map(printable),
        );
    }
    if a.show.output == Output::Json {
        out::json(&exports)
    } else {
        print(&rows)
    }
}
