// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands for values in the replicated state.

use std::io::Read;
use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::json;
use unum_api::INTERFACE;
use unum_api::value::MAX_VALUE_BYTES;
use unum_api::value::{
    DeleteValueParameters, GetValueParameters, ListValuesParameters, ListValuesReply,
    RevisionReply, SetValueParameters, Value, WatchValuesParameters, WatchValuesReply,
};
use unum_api::varlink::{self};

use crate::fail::Fail;
use crate::out::{Output, print, table};
use crate::{ask, out};

/// `ssictl kv`.
#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Print a value
    Get(KvGet),
    /// Set a value
    Put(KvPut),
    /// Set a value if it still has a certain revision
    Cas(KvCas),
    /// Delete a value
    Rm(KvRm),
    /// List the values whose names begin with PREFIX
    Ls(KvLs),
    /// Print changes until interrupted
    Watch(KvWatch),
}

impl KvCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            KvCommand::Get(a) => a.output,
            KvCommand::Put(a) => a.output,
            KvCommand::Cas(a) => a.output,
            KvCommand::Rm(a) => a.output,
            KvCommand::Ls(a) => a.output,
            KvCommand::Watch(a) => a.output,
        }
    }
}

/// `ssictl kv get`.
#[derive(Args, Debug)]
pub(crate) struct KvGet {
    /// Name of the value
    pub(crate) name: String,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl kv put`.
#[derive(Args, Debug)]
pub(crate) struct KvPut {
    /// Name of the value
    pub(crate) name: String,
    /// The value, or - to read it from stdin
    pub(crate) value: String,
    /// Allow a name below unum/, to repair Unum's own records
    #[arg(long)]
    pub(crate) internal: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl kv cas`.
#[derive(Args, Debug)]
pub(crate) struct KvCas {
    /// Name of the value
    pub(crate) name: String,
    /// The expected revision; 0 if the value must not exist
    pub(crate) revision: u64,
    /// The value, or - to read it from stdin
    pub(crate) value: String,
    /// Allow a name below unum/, to repair Unum's own records
    #[arg(long)]
    pub(crate) internal: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl kv rm`.
#[derive(Args, Debug)]
pub(crate) struct KvRm {
    /// Name of the value
    pub(crate) name: String,
    /// Delete the value only if it has this revision
    #[arg(long)]
    pub(crate) revision: Option<u64>,
    /// Allow a name below unum/, to repair Unum's own records
    #[arg(long)]
    pub(crate) internal: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl kv ls`.
#[derive(Args, Debug)]
pub(crate) struct KvLs {
    /// First characters of the names (default: all but those below unum/)
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl kv watch`.
#[derive(Args, Debug)]
pub(crate) struct KvWatch {
    /// First characters of the names (default: all but those below unum/)
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Start with the changes after this revision (default: only new changes)
    #[arg(long, value_name = "REVISION")]
    pub(crate) after: Option<u64>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// Runs the command.
pub(crate) fn run(socket: &Path, command: &KvCommand) -> Result<(), Fail> {
    match command {
        KvCommand::Get(a) => {
            let name = a.name.clone();
            let value: Value = ask::once(socket, "GetValue", &GetValueParameters { name })?;
            match a.output {
                Output::Json => out::json(&value),
                Output::Text => out::bytes(&value.value),
            }
        }
        KvCommand::Put(a) => set(socket, &a.name, &a.value, None, a.internal, a.output),
        KvCommand::Cas(a) => set(
            socket,
            &a.name,
            &a.value,
            Some(a.revision),
            a.internal,
            a.output,
        ),
        KvCommand::Rm(a) => {
            let parameters = DeleteValueParameters {
                name: a.name.clone(),
                expected: a.revision,
                internal: a.internal.then_some(true),
            };
            changed(&ask::once(socket, "DeleteValue", &parameters)?, a.output)
        }
        KvCommand::Ls(a) => list(socket, &a.prefix, a.output),
        KvCommand::Watch(a) => watch(socket, a),
    }
}

fn set(
    socket: &Path,
    name: &str,
    value: &str,
    expected: Option<u64>,
    internal: bool,
    output: Output,
) -> Result<(), Fail> {
    let value = if value == "-" {
        stdin()?
    } else {
        value.as_bytes().to_vec()
    };
    // A longer value may not fit into a call, so it is refused here.
    if value.len() > MAX_VALUE_BYTES {
        return Err(Fail::refused(
            "value-too-long",
            format!("a value can have at most {MAX_VALUE_BYTES} bytes"),
        ));
    }
    let parameters = SetValueParameters {
        name: name.to_owned(),
        value,
        expected,
        internal: internal.then_some(true),
    };
    changed(&ask::once(socket, "SetValue", &parameters)?, output)
}

/// Reads stdin, but not much more than the longest permitted value.
fn stdin() -> Result<Vec<u8>, Fail> {
    let mut value = Vec::new();
    let most = u64::try_from(MAX_VALUE_BYTES).unwrap_or(u64::MAX);
    let mut stdin = std::io::stdin().lock().take(most.saturating_add(1));
    let read = stdin.read_to_end(&mut value);
    read.map_err(|e| Fail::other(&e))?;
    Ok(value)
}

fn changed(reply: &RevisionReply, output: Output) -> Result<(), Fail> {
    match output {
        Output::Json => out::json(reply),
        Output::Text => out::line(&reply.revision.to_string()),
    }
}

/// A value shortened to one line of a table.
fn short(value: &[u8]) -> String {
    const MOST: usize = 60;
    let text = String::from_utf8_lossy(value);
    let mut short: String = text
        .chars()
        .take(MOST)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().count() > MOST {
        short.push_str("...");
    }
    short
}

fn list(socket: &Path, prefix: &str, output: Output) -> Result<(), Fail> {
    let prefix = prefix.to_owned();
    let reply: ListValuesReply = ask::once(socket, "ListValues", &ListValuesParameters { prefix })?;
    if output == Output::Json {
        return out::json(&reply);
    }
    let mut rows = table(["NAME", "REVISION", "BYTES", "VALUE"], &[1, 2]);
    for v in reply.values {
        let (revision, bytes) = (v.revision.to_string(), v.value.len().to_string());
        rows.add_row([v.name, revision, bytes, short(&v.value)]);
    }
    print(&rows)
}

/// Prints changes, one per line, until the daemon or a signal ends the command.
fn watch(socket: &Path, a: &KvWatch) -> Result<(), Fail> {
    let parameters = WatchValuesParameters {
        prefix: a.prefix.clone(),
        after: a.after,
    };
    let told = |reply: WatchValuesReply| {
        for change in reply.changes {
            let (revision, name) = (change.revision, &change.name);
            out::line_of_many(&match (a.output, &change.value) {
                (Output::Json, _) => json!(change).to_string(),
                (Output::Text, Some(value)) => format!("{revision} {name} {}", short(value)),
                (Output::Text, None) => format!("{revision} {name} (deleted)"),
            });
        }
    };
    let method = format!("{INTERFACE}.WatchValues");
    let call = |told| ask::connect(socket, None)?.call(&method, &parameters, told);
    let ended: Result<WatchValuesReply, varlink::Error> = call(told);
    ended.map(drop).map_err(|e| Fail::call(socket, e))
}
