// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes a program from a seed and the tables.

use super::program::{Program, Step};
use super::table::{Entry, Role, Table};

/// A program has a stretch of steps before its first move, and one after each of the moves between steps.
const LINES_OF_STRETCH: usize = 70;
/// The most steps that have moves inside. Moves take most of a twin's time.
const INNER_MOVES: usize = 3;

/// Where a program has its files.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    pub directory: &'a str,
    /// For the conditions in the tables.
    pub tags: &'a str,
    /// The program moves among the nodes from n1 to this one. If that is n1, it is suspended and checkpointed instead,
    /// or is `drained`, `parked` or sent to an `edge` node, as the first tag says.
    pub nodes: usize,
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let x = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x >> 32) as usize % end.max(1)
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        all.get(self.below(all.len())).cloned()
    }

    fn weighted<'t>(&mut self, entries: &[&'t Entry]) -> Option<&'t Entry> {
        let lots = entries.iter().map(|e| std::iter::repeat_n(*e, e.weight));
        self.pick(&lots.flatten().collect::<Vec<_>>())
    }
}

/// Something that a program has created: a file, a pipe, a mapping.
#[derive(Clone, Default)]
struct Object {
    /// What its variables begin with.
    prefix: String,
    tags: Vec<String>,
    /// The processes that have it.
    holders: Vec<&'static str>,
}

struct Generator<'t> {
    table: &'t Table,
    random: Random,
    program: Program,
    /// The tags of the place and the circumstances.
    tags: Vec<String>,
    objects: Vec<Object>,
    /// The process that makes the calls now.
    me: &'static str,
    has_thread: bool,
    /// The node of the family, counted from 0, and the number of nodes.
    node: usize,
    nodes: usize,
    inner_moves: usize,
}

