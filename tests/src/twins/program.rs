// SPDX-License-Identifier: MIT OR Apache-2.0

//! A program, as `tests/guest/twin.c` reads it.

use std::fmt;

/// Lines that make sense only together. The program runs to its end without any of its steps.
pub type Step = Vec<String>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Program {
    pub steps: Vec<Step>,
}

/// The node to which a line moves the family.
pub fn target_of(line: &str) -> Option<&str> {
    line.strip_prefix("move ")
}

/// Takes all out of a step but its moves, and what makes them fail.
pub fn keep_only_moves(step: &mut Step) {
    step.retain(|line| target_of(line).is_some() || line.contains("obstacle"));
}

/// The names and numbers in a line.
fn words_of(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty())
}

/// The objects that a line uses: `pipe3` for the variable `pipe3_r`.
pub fn objects_of(line: &str) -> impl Iterator<Item = &str> {
    let prefixes = words_of(line).filter_map(|word| Some(word.rsplit_once('_')?.0));
    prefixes.filter(|prefix| prefix.ends_with(|c: char| c.is_ascii_digit()))
}

impl Program {
    /// Reads a program. `#` begins a comment.
    pub fn parse(text: &str) -> Self {
        let code = text.lines().filter_map(|line| line.split('#').next());
        let lines: Vec<&str> = code.filter(|line| !line.trim().is_empty()).collect();
        let steps = lines.chunk_by(|_, next| next.starts_with(' '));
        let steps = steps.map(|step| step.iter().map(|line| line.trim().into()).collect());
        Self {
            steps: steps.collect(),
        }
    }

    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().flatten().map(String::as_str)
    }

    /// Its twin, which has comments in place of the moves.
    pub fn unmoved(&self) -> Self {
        let mut twin = self.clone();
        let lines = twin.steps.iter_mut().flatten();
        for line in lines.filter(|line| target_of(line).is_some()) {
            line.insert(0, '#');
        }
        twin
    }

    /// Whether it names its directory, and starts each actor before it needs it.
    pub fn is_complete(&self) -> bool {
        let mut actors = vec!["home"];
        let mut lines = self.lines();
        lines.next().is_some_and(|line| line.starts_with("in "))
            && lines.all(|line| {
                let (actor, call) = line.split_once(": ").unwrap_or(("root", ""));
                if call == "thread" || call.starts_with("fork ") {
                    actors.extend(words_of(call).last());
                }
                actors.contains(&actor)
            })
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut steps = self.steps.iter();
        steps.try_for_each(|step| writeln!(f, "{}", step.join("\n  ")))
    }
}
