// SPDX-License-Identifier: MIT OR Apache-2.0

//! The test runner behind `tests/run`, whose options `tests/README.md` describes.
//!
//! The tests are ordered by what they demand of the system, and each can run alone.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, bail};
use ssi_tests::harness::ledger::Ledger;
use ssi_tests::harness::runner::{self, Count, Run};
use ssi_tests::harness::suite::{self, Test};
use ssi_tests::harness::{changed, turn};

/// Exit status if no test has failed, but the time was too short for some.
const UNFINISHED: u8 = 3;

#[derive(Default)]
enum Verb {
    #[default]
    Run,
    List,
    Where,
    Status,
    Export,
    Import(String),
}

#[derive(Default)]
struct Options {
    verb: Verb,
    names: Vec<String>,
    changed: Option<Vec<String>>,
    turn: Option<usize>,
    times: Option<u32>,
    limit: Option<Duration>,
    keep: bool,
    resume: bool,
}

fn main() -> ExitCode {
    options().and_then(run).unwrap_or_else(|error| {
        eprintln!("tests: {error:#}");
        ExitCode::FAILURE
    })
}

fn duration(text: &str) -> Option<Duration> {
    [('s', 1), ('m', 60), ('h', 3600)]
        .into_iter()
        .find_map(|(unit, seconds)| {
            Some(Duration::from_secs(seconds) * text.strip_suffix(unit)?.parse::<u32>().ok()?)
        })
}

fn options() -> Result<Options> {
    let mut options = Options::default();
    let mut args = env::args().skip(1);
    while let Some(word) = args.next() {
        let (option, value) = word
            .split_once('=')
            .map_or((&word[..], None), |(option, value)| (option, Some(value)));
        let mut argument = || value.map(str::to_owned).or_else(|| args.next());
        match (option, value) {
            ("--list", None) => options.verb = Verb::List,
            ("--where", None) => options.verb = Verb::Where,
            ("--status", None) => options.verb = Verb::Status,
            ("--export", None) => options.verb = Verb::Export,
            ("--import", _) => {
                options.verb = Verb::Import(argument().context("--import takes a file")?)
            }
            ("--keep", None) => options.keep = true,
            ("--resume", None) => options.resume = true,
            ("--changed", _) => options.changed = Some(changed::paths(value)?),
            ("--turn", None) => options.turn = Some(turn::of_commit()),
            ("--turn", Some(text)) => {
                let turn = text
                    .parse()
                    .ok()
                    .filter(|turn| (1..=turn::TURNS).contains(turn));
                options.turn =
                    Some(turn.with_context(|| format!("the turns are 1 to {}", turn::TURNS))?);
            }
            ("--times", _) => {
                let times = argument().and_then(|text| text.parse().ok());
                options.times = Some(times.context("--times takes a number")?);
            }
            ("--for", _) => {
                let limit = argument().as_deref().and_then(duration);
                options.limit = Some(limit.context("--for takes a time like 90s, 30m or 2h")?);
            }
            _ if word.starts_with('-') => bail!("no such option: {word}"),
            _ => options.names.push(word),
        }
    }
    Ok(options)
}

fn run(options: Options) -> Result<ExitCode> {
    let setting = |name| env::var(name).context("start this with tests/run");
    let ledger = Ledger {
        path: setting("LEDGER")?.into(),
        tree: setting("TREE_HASH")?,
    };
    let tests = select(&options, &ledger)?;
    match options.verb {
        Verb::List => tests.iter().for_each(|test| println!("{}", test.name)),
        Verb::Where => tests
            .iter()
            .for_each(|test| println!("{} {}", test.name, test.code())),
        Verb::Status => print!("{}", ledger.status(&tests)?),
        Verb::Export => print!("{}", ledger.export()?),
        Verb::Import(file) => {
            let import = || ledger.import(&fs::read_to_string(&file)?);
            println!("{} new results", import().with_context(|| file.clone())?);
        }
        Verb::Run => {
            let start = Instant::now();
            let run = Run {
                cluster: &setting("CLUSTER")?,
                keep: options.keep,
                until: options.limit.map(|limit| start + limit),
                ledger: &ledger,
            };
            return Ok(report(&runner::run(&run, tests), start.elapsed()));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The tests that the options ask for, in the order in which they run.
fn select(options: &Options, ledger: &Ledger) -> Result<Vec<Test>> {
    let (all, mut names) = (ssi_tests::all(), options.names.clone());
    suite::verify(&all)?;
    if let Some(turn) = options.turn {
        for (reason, chosen) in turn::choose(turn, &turn::changed_files(), &all) {
            eprintln!("tests: {reason}: {}", chosen.join(" "));
            names.extend(chosen.into_iter().map(str::to_owned));
        }
    }
    if let Some(paths) = &options.changed {
        let is_concerned = |test: &&Test| paths.iter().any(|p| changed::concerns(p, test, &all));
        names.extend(
            all.iter()
                .filter(is_concerned)
                .map(|test| test.name.clone()),
        );
        if names.is_empty() {
            eprintln!("tests: no change calls for a test");
            return Ok(Vec::new());
        }
    }
    let mut tests = named(&names)?;
    for _ in 1..options.times.unwrap_or(1) {
        tests.extend(named(&names)?);
    }
    tests.sort_by_key(|test| (test.stage(), !test.calm));
    if options.resume {
        ledger.due(tests)
    } else {
        Ok(tests)
    }
}

/// The tests that these words select; all tests if there are no words.
fn named(words: &[String]) -> Result<Vec<Test>> {
    let mut tests = ssi_tests::all();
    let meant = |test: &Test, word: &String| {
        suite::is_meant(&test.name, word) || word.ends_with('/') && test.is_in(word)
    };
    for word in words {
        if !tests.iter().any(|test| meant(test, word)) {
            bail!("no test is called {word}; tests/run --list names them");
        }
    }
    tests.retain(|test| words.is_empty() || words.iter().any(|word| meant(test, word)));
    Ok(tests)
}

fn report(count: &Count, took: Duration) -> ExitCode {
    println!("the slowest, in seconds:\n{}", count.slowest());
    // Often only the end of a long log is kept.
    for (name, error) in &count.failed {
        println!("failed: {name}");
        let (all, cause) = (format!("{error:#}"), error.root_cause().to_string());
        let cause = cause
            .lines()
            .take(if all.lines().count() > 10 { 3 } else { 0 });
        for line in all.lines().take(10).chain(cause) {
            println!("      {line}");
        }
    }
    if count.left > 0 {
        println!("{} have not run: --resume goes on with them", count.left);
    }
    println!("all took {:.0} s", took.as_secs_f64());
    println!("{} passed, {} failed", count.passed, count.failed.len());
    match (count.failed.len(), count.left) {
        (0, 0) => ExitCode::SUCCESS,
        (0, _) => UNFINISHED.into(),
        _ => ExitCode::FAILURE,
    }
}
