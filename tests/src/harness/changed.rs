// SPDX-License-Identifier: MIT OR Apache-2.0

//! Chooses the tests for a change.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::cluster::{COMMAND, top};
use super::suite::{Test, is_meant};
use super::{host, names};

const TABLE: &str = include_str!("../../changed");
pub(super) const QUICK: &str = include_str!("../../quick");

/// The rows of `tests/changed`: beginnings of paths, and names of tests.
pub(crate) fn rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(": "))
}

pub(super) fn git(words: &[&str]) -> Result<String> {
    let mut command = Command::new("git");
    command.current_dir(top()?).args(words);
    let output = host::run(command, b"", COMMAND)?;
    ensure!(
        output.status == 0,
        "git {}: {}",
        words.join(" "),
        output.errors().trim()
    );
    Ok(output.text())
}

/// The files that were changed, added or removed since this tree has branched off from a commit. The default is the upstream of
/// the branch, or `HEAD` if it has none.
pub fn paths(since: Option<&str>) -> Result<Vec<String>> {
    let default = git(&["rev-parse", "@{upstream}"]).map_or("HEAD", |_| "@{upstream}");
    let base = git(&["merge-base", "--", "HEAD", since.unwrap_or(default)])?;
    let all = git(&["diff", "-z", "--name-only", "--no-renames", base.trim()])?
        + &git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok(all.split_terminator('\0').map(str::to_owned).collect())
}

/// Whether a change of this file calls for the test. `all` are all tests.
pub fn concerns(path: &str, test: &Test, all: &[Test]) -> bool {
    let its_rows = rows().filter(|row| row.0.split(' ').any(|begin| path.starts_with(begin)));
    let quick = QUICK.lines().filter(|_| !path.ends_with(".md"));
    let mut words = its_rows.flat_map(|row| row.1.split(' ')).chain(quick);
    words.any(|word| is_meant(&test.name, word)) || is_part_of(path, test, all)
}

/// Whether a file is a program of the test's subject or file, or has its code. A file without tests belongs to the module above it.
fn is_part_of(path: &str, test: &Test, all: &[Test]) -> bool {
    let module = Path::new(test.file).with_extension("");
    if let Some((subject, _)) = path
        .strip_prefix("tests/guest/")
        .and_then(|p| p.split_once('/'))
    {
        return test.is_in(subject)
            || [test.file, &test.code()]
                .iter()
                .any(|file| names::runs(Path::new(file), Path::new(path)));
    }
    path == test.file
        || path == test.code()
        || Path::new(path).parent() == Some(&module) && all.iter().all(|t| t.file != path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_calls_for_its_own_tests() {
        let all = crate::all();
        for (path, wanted, other) in [
            ("daemon/src/drain.rs", "drain-ended", "small-pressure-end"),
            (
                "tests/src/drain/verdict.rs",
                "drain-ended",
                "update-rolling",
            ),
            ("tests/guest/memory/wide.c", "memory-wide", "drain-ended"),
            ("tests/src/process/threads.rs", "threads-new", "drain-ended"),
            (
                "tests/src/moves/refuse.rs",
                "refuse-zerocopy",
                "plain-static",
            ),
            (
                "tests/guest/drain/trouble.py",
                "systemd-drain-trouble",
                "systemd-unit",
            ),
        ] {
            let has = |name| concerns(path, all.iter().find(|t| t.name == name).unwrap(), &all);
            assert!(has(wanted) && !has(other), "{path}");
        }
        let count = |path| all.iter().filter(|t| concerns(path, t, &all)).count();
        assert!(count("README.md") == 0 && count("Makefile") > 0);
    }

    #[test]
    fn the_table_names_what_exists() {
        let all = crate::all();
        for (paths, words) in rows() {
            for path in paths.split(' ').map(|path| top().unwrap().join(path)) {
                let mut beside = path.parent().unwrap().read_dir().unwrap().flatten();
                let begin = path.to_str().unwrap();
                assert!(
                    beside.any(|f| f.path().to_string_lossy().starts_with(begin)),
                    "{begin}"
                );
            }
            for word in words.split(' ') {
                assert!(all.iter().any(|test| is_meant(&test.name, word)), "{word}");
            }
        }
    }
}
