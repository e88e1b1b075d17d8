// SPDX-License-Identifier: MIT OR Apache-2.0

//! Spellings that people know from other tools, and that work in all commands.

use clap::{Arg, ArgAction, Command};

/// Adds `list` for `ls`, `remove` and `rm` for each other, and `--json` for `-o json`.
pub fn allow(command: Command) -> Command {
    // Beside a free word, such as the name of a lock, an alias would take that word away.
    let has_words = command.get_positionals().any(|arg| arg.get_id() != "pid");
    let command = command.mut_subcommands(|inner| match inner.get_name() {
        _ if has_words => allow(inner),
        "ls" => allow(inner).alias("list"),
        "rm" => allow(inner).alias("remove"),
        "remove" => allow(inner).alias("rm"),
        _ => allow(inner),
    });
    let has_json = |arg: &Arg| {
        let formats = arg.get_possible_values();
        arg.get_id() == "output" && formats.iter().any(|format| format.get_name() == "json")
    };
    if !command.get_arguments().any(has_json) {
        return command;
    }
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue);
    command
        .arg(json.hide(true).conflicts_with("output"))
        .mut_arg("output", |arg| arg.default_value_if("json", "true", "json"))
}
