// SPDX-License-Identifier: MIT OR Apache-2.0

//! Compares the two runs of a program, and checks that the moves have happened.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context, Result};
use serde_json::Value;

use super::allowed::Allowed;
use super::program::{Program, target_of};

/// How a program ends whose processes have all exited with 0.
const WELL: &str = "well";

/// Reasons that say nothing about the program. In a sound cluster, such a refusal is a fault.
const MISHAPS: [&str; 5] = [
    "target-refused",
    "target-lost",
    "unreachable",
    "no-link",
    "moving",
];

/// What a line has returned, and the names of the kernels under which it began and ended.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Answer {
    began: String,
    ended: String,
    text: String,
}

/// The results of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    answers: BTreeMap<usize, Answer>,
    end: String,
}

impl Trace {
    /// Reads the output of `twin`.
    pub fn parse_all(output: &str) -> Result<Vec<Self>> {
        let (mut all, mut answers) = (Vec::new(), BTreeMap::new());
        for line in output.lines() {
            if let Some(end) = line.strip_prefix("end ") {
                let (answers, end) = (std::mem::take(&mut answers), end.into());
                all.push(Self { answers, end });
                continue;
            }
            let words: Vec<String> = line.splitn(4, ' ').map(str::to_owned).collect();
            let words = <[String; 4]>::try_from(words).ok();
            let [number, began, ended, text] = words.with_context(|| line.to_owned())?;
            answers.insert(number.parse()?, Answer { began, ended, text });
        }
        Ok(all)
    }

    pub fn ended_well(&self) -> bool {
        self.end == WELL
    }
}

/// Something that the moved program has seen differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub number: usize,
    pub line: String,
    /// The part of the result: its name, or its position.
    pub field: String,
    pub unmoved: String,
    pub moved: String,
}

impl Difference {
    /// Whether the program has not got to its end. The fault may then be in a later line of the same actor.
    pub fn is_fatal(&self) -> bool {
        self.field == "program"
    }

    /// Whether this is the same fault as one of a longer program.
    pub fn is_like(&self, other: &Self) -> bool {
        self.field == other.field && (self.is_fatal() || self.line == other.line)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}, not {}", self.field, self.moved, self.unmoved)
    }
}

/// How often something has happened.
pub type Counts = BTreeMap<String, usize>;
pub const MOVES: &str = "moves";
pub const INSIDE_CALLS: &str = "calls that ended on another node";
pub const REFUSED: &str = "refused as";

/// A program with both its runs.
#[derive(Clone)]
pub struct Twins {
    pub program: Program,
    pub unmoved: Trace,
    moved: Trace,
    /// Those that are not allowed, in the order of the lines.
    pub differences: Vec<Difference>,
    pub counts: Counts,
}

fn fields_of(text: &str) -> BTreeMap<String, &str> {
    let words = text.split(' ').enumerate();
    let fields = words.map(|(position, word)| match word.split_once('=') {
        Some((name, value)) => (name.into(), value),
        None if position == 0 => ("result".into(), word),
        None => (format!("output {position}"), word),
    });
    fields.collect()
}

/// The fields in which two results differ, with both values. If the calls return different things, that says it all.
fn unequal<'t>(unmoved: &'t str, moved: &'t str) -> Vec<(String, [&'t str; 2])> {
    let both = [unmoved, moved].map(fields_of);
    let values = |name: &str| [0, 1].map(|i| both[i].get(name).copied().unwrap_or("missing"));
    let names: BTreeSet<&String> = both.iter().flat_map(BTreeMap::keys).collect();
    let mut fields: Vec<_> = names.iter().map(|&n| (n.clone(), values(n))).collect();
    fields.retain(|(_, [unmoved, moved])| unmoved != moved);
    if fields.iter().any(|(name, _)| name == "result") {
        fields.retain(|(name, _)| name == "result");
    }
    fields
}

/// What ssid has answered to a move: nothing if it is done, or why it is refused. Anything else is an error.
fn refusal_in(answer: &str) -> Result<Option<String>, &str> {
    let json: Value = serde_json::from_str(answer).map_err(|_| answer)?;
    let parameters = &json["parameters"];
    // Twins that run side by side can get the same System V ID on different nodes.
    let is_taken = answer.contains("with the key or the ID of");
    match (json["error"].as_str(), parameters["reason"].as_str()) {
        (None, _) if parameters["migration"].is_object() || parameters["image"].is_object() => {
            Ok(None)
        }
        (Some("io.unum.Cluster.Refused"), Some(reason))
            if is_taken || !MISHAPS.contains(&reason) =>
        {
            Ok(Some(reason.into()))
        }
        _ => Err(answer),
    }
}