/// The program of a seed.
pub fn generate(table: &Table, places: &[Place<'_>], seed: u64) -> Program {
    let mut random = Random(seed);
    let place = places[random.below(places.len())];
    let mut tags: Vec<String> = words(place.tags).collect();
    for (circumstance, one_in) in [("timer", 3), ("job", 2), ("threaded", 4), ("refused", 3)] {
        if random.one_in(one_in) {
            tags.push(circumstance.into());
        }
    }
    // A refused program would end with its machine.
    if place.tags.starts_with("drained") || place.tags.starts_with("parked") {
        tags.retain(|tag| tag != "refused");
    }
    let mut generator = Generator {
        table,
        random,
        program: Program::default(),
        tags,
        objects: Vec::new(),
        me: "home",
        has_thread: false,
        node: 0,
        nodes: place.nodes,
        inner_moves: 0,
    };
    generator.line(format!("in {}", place.directory));
    generator.beginning();
    generator.middle();
    generator.end();
    generator.program
}

fn words(text: &str) -> impl Iterator<Item = String> {
    text.split_whitespace().map(str::to_owned)
}

impl Generator<'_> {
    /// Creates the family and most objects. The calls are then made by its root, by an old child, or by a young one,
    /// which is born on a host.
    fn beginning(&mut self) {
        self.create_named("process");
        for _ in 0..self.random.below(4) {
            self.create("outside");
        }
        self.fork("root");
        self.me = "root";
        for object in self.objects.clone() {
            self.add_one_of(&[Role::Inherited], &object);
        }
        if self.is("job") {
            self.line("root: setpgid 0 0".into());
        }
        for _ in 0..2 + self.random.below(3) {
            self.create("family");
        }
        let subject = ["root", "child", "young"][self.random.below(3)];
        if subject == "child" || self.random.one_in(4) {
            self.fork("child");
        }
        if subject == "young" {
            self.stretch();
            self.push_move(false);
            self.fork("young");
        }
        self.me = subject;
        if self.is("threaded") {
            self.line(format!("{subject}: thread"));
            self.has_thread = true;
        }
        if self.is("timer") {
            self.create_named("timer");
            self.objects.pop();
        }
        if subject != "young" {
            self.stretch();
            if self.is("refused") {
                self.push_move(true);
            }
            self.push_move(false);
        }
    }

    fn middle(&mut self) {
        self.inner_moves = self.random.below(INNER_MOVES);
        self.stretch();
        if self.random.one_in(2) {
            self.create("late");
        }
        self.stretch();
        if self.random.one_in(3) {
            self.push_move(false);
        }
    }

    fn end(&mut self) {
        self.inner_moves += 1;
        for object in self.objects.clone() {
            for entry in self.table.suiting(&[Role::Look], &object.tags) {
                self.add(entry, &object);
            }
        }
        while let Some(object) = self.objects.pop() {
            self.add_one_of(&[Role::Last], &object);
        }
    }

    fn is(&self, circumstance: &str) -> bool {
        self.tags.iter().any(|tag| tag == circumstance)
    }

    fn line(&mut self, line: String) {
        self.program.steps.push(vec![line]);
    }

    fn fork(&mut self, child: &'static str) {
        self.line(format!("{}: fork \"{child}\"", self.me));
        for object in &mut self.objects {
            object.holders.push(child);
        }
    }

    fn stretch(&mut self) {
        let end = self.program.lines().count() + LINES_OF_STRETCH;
        while self.program.lines().count() < end {
            let object = self.random.pick(&self.objects).unwrap_or_default();
            self.add_one_of(&[Role::Step, Role::Look], &object);
        }
    }

    /// Creates an object of some kind. `origin` says who has it: see the tags in the manual of the tables.
    fn create(&mut self, origin: &str) {
        let tags: Vec<String> = self.tags.iter().cloned().chain(words(origin)).collect();
        let others = self.objects.iter().flat_map(|object| &object.tags);
        let beside = others.map(|tag| format!("beside_{tag}"));
        let around = Vec::from_iter(beside.chain(tags.clone()));
        let kinds = self.table.suiting(&[Role::Kind], &around);
        if let Some(kind) = self.random.weighted(&kinds) {
            self.create_as(kind, tags);
        }
    }

    fn create_named(&mut self, name: &str) {
        for kind in self.table.entries.iter().filter(|kind| kind.name == name) {
            self.create_as(kind, self.tags.clone());
        }
    }

    fn create_as(&mut self, kind: &Entry, tags: Vec<String>) {
        let is_outside = tags.iter().any(|tag| tag == "outside");
        // All actors are stored together.
        let (origin, fate) = match (self.is("stored"), is_outside) {
            (true, _) if self.is("edge") => ("", "_stored_edge"),
            (true, _) => ("", "_stored"),
            (_, true) => ("outside_", ""),
            _ => ("", ""),
        };
        let mut object = Object {
            prefix: format!("{origin}{}{fate}{}_", kind.name, self.objects.len()),
            tags,
            holders: vec![self.me],
        };
        let own = self.expand(&kind.tags, &object).unwrap_or_default();
        object.tags.extend(words(&own).chain(words(&kind.name)));
        self.add(kind, &object);
        for entry in self.table.suiting(&[Role::First], &object.tags) {
            self.add(entry, &object);
        }
        self.objects.push(object);
    }

    fn add_one_of(&mut self, roles: &[Role], object: &Object) {
        let entries = self.table.suiting(roles, &object.tags);
        if let Some(entry) = self.random.weighted(&entries) {
            self.add(entry, object);
        }
    }

    /// Adds a step, unless it needs an actor or an object that the program lacks.
    fn add(&mut self, entry: &Entry, object: &Object) {
        let Some(mut step) = self.step(entry, object) else {
            return;
        };
        let blocks = step.iter().any(|line| line.contains(": start "));
        let may_move = self.inner_moves > 0 && step.iter().any(|line| line == "move");
        if may_move && (blocks || self.random.one_in(4)) {
            self.inner_moves -= 1;
            let is_refused = self.is("refused") && self.random.one_in(2);
            self.push_moving(step, is_refused);
        } else if !blocks || self.random.one_in(3) {
            step.retain(|line| line != "move");
            self.program.steps.push(step);
        }
    }

    fn push_move(&mut self, is_refused: bool) {
        self.push_moving(vec!["move".into()], is_refused);
    }

    /// Adds a step, and gives its moves their targets.
    fn push_moving(&mut self, mut step: Step, is_refused: bool) {
        for line in step.iter_mut().filter(|line| *line == "move") {
            let target = (self.node + 1 + self.random.below(self.nodes - 1)) % self.nodes;
            *line = match self.nodes {
                1 if self.is("drained") => "move drain".into(),
                1 if self.is("parked") => "move park".into(),
                1 if self.is("edge") => "move edge".into(),
                1 if self.random.one_in(3) => "move checkpoint".into(),
                1 => "move suspend".into(),
                _ => format!("move n{}", target + 1),
            };
            if !is_refused {
                self.node = target;
            }
        }
        if is_refused {
            let obstacles = self.table.suiting(&[Role::Obstacle], &self.tags);
            let obstacle = self.random.weighted(&obstacles);
            let opening = obstacle.and_then(|entry| self.step(entry, &Object::default()));
            step.splice(..0, opening.unwrap_or_default());
            step.push(format!("{}: close obstacle", self.me));
        }
        self.program.steps.push(step);
    }

    /// The lines of an entry, each with its actor.
    fn step(&mut self, entry: &Entry, object: &Object) -> Option<Step> {
        let mut others = object.holders.clone();
        others.retain(|holder| *holder != self.me);
        others.extend(self.has_thread.then_some("thread"));
        let other = self.random.pick(&others);
        let mut step = Step::new();
        for line in &entry.lines {
            if line == "move" {
                step.push(line.clone());
                continue;
            }
            let named = line.split_once(": ").filter(|_| line.starts_with('%'));
            let (who, call) = named.unwrap_or(("%me", line));
            let mut actors = object.holders.clone();
            match who {
                "%all" => {}
                "%maker" => actors.truncate(1),
                "%family" => actors.retain(|actor| *actor != "home"),
                "%other" => actors = vec![other?],
                "%thread" => actors = vec![self.has_thread.then_some("thread")?],
                "%any" if self.random.one_in(4) => actors = vec![other.unwrap_or(self.me)],
                "%any" | "%me" => actors = vec![self.me],
                _ => return None,
            }
            let call = self.expand(call, object)?;
            if call.contains(": ") {
                step.push(call);
            } else {
                step.extend(actors.iter().map(|actor| format!("{actor}: {call}")));
            }
        }
        Some(step)
    }

    /// Replaces the macros, choices and `~` in a text.
    fn expand(&mut self, text: &str, object: &Object) -> Option<String> {
        let Some(at) = text.find(['%', '[']) else {
            return Some(text.replace('~', &object.prefix));
        };
        let (before, rest) = (&text[..at], &text[at + 1..]);
        let (chosen, after) = if text[at..].starts_with('%') {
            let end = rest.find(|c: char| !c.is_ascii_lowercase());
            let (name, after) = rest.split_at(end.unwrap_or(rest.len()));
            (self.meaning_of(name)?, after)
        } else {
            let (choices, after) = choices_in(rest)?;
            let choice = self.random.pick(&choices)?;
            match range_in(choice) {
                Some((from, to)) => ((from + self.random.below(to - from + 1)).to_string(), after),
                None => (choice.into(), after),
            }
        };
        self.expand(&format!("{before}{chosen}{after}"), object)
    }

    /// The text of a macro, or the descriptor of an object with that tag.
    fn meaning_of(&mut self, name: &str) -> Option<String> {
        if name == "me" {
            return Some(self.me.into());
        }
        self.table.macros.get(name).cloned().or_else(|| {
            let has_tag = |object: &&Object| object.tags.iter().any(|tag| tag == name);
            let objects: Vec<&Object> = self.objects.iter().filter(has_tag).collect();
            Some(format!("{}f", self.random.pick(&objects)?.prefix))
        })
    }
}

