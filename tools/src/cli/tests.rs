// SPDX-License-Identifier: MIT OR Apache-2.0

//! The grammar of the command line.

use super::*;

fn parsed(line: &str) -> Result<Arguments, clap::Error> {
    parse(line.split_whitespace().map(OsString::from).collect())
}

/// What a line means, in a form that can be compared.
fn meaning(line: &str) -> String {
    let arguments = parsed(line).unwrap_or_else(|e| panic!("{line}: {e}"));
    format!("{:?}", arguments.command)
}

#[test]
fn the_grammar_is_sound() {
    grammar().debug_assert();
}

/// An example of exactly this command, without its comment.
fn example_of(path: &str, command: &clap::Command) -> Option<&'static str> {
    let lines = help::EXAMPLES.lines();
    let mut lines = lines.filter_map(|line| line.split_once("# ").map(|(line, _)| line));
    lines.find(|line| {
        let rest = line.strip_prefix(&format!("ssictl {path} "));
        let next = rest.map(|rest| rest.split(' ').next().unwrap_or_default());
        next.is_some_and(|word| command.find_subcommand(word).is_none())
    })
}

fn check_argument(path: &str, arg: &clap::Arg) {
    let name = format!("{path}: {}", arg.get_id());
    assert!(arg.get_help().is_some() || arg.is_hide_set(), "{name}");
    let kind = arg.get_value_names().and_then(<[_]>::first);
    let kind = kind.map_or("", |kind| kind.as_str());
    let accepts = |value: &str| {
        let alone = clap::Arg::new("value").value_parser(arg.get_value_parser().clone());
        let command = clap::Command::new("test").arg(alone);
        command.try_get_matches_from(["test", value]).is_ok()
    };
    let is_timed =
        ["timeout", "ttl", "deadline", "every", "delay"].contains(&arg.get_id().as_str());
    if is_timed || ["DURATION", "SECONDS"].contains(&kind) {
        assert_eq!(kind, "DURATION", "{name}");
        assert!(
            ["90", "90s", "1m30s", "1.5m"].into_iter().all(accepts),
            "{name}"
        );
        assert!(!accepts("soon"), "{name}");
    }
    if ["SIZE", "BYTES"].contains(&kind) {
        assert!(["4096", "1.5T", "2GiB"].into_iter().all(accepts), "{name}");
        assert!(!accepts("large"), "{name}");
    }
}

#[test]
fn every_command_follows_the_conventions() {
    let mut ssictl = grammar();
    ssictl.build();
    let grouped = Vec::from_iter(help::GROUPS.iter().flat_map(|(_, all)| all.split(", ")));
    let tree = help::tree(&ssictl);
    assert!(tree.len() > 120);
    for path in &grouped {
        assert!(help::find(&ssictl, path).is_some(), "{path}");
    }
    for (path, command) in tree {
        let groups = grouped.iter().filter(|name| **name == path).count();
        assert!(groups == 1 || path.contains(' '), "{path} needs one group");
        assert!(command.get_about().is_some(), "{path}");
        let text = help::text(ssictl.clone(), std::slice::from_ref(&path)).unwrap();
        assert!(text.contains(&format!("Usage: ssictl {path}")), "{text}");
        assert!(
            text.contains(&format!("Examples:\n  ssictl {path} ")),
            "{text}"
        );
        command
            .get_arguments()
            .for_each(|arg| check_argument(&path, arg));
        if command.is_subcommand_required_set() {
            continue;
        }
        let example = example_of(&path, command).unwrap_or_else(|| panic!("no example of {path}"));
        let with = |words: &str| example.replacen(&path, &format!("{path} {words}"), 1);
        assert_eq!(meaning(&with("--cap file --socket path")), meaning(example));
        // `ssi-pods` prints the errors of `get`.
        if text.contains("--output <OUTPUT>") && path != "get" {
            assert!(
                parsed(&with("--json")).unwrap().command.wants_json(),
                "{path}"
            );
            assert_eq!(meaning(&with("--json")), meaning(&with("-o json")));
        }
        for (name, other) in [(" ls", " list"), (" rm", " remove"), (" remove", " rm")] {
            if path.ends_with(name) && path != "lock ls" {
                assert_eq!(meaning(&example.replacen(name, other, 1)), meaning(example));
            }
        }
    }
    for line in help::EXAMPLES.lines().filter(|line| !line.is_empty()) {
        meaning(line.split_once(" # ").unwrap().0);
    }
}

