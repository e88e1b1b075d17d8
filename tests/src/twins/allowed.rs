// SPDX-License-Identifier: MIT OR Apache-2.0

//! The list `tests/guest/twin/allowed.txt`, from which the manual's page is made.

use std::fs;

use anyhow::{Context, Result};

use super::program::Program;
use crate::harness::cluster::top;

/// These fields may differ in the result of a line that contains one of these texts.
struct Pattern {
    title: String,
    fields: Vec<String>,
    texts: Vec<String>,
}

/// The differences that do not fail a test.
pub struct Allowed(Vec<Pattern>);

fn text() -> Result<String> {
    let path = top()?.join("tests/guest/twin/allowed.txt");
    fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Whether a line contains a text, in which `*` stands for anything.
fn contains(line: &str, text: &str) -> bool {
    let mut parts = text.split('*');
    let rest = parts.try_fold(line, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some()
}

impl Allowed {
    pub fn read() -> Result<Self> {
        let mut patterns = Vec::new();
        for entry in text()?.split("\n## ").skip(1) {
            let title = entry.lines().next().unwrap_or_default();
            for line in entry.lines().filter_map(|line| line.strip_prefix("    ")) {
                let parts = line.split_once(" of ");
                let (fields, texts) = parts.with_context(|| format!("allowed.txt: {line}"))?;
                patterns.push(Pattern {
                    title: format!("allowed: {title}"),
                    fields: fields.split(", ").map(str::to_owned).collect(),
                    texts: texts.split(", ").map(str::to_owned).collect(),
                });
            }
        }
        Ok(Self(patterns))
    }

    /// The title of the entry for a field of the result of a line.
    pub fn find(&self, program: &Program, line: &str, field: &str) -> Option<&str> {
        let place = program.lines().next().unwrap_or_default();
        // Objects have numbers, which the list leaves out.
        let line = format!("{place} {line}").replace(|c: char| c.is_ascii_digit(), "");
        let fits = |p: &&Pattern| {
            p.fields.iter().any(|f| f == field) && p.texts.iter().any(|text| contains(&line, text))
        };
        self.0.iter().find(fits).map(|p| p.title.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_allowed_differences() {
        let list = text().unwrap();
        let is_prose = |line: &&str| !line.starts_with("    ");
        let made: String = list.split_inclusive('\n').filter(is_prose).collect();
        let page = "Documentation/reference/differences.md";
        assert!(
            fs::read_to_string(top().unwrap().join(page)).unwrap() == made,
            "run: grep -v '^    ' tests/guest/twin/allowed.txt >{page}"
        );
    }

    #[test]
    fn each_allowed_difference_has_a_pattern_and_both_reasons() {
        let text = text().unwrap();
        let (allowed, faults) = text.split_once("\n## Known faults").unwrap();
        assert!(!faults.contains("\n    "), "a fault must fail a twin");
        for entry in faults.split("\n### ").skip(1) {
            let parts = ["These differ because", "not refused, because"];
            assert!(parts.iter().all(|part| entry.contains(part)), "{entry}");
        }
        for entry in allowed.split("\n## ").skip(1) {
            let parts = ["\n    ", "\n- It cannot be equal", "\n- It is not refused"];
            assert!(parts.iter().all(|part| entry.contains(part)), "{entry}");
        }
        Allowed::read().unwrap();
    }
}
