// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl completions`. The scripts know the grammar, and ask this tool for nodes, PIDs and images.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use clap::{Arg, Args, Command};
use clap_complete::Shell;
use serde_json::json;
use unum_api::NodesReply;

use crate::fail::Fail;
use crate::{ask, checkpoint, out, ps};

/// A shell waits no longer for the daemon.
const PATIENCE: Duration = Duration::from_secs(3);

/// The first line of the function in the scripts for bash and zsh.
const FUNCTION: &str = "_ssictl() {\n";
const BASH: &str = r#"    mapfile -t COMPREPLY < <(ssictl completions bash -- "${COMP_WORDS[@]:1:COMP_CWORD-1}" "$2" 2>/dev/null)
    ((${#COMPREPLY[@]})) && return
"#;
const ZSH: &str = r#"    local -a found=(${(f)"$(ssictl completions zsh -- "${(@)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null)"})
    (($#found)) && compadd -a found && return
"#;
const FISH: &str = r#"function __fish_ssictl_found
    ssictl completions fish -- (commandline -opc)[2..] "$(commandline -ct)" 2>/dev/null
end
complete -c ssictl -a '(__fish_ssictl_found)'
complete -c ssictl -l to -l on -l node -l without -n '__fish_ssictl_found | string length -q' -x -a '(__fish_ssictl_found)'
"#;

/// `ssictl completions`.
#[derive(Args, Debug)]
pub(crate) struct Completions {
    /// The shell
    shell: Shell,
    /// In place of the script, print the nodes, PIDs or images with which the last of these words can go on
    #[arg(last = true, hide = true)]
    words: Vec<String>,
}

/// Prints a completion script, or answers one.
pub(crate) fn completions(socket: &Path, a: &Completions, mut ssictl: Command) -> Result<(), Fail> {
    if let Some((begun, before)) = a.words.split_last() {
        std::thread::spawn(|| {
            std::thread::sleep(PATIENCE);
            std::process::exit(1);
        });
        ssictl.build();
        let kind = wanted(&ssictl, before).filter(|_| !begun.starts_with('-'));
        let all = candidates(socket, kind.unwrap_or_default())?;
        let mut fitting = all.iter().filter(|word| word.starts_with(begun));
        return fitting.try_for_each(|word| out::line(word));
    }
    let mut script = Vec::new();
    clap_complete::generate(a.shell, &mut ssictl, "ssictl", &mut script);
    let script = String::from_utf8_lossy(&script);
    let begin_with = |lines| script.replacen(FUNCTION, &format!("{FUNCTION}{lines}"), 1);
    let script = match a.shell {
        Shell::Bash => begin_with(BASH),
        Shell::Zsh => begin_with(ZSH),
        Shell::Fish => format!("{script}{FISH}"),
        _ => script.into_owned(),
    };
    out::bytes(script.as_bytes())
}

/// The name of the value that follows these words, such as `NODE`.
fn wanted<'a>(mut command: &'a Command, before: &[String]) -> Option<&'a str> {
    let (mut option, mut position) = (None::<&Arg>, 0);
    // bash makes three words of `--to=n2`.
    for word in before.iter().filter(|word| *word != "=") {
        if option.take().is_some() {
            continue;
        }
        if word == "--" {
            return None;
        } else if word.starts_with('-') {
            let mut all = command.get_arguments();
            option = all.find(|arg| arg.get_action().takes_values() && is_spelled(arg, word));
        } else if let Some(inner) = command.find_subcommand(word).filter(|_| position == 0) {
            command = inner;
        } else {
            position += 1;
        }
    }
    let repeated = command.get_positionals().last();
    let repeated = repeated.filter(|arg| matches!(arg.get_action(), clap::ArgAction::Append));
    let arg = option.or(command.get_positionals().nth(position));
    // After the first word of another command, no option is one of this tool.
    let is_foreign = position >= command.get_positionals().count()
        && repeated.is_some_and(Arg::is_trailing_var_arg_set);
    let arg = arg.or(repeated).filter(|_| !is_foreign)?;
    Some(arg.get_value_names()?.first()?.as_str())
}

fn is_spelled(arg: &Arg, word: &str) -> bool {
    let long = arg.get_long_and_visible_aliases().unwrap_or_default();
    long.iter()
        .any(|long| word.strip_prefix("--") == Some(long))
        || arg.get_short().is_some_and(|c| word == format!("-{c}"))
}

/// Users get their own processes and images, and root gets all.
fn candidates(socket: &Path, kind: &str) -> Result<BTreeSet<String>, Fail> {
    Ok(match kind {
        "NODE" | "NODE[:DEVICE]" => {
            let reply: NodesReply = ask::once(socket, "Nodes", &json!({}))?;
            reply.nodes.into_iter().map(|node| node.name).collect()
        }
        "PID" => {
            let caller = rustix::process::geteuid();
            let mut all = ps::rows(socket, ps::placed(socket)?)?;
            all.retain(|row| caller.is_root() || row.uid == Some(caller.as_raw()));
            all.retain(|row| row.process.pid != std::process::id());
            all.iter().map(|row| row.process.pid.to_string()).collect()
        }
        "IMAGE" => {
            let all = checkpoint::all_images(socket)?.into_iter();
            all.map(|image| image.id).collect()
        }
        _ => BTreeSet::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_of_a_word_tells_its_kind() {
        let mut ssictl = crate::cli::grammar();
        ssictl.build();
        for (line, kind) in [
            ("migrate", Some("PID")),
            ("--socket migrate why", Some("PID")),
            ("migrate --to n2 --wait", Some("PID")),
            ("migrate 7 --to", Some("NODE")),
            ("migrate 7 --to =", Some("NODE")),
            ("migrate 7", None),
            ("kill -s STOP", Some("PID")),
            ("kill -9", Some("PID")),
            ("ps 7 8", Some("PID")),
            ("ps --on", Some("NODE")),
            ("node rm", Some("NODE")),
            ("node", None),
            ("checkpoint rm 7", Some("IMAGE")),
            ("run --on", Some("NODE")),
            ("run make --on", None),
            ("run -- make --on", None),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            assert_eq!(wanted(&ssictl, &words), kind, "{line}");
        }
    }
}