#[test]
fn habits_mean_the_same() {
    for (habit, spelled_out) in [
        ("kill -9 7", "kill -s KILL 7"),
        ("--socket s kill -STOP 7", "kill -sSTOP 7"),
        ("kill -stop 7", "kill --signal 19 7"),
        ("run --on n2 ls -l --on n3", "run --on n2 -- ls -l --on n3"),
        ("run kill -9 7", "run -- kill -9 7"),
        ("run git log -- a", "run -- git log -- a"),
        ("drain n1 --deadline 5m", "drain n1 --deadline 300"),
        (
            "cluster reboot --timeout 600",
            "cluster reboot --timeout 10m",
        ),
        ("get pods --json", "get pods -o json"),
    ] {
        let [habit, spelled_out] = [habit, spelled_out].map(|line| format!("ssictl {line}"));
        assert_eq!(meaning(&habit), meaning(&spelled_out));
    }
    assert!(meaning("ssictl run -- git log -- a").contains(r#""log", "--", "a""#));
    for name in ["list", "help"] {
        assert!(meaning(&format!("ssictl lock {name} -- true")).contains(name));
    }
    assert!(
        parsed("ssictl checkpoint 7 --json")
            .unwrap()
            .command
            .wants_json()
    );
    for line in [
        "ssictl --cap f ps",
        "ssictl ps --cap f",
        "ssictl node ls --cap f",
        "ssictl kv ls --cap f",
    ] {
        assert_eq!(parsed(line).unwrap().cap, Some("f".into()), "{line}");
    }
}

#[test]
fn an_unknown_command_gets_a_tip() {
    for (line, tip) in [
        ("ssictl park", "'ssictl drain --park'"),
        ("ssictl join", "'ssictl node join'"),
        ("ssictl node status", "'ssictl cluster status'"),
        ("ssictl rebot", "'reboot'"),
    ] {
        let said = parsed(line).unwrap_err().to_string();
        assert!(said.contains(tip), "{said}");
    }
}

#[test]
fn released_arguments_remain() {
    let mut today = unum_api::testing::arguments(grammar());
    // The grammar lists no values of `--namespace`, so the only one of the releases is tried.
    for (path, rest) in [
        ("delete", "pod a"),
        ("describe", "pod a"),
        ("get", "pods"),
        ("rollout history", "deployment/a"),
        ("rollout restart", "deployment/a"),
        ("rollout status", "deployment/a"),
        ("rollout undo", "deployment/a"),
        ("scale", "deployment/a --replicas 1"),
    ] {
        meaning(&format!("ssictl {path} {rest} -n default"));
        today.push(format!("{path} -n, --namespace default"));
    }
    unum_api::testing::keeps_released("ssictl", today);
}

#[test]
fn a_lock_is_named_or_listed() {
    let parse = |line: &str| parsed(line).unwrap().command;
    let Command::Lock(a) = parse("ssictl lock a --read --wait 0 -- cmd -o json") else {
        panic!("no lock");
    };
    assert_eq!(a.run.name.as_deref(), Some("a"));
    assert_eq!((a.run.read, a.run.wait, a.run.ttl), (true, 0, 15));
    assert_eq!(a.run.run, ["cmd", "-o", "json"]);
    assert!(parse("ssictl lock ls -o json").wants_json());
    let Command::Lock(a) = parse("ssictl lock a --end") else {
        panic!("no lock");
    };
    assert_eq!((a.run.name.as_deref(), a.run.end), (Some("a"), true));
}

#[test]
fn wrong_usage_is_status_2() {
    for line in [
        "ssictl",
        "ssictl migrate 1",
        "ssictl migrate x --to n2",
        "ssictl ps -o xml",
        "ssictl audit verify --head 12",
        "ssictl cluster token create --ttl 3x",
        "ssictl cluster token create --ttl 0h",
        "ssictl node join 10.0.0.1 --token a.b",
        "ssictl lock a",
        "ssictl lock a true",
        "ssictl lock -- true",
        "ssictl lock --end",
        "ssictl lock a --end -- true",
        "ssictl lock a --ttl 0 -- true",
        "ssictl kv cas a b c",
        "ssictl logins",
        "ssictl lock a --ttl 2h -- true",
        "ssictl kill -NOTHING 1",
        "ssictl kill -9",
        "ssictl run --on n2",
        "ssictl run --no n2 true",
        "ssictl ps --state asleep",
        "ssictl ps --json -o text",
        "ssictl port serve a",
        "ssictl port serve a --jobs 0 -- true",
        "ssictl port call",
        "ssictl port call a b c",
        "ssictl port send a b --timeout 0",
    ] {
        let e = parsed(line).unwrap_err();
        assert_eq!(e.exit_code(), 2, "{line}");
    }
}

#[test]
fn the_changelog_begins_with_this_version() {
    let (_, newest) = include_str!("../../../CHANGELOG.md")
        .split_once("\n## ")
        .unwrap();
    assert_eq!(
        newest.split_whitespace().next(),
        Arguments::command().get_version()
    );
}
