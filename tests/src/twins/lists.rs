// SPDX-License-Identifier: MIT OR Apache-2.0

//! The lists of differences in `tests/guest/twin`: `allowed.txt`, from which the manual's page is made, and
//! `unmended.txt`.

use std::fs;

use anyhow::{Context, Result};

use super::program::{Program, keep_only_moves};
use crate::cluster::top;

/// These fields may differ in the result of a line that contains one of these texts.
struct Pattern {
    title: String,
    fields: Vec<String>,
    texts: Vec<String>,
}

/// The differences that do not fail a test.
pub struct Expected(Vec<Pattern>);

fn text_of(list: &str) -> Result<String> {
    let path = top()?.join(format!("tests/guest/twin/{list}.txt"));
    fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Whether a line contains a text, in which `*` stands for anything.
fn contains(line: &str, text: &str) -> bool {
    let mut parts = text.split('*');
    let rest = parts.try_fold(line, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some()
}

impl Expected {
    pub fn read(lists: &[&str]) -> Result<Self> {
        let mut patterns = Vec::new();
        for list in lists {
            for entry in text_of(list)?.split("\n## ").skip(1) {
                let title = entry.lines().next().unwrap_or_default();
                for line in entry.lines().filter_map(|line| line.strip_prefix("    ")) {
                    let parts = line.split_once(" of ");
                    let (fields, texts) = parts.with_context(|| format!("{list}: {line}"))?;
                    patterns.push(Pattern {
                        title: format!("{list}: {title}"),
                        fields: fields.split(", ").map(str::to_owned).collect(),
                        texts: texts.split(", ").map(str::to_owned).collect(),
                    });
                }
            }
        }
        Ok(Self(patterns))
    }

    /// The list and the title of the entry for a field of the result of a line.
    pub fn find(&self, program: &Program, line: &str, field: &str) -> Option<&str> {
        let place = program.lines().next().unwrap_or_default();
        // Objects have numbers, which the lists leave out.
        let line = format!("{place} {line}").replace(|c: char| c.is_ascii_digit(), "");
        let fits = |p: &&Pattern| {
            p.fields.iter().any(|f| f == field) && p.texts.iter().any(|text| contains(&line, text))
        };
        self.0.iter().find(fits).map(|p| p.title.as_str())
    }

    /// The program without the steps that the lists name, but with their moves. Also returns a title for each such step.
    pub fn trim(&self, program: &Program) -> (Program, Vec<&str>) {
        let (mut rest, mut titles) = (program.clone(), Vec::new());
        for step in &mut rest.steps {
            if let Some(title) = step.iter().find_map(|l| self.find(program, l, "steps")) {
                titles.push(title);
                keep_only_moves(step);
            }
        }
        rest.steps.retain(|step| !step.is_empty());
        (rest, titles)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_allowed_differences() {
        let list = text_of("allowed").unwrap();
        let is_prose = |line: &&str| !line.starts_with("    ");
        let made: String = list.split_inclusive('\n').filter(is_prose).collect();
        let page = "Documentation/admin/differences.md";
        assert!(
            fs::read_to_string(top().unwrap().join(page)).unwrap() == made,
            "run: grep -v '^    ' tests/guest/twin/allowed.txt >{page}"
        );
    }

    #[test]
    fn each_allowed_difference_has_a_pattern_and_both_reasons() {
        for entry in text_of("allowed").unwrap().split("\n## ").skip(1) {
            assert!(!entry.contains("\n    steps of"), "{entry}");
            let parts = ["\n    ", "\n- It cannot be equal", "\n- It is not refused"];
            assert!(parts.iter().all(|part| entry.contains(part)), "{entry}");
        }
        Expected::read(&["allowed", "unmended"]).unwrap();
    }
}