/// Splits `a, [b, c]] rest` into the choices and the rest.
fn choices_in(text: &str) -> Option<(Vec<&str>, &str)> {
    let (mut choices, mut depth, mut from) = (Vec::new(), 0, 0);
    for (at, c) in text.char_indices() {
        match c {
            '[' => depth += 1,
            ']' if depth > 0 => depth -= 1,
            ',' | ']' if depth == 0 => {
                choices.push(text[from..at].trim());
                from = at + 1;
                if c == ']' {
                    return Some((choices, &text[from..]));
                }
            }
            _ => {}
        }
    }
    None
}

fn range_in(choice: &str) -> Option<(usize, usize)> {
    let (from, to) = choice.split_once("..")?;
    Some((from.parse().ok()?, to.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::twins::{BOUNDARY, LOCAL, NFS, SEGMENTS, STORED};

    /// A misspelt macro or tag would silently keep an entry out of all programs.
    #[test]
    fn every_entry_gets_into_a_program() {
        let mut table = Table::read().unwrap();
        for (number, entry) in table.entries.iter_mut().enumerate() {
            entry.lines[0] += &format!(" #{number}");
        }
        let places = [LOCAL, NFS, SEGMENTS, BOUNDARY, STORED].concat();
        let mut unused: Vec<_> = table.entries.iter().map(Some).collect();
        for seed in 0..5000 {
            let program = generate(&table, &places, seed);
            for (_, number) in program.lines().filter_map(|line| line.split_once('#')) {
                unused[number.parse::<usize>().unwrap()] = None;
            }
            if unused.iter().all(Option::is_none) {
                return;
            }
        }
        panic!("{:#?}", unused.iter().flatten().collect::<Vec<_>>());
    }

    #[test]
    fn a_seed_gives_one_program_which_can_be_read_again() {
        let table = Table::read().unwrap();
        for seed in 0..20 {
            let program = generate(&table, LOCAL, seed);
            assert!(program.is_complete() && program != program.unmoved());
            assert_eq!(program, generate(&table, LOCAL, seed));
            assert_ne!(program, generate(&table, LOCAL, seed + 1));
            assert_eq!(program, Program::parse(&program.to_string()));
        }
    }
}
