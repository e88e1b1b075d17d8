// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the tables from which programs are made.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};

use crate::harness::cluster::top;

/// When the lines of an entry run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// They create an object.
    Kind,
    /// Right after that.
    First,
    /// When the root of the family has inherited an object.
    Inherited,
    /// At any time.
    Step,
    /// At any time, and once more after all steps.
    Look,
    /// They end the use of an object.
    Last,
    /// They open a file with which a process cannot move.
    Obstacle,
}

/// Lines that belong together.
#[derive(Clone, Debug)]
pub struct Entry {
    pub role: Role,
    /// Of a kind: its name, and the other tags of its objects.
    pub name: String,
    pub tags: String,
    /// How much more often than others it is chosen.
    pub weight: usize,
    pub lines: Vec<String>,
    conditions: Vec<String>,
}

impl Entry {
    fn with_heading(role: Role, heading: &str) -> Result<Self> {
        let (words, tags) = heading.split_once(':').unwrap_or((heading, ""));
        let (words, weight) = words.split_once('*').unwrap_or((words, "1"));
        let mut words = words.split_whitespace().map(str::to_owned);
        let name = match role {
            Role::Kind => words.next().context("the kind has no name")?,
            _ => String::new(),
        };
        Ok(Self {
            role,
            name,
            tags: tags.into(),
            weight: weight.parse()?,
            lines: Vec::new(),
            conditions: words.collect(),
        })
    }

    /// Whether all its conditions hold for something with these tags.
    pub fn suits(&self, tags: &[String]) -> bool {
        let has = |wanted: &str| tags.iter().any(|tag| tag == wanted);
        let holds = |word: &str| word.strip_prefix('!').map_or(has(word), |tag| !has(tag));
        self.conditions.iter().all(|c| c.split('|').any(holds))
    }
}

/// All tables.
#[derive(Default)]
pub struct Table {
    pub entries: Vec<Entry>,
    pub macros: HashMap<String, String>,
}

/// The files in a folder of `tests/guest/twin`, sorted.
pub fn files_in(folder: &str) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(top()?.join("tests/guest/twin").join(folder))?;
    let paths = entries.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

impl Table {
    pub fn read() -> Result<Self> {
        let mut table = Self::default();
        for path in files_in("tables")? {
            let text = fs::read_to_string(&path)?;
            let is_used = |line: &&str| !line.is_empty() && !line.starts_with('#');
            let lines: Vec<&str> = text.lines().filter(is_used).collect();
            for block in lines.chunk_by(|_, next| next.starts_with(' ')) {
                let added = table.add(block[0], &block[1..]);
                added.with_context(|| format!("{}: {}", path.display(), block[0]))?;
            }
        }
        Ok(table)
    }

    fn add(&mut self, heading: &str, lines: &[&str]) -> Result<()> {
        let (word, rest) = heading.split_once(' ').unwrap_or((heading, ""));
        let (role, together) = match word {
            "let" => {
                let (name, text) = rest.split_once(' ').context("the macro is empty")?;
                self.macros.insert(name.into(), text.into());
                return Ok(());
            }
            _ if lines.is_empty() => bail!("no lines follow"),
            "kind" => (Role::Kind, lines.len()),
            "first" => (Role::First, lines.len()),
            "inherited" => (Role::Inherited, lines.len()),
            "step" => (Role::Step, lines.len()),
            "calls" => (Role::Step, 1),
            "looks" => (Role::Look, 1),
            "last" => (Role::Last, lines.len()),
            "obstacle" => (Role::Obstacle, lines.len()),
            _ => bail!("there is no such heading"),
        };
        for lines in lines.chunks(together) {
            let mut entry = Entry::with_heading(role, rest)?;
            entry.lines = lines.iter().map(|line| line.trim().into()).collect();
            self.entries.push(entry);
        }
        Ok(())
    }

    /// The entries of these roles for something with these tags.
    pub fn suiting(&self, roles: &[Role], tags: &[String]) -> Vec<&Entry> {
        let suits = |entry: &&Entry| roles.contains(&entry.role) && entry.suits(tags);
        self.entries.iter().filter(suits).collect()
    }
}