impl Twins {
    pub fn compare(program: &Program, unmoved: Trace, moved: Trace, allowed: &Allowed) -> Self {
        let (mut differences, mut counts) = (Vec::new(), Counts::new());
        let mut count = |what: &str| *counts.entry(what.into()).or_default() += 1;
        // Where the family has to be after a move.
        let mut node = None;
        // Drains take all actors to n2 and back in turn, and moves to the edge node to n4.
        let mut away = None;
        // The end of the program counts as a line that has no answer.
        for (number, line) in program.lines().chain(["the end"]).enumerate().skip(1) {
            let mut differs = |field: &str, unmoved: &str, moved: &str| {
                differences.push(Difference {
                    number,
                    line: line.into(),
                    field: field.into(),
                    unmoved: unmoved.into(),
                    moved: moved.into(),
                });
            };
            let answers = [&unmoved, &moved].map(|trace| trace.answers.get(&number));
            match (answers, target_of(line)) {
                _ if line.starts_with('#') => {}
                ([_, Some(answer)], Some(target)) => match refusal_in(&answer.text) {
                    Ok(None) => {
                        node = Some(target).filter(|name| name.starts_with('n'));
                        away = match (target, away) {
                            ("drain", None) => Some("n2"),
                            ("edge", None) => Some("n4"),
                            _ => None,
                        };
                        count(MOVES);
                    }
                    Ok(Some(reason)) => count(&format!("{REFUSED} {reason}")),
                    Err(answer) => differs("answer", "a move or a refusal", answer),
                },
                ([Some(expected), Some(answer)], None) => {
                    count("calls");
                    let place = node.filter(|_| !line.starts_with("home: "));
                    let place = place.or(away).unwrap_or(&expected.began);
                    if answer.began != answer.ended {
                        count(INSIDE_CALLS);
                    } else if answer.began != place && !line.contains(": start ") {
                        differs("node", place, &answer.began);
                    }
                    if expected.text == answer.text {
                        continue;
                    }
                    for (field, [unmoved, moved]) in unequal(&expected.text, &answer.text) {
                        match allowed.find(program, line, &field) {
                            Some(title) => count(title),
                            None => differs(&field, unmoved, moved),
                        }
                    }
                }
                _ => {
                    let is_over = number == program.lines().count();
                    if !(is_over && unmoved.ended_well() && moved.ended_well()) {
                        differs("program", &unmoved.end, &moved.end);
                    }
                    break;
                }
            }
        }
        Self {
            program: program.clone(),
            unmoved,
            moved,
            differences,
            counts,
        }
    }
}

/// The program, with the results of the moved run as comments.
impl fmt::Display for Twins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.program.to_string();
        for (number, line) in text.lines().chain([""]).enumerate() {
            match self.moved.answers.get(&number).map(|answer| &answer.text) {
                Some(text) if refusal_in(text) != Ok(None) => writeln!(f, "{line:70} # {text}")?,
                _ => writeln!(f, "{line}")?,
            }
            for difference in self.differences.iter().filter(|d| d.number == number) {
                writeln!(f, "# DIFFERS: {difference}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOVED: &str = r#"{"parameters":{"migration":{}}}"#;
    const STAYS: &str = r#"{"error":"io.unum.Cluster.Refused","parameters":{"reason":"timer"}}"#;

    fn differences(answer: &str, rest: &str) -> String {
        let program = Program::parse("in /tmp\nmove n2\nroot: names");
        let unmoved = "2 n1 n1 0 nodename=n1 machine=a\nend well";
        let traces = Trace::parse_all(&format!("{unmoved}\n1 - - {answer}\n{rest}")).unwrap();
        let allowed = Allowed::read().unwrap();
        let twins = Twins::compare(&program, traces[0].clone(), traces[1].clone(), &allowed);
        twins.differences.iter().map(|d| d.to_string()).collect()
    }

    #[test]
    fn only_the_allowed_field_may_differ() {
        let after = |result| differences(MOVED, &format!("2 n2 n2 {result}\nend well"));
        assert_eq!(after("0 nodename=n2 machine=a"), "");
        assert_eq!(after("0 nodename=n2 machine=b"), "machine is b, not a");
        assert_eq!(after("0 nodename=n2"), "machine is missing, not a");
        assert_eq!(after("EIO"), "result is EIO, not 0");
    }

    #[test]
    fn the_program_must_run_where_ssid_says() {
        let at_home = "2 n1 n1 0 nodename=n1 machine=a\nend well";
        assert_eq!(differences(MOVED, at_home), "node is n1, not n2");
        assert_eq!(differences(STAYS, at_home), "");
        assert!(differences("no answer", at_home).starts_with("answer is"));
        let mishap = STAYS.replace("timer", "target-refused");
        assert!(differences(&mishap, at_home).starts_with("answer is"));
    }

    #[test]
    fn the_program_must_end_well() {
        assert_eq!(differences(MOVED, "end hung"), "program is hung, not well");
        let badly = "2 n2 n2 0 nodename=n2 machine=a\nend badly";
        assert_eq!(differences(MOVED, badly), "program is badly, not well");
    }
}
