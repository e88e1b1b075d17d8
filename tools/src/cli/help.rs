// SPDX-License-Identifier: MIT OR Apache-2.0

//! The help: commands in groups, and examples.

use std::fmt::Write;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};

/// A command line and its purpose on each line. Those before the empty line are also in the overview.
pub(super) const EXAMPLES: &str = include_str!("examples.txt");

/// The titles in the overview, and their commands.
pub(super) const GROUPS: [(&str, &str); 9] = [
    (
        "Reboot, and keep the programs",
        "status, reboot, cluster reboot, selftest, check, drain, cordon, uncordon, attach",
    ),
    (
        "See and move processes",
        "ps, top, why, deps, migrate, run, cpu, kill, shell, logins",
    ),
    (
        "Store programs on the disk",
        "suspend, resume, checkpoint, restart, protect, unprotect",
    ),
    ("Spread the load", "balance, pin, unpin, nproc"),
    (
        "Manage the cluster",
        "cluster, node, site, user, group, ssh, acl, cap, events, audit",
    ),
    ("Share files", "volume, store, bind, unbind, import, export"),
    (
        "Run services from manifests",
        "apply, get, describe, logs, scale, rollout, delete, pool",
    ),
    ("Let programs work together", "lock, kv, port, shm"),
    ("About this tool", "help, version, completions"),
];

/// The commands that heed a token. The others accept `--cap`, but do not list it.
const WITH_TOKEN: [&str; 8] = [
    "migrate", "why", "kill", "cap", "events", "lock", "kv", "port",
];

/// Words that people try, and what does that.
const MEANT: [(&str, &str); 4] = [
    ("park", "drain --park"),
    ("unpark", "resume --parked"),
    ("nodes", "node ls"),
    ("move", "migrate"),
];

const EXIT_CODES: &str = "\
Exit status:
  0    done
  1    failed
  2    wrong usage
  3    the daemon, a node or the module is not running, or the cluster is degraded
  4    no such process, node or server, or not permitted
  5    refused: the process cannot move, or the cluster declined the request; see the reason code
  6    waiting for the lock would cause a deadlock
  7    the lock was lost while the command ran
  124  not done in time
`lock` exits with the status of its command: 126 or 127 if the command could not be started, 128 plus
the signal number if a signal ended it.";

const CONVENTIONS: &str = "\
`ssictl help COMMAND` has the options and examples of a command. `--json` is short for `-o json`.
A DURATION is written like 90 (seconds), 15m, 1h30m or 7d, and a SIZE like 512M or 1.5T (powers of 1024).";

/// The command that these words name.
pub(super) fn find<'a>(ssictl: &'a Command, path: &str) -> Option<&'a Command> {
    let mut words = path.split_whitespace();
    words.try_fold(ssictl, |command, word| command.find_subcommand(word))
}

/// All commands below this one, each with its words.
pub(super) fn tree(command: &Command) -> Vec<(String, &Command)> {
    let mut all = Vec::new();
    for inner in command.get_subcommands().filter(|c| !c.is_hide_set()) {
        let name = inner.get_name();
        all.push((name.to_owned(), inner));
        let below = tree(inner).into_iter();
        all.extend(below.map(|(path, command)| (format!("{name} {path}"), command)));
    }
    all
}

fn examples<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let all = Vec::from_iter(lines.filter_map(|line| line.split_once(" # ")));
    let width = all.iter().map(|(line, _)| line.len()).max().unwrap_or(0);
    let all = all.iter();
    let all = all.map(|(line, purpose)| format!("\n  {line:width$}  # {purpose}"));
    format!("Examples:{}", String::from_iter(all))
}

fn with_examples(command: Command, above: &str) -> Command {
    let path = format!("{above}{} ", command.get_name());
    let mut own = EXAMPLES.lines().filter(|l| l.starts_with(&path)).peekable();
    match own.peek() {
        Some(_) => command.after_help(examples(own)),
        None => command,
    }
    .mut_subcommands(|inner| with_examples(inner, &path))
}

fn overview(ssictl: &Command) -> String {
    let (mut text, style) = (String::new(), ssictl.get_styles().get_header());
    for (title, paths) in GROUPS {
        let _ = writeln!(text, "{style}{title}:{style:#}");
        for path in paths.split(", ") {
            let about = find(ssictl, path).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let sentence = about.split(". ").next().unwrap_or_default();
            let _ = writeln!(text, "  {path:16}{sentence}");
        }
        text.push('\n');
    }
    format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{text}{style}Options:{style:#}\n{{options}}{{after-help}}"
    )
}

/// Gives all commands their help.
pub(super) fn add(ssictl: Command) -> Command {
    let cap = ssictl.get_arguments().find(|arg| arg.get_id() == "cap");
    let unlisted: Option<Arg> = cap.map(|arg| arg.clone().hide(true));
    let first = examples(EXAMPLES.lines().take_while(|line| !line.is_empty()));
    let overview = overview(&ssictl);
    ssictl
        .help_template(overview)
        .after_help(format!("{first}\n\n{CONVENTIONS}\n\n{EXIT_CODES}"))
        .mut_subcommands(|inner| {
            let ignores_token = !WITH_TOKEN.contains(&inner.get_name());
            with_examples(inner, "ssictl ").args(unlisted.iter().filter(|_| ignores_token))
        })
}

/// `ssictl help`.
pub(crate) fn text(mut ssictl: Command, words: &[String]) -> Result<String, Error> {
    ssictl.build();
    let path = words.join(" ");
    match find(&ssictl, &path) {
        Some(command) => Ok(command.clone().render_long_help().to_string()),
        None => Err(ssictl.error(
            ErrorKind::InvalidSubcommand,
            format!("there is no command {path:?}"),
        )),
    }
}

/// If an unknown command has its name elsewhere in the tree, or in another tool, the error names that.
pub(super) fn with_tip(mut error: Error, ssictl: &Command) -> Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let known = MEANT.iter().filter(|(tried, _)| tried == word);
    let mut namesakes = tree(ssictl);
    namesakes.retain(|(_, command)| command.get_name() == word);
    let paths = known.map(|(_, path)| *path);
    let paths = paths.chain(namesakes.iter().map(|(path, _)| path.as_str()));
    let tips = Vec::from_iter(paths.map(|path| format!("ssictl {path}")));
    if !tips.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(tips),
        );
    }
    error
}
