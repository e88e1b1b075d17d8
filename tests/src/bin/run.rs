// SPDX-License-Identifier: MIT OR Apache-2.0

//! The test runner: `tests/run [--list | --where] [--keep] [--times N] [--changed[=COMMIT]] [NAME...]`.
//!
//! A name may contain one `*`. `--keep` stops at the first failure and leaves its cluster running. The tests are
//! ordered by what they demand of the system, and each can run alone.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use ssi_tests::harness::suite::{self, Test};
use ssi_tests::harness::{changed, runner};

fn main() -> ExitCode {
    match run() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("tests: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<ExitCode> {
    let (mut list, mut keep, mut times) = (false, false, 1u32);
    let (mut names, mut paths, mut with_files) = (Vec::new(), None, false);
    let mut args = std::env::args().skip(1);
    while let Some(word) = args.next() {
        match word.as_str() {
            "--list" => list = true,
            "--where" => (list, with_files) = (true, true),
            "--changed" => paths = Some(changed::paths(None)?),
            _ if word.starts_with("--changed=") => {
                paths = Some(changed::paths(word.strip_prefix("--changed="))?)
            }
            "--keep" => keep = true,
            "--times" => {
                let text = args.next().and_then(|text| text.parse().ok());
                times = text.context("--times takes a number")?;
            }
            option if option.starts_with('-') => bail!("no such option: {option}"),
            _ => names.push(word),
        }
    }
    let all = ssi_tests::all();
    suite::verify(&all)?;
    if let Some(paths) = paths {
        let is_concerned = |test: &&Test| paths.iter().any(|p| changed::concerns(p, test, &all));
        names.extend(
            all.iter()
                .filter(is_concerned)
                .map(|test| test.name.clone()),
        );
        if names.is_empty() {
            eprintln!("tests: no change calls for a test");
            return Ok(ExitCode::SUCCESS);
        }
    }
    let mut tests = chosen(&names)?;
    for _ in 1..times {
        tests.extend(chosen(&names)?);
    }
    if list {
        for test in &tests {
            match with_files {
                true => println!("{} {}", test.name, test.code()),
                false => println!("{}", test.name),
            }
        }
        return Ok(ExitCode::SUCCESS);
    }
    let name = std::env::var("CLUSTER").unwrap_or_else(|_| format!("test{}", std::process::id()));
    let start = Instant::now();
    let count = runner::run(&name, tests, keep);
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
    println!("all took {:.0} s", start.elapsed().as_secs_f64());
    println!("{} passed, {} failed", count.passed, count.failed.len());
    Ok(if count.failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The tests that these words select; all tests if there are no words.
fn chosen(words: &[String]) -> Result<Vec<Test>> {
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
