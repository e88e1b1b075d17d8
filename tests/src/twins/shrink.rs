// SPDX-License-Identifier: MIT OR Apache-2.0

//! Takes steps out of a program for as long as it shows the same difference.

use super::compare::Difference;
use super::program::{Program, Step, keep_only_moves, objects_of, target_of};

/// The most programs that are tried.
const ATTEMPTS: usize = 80;

struct Shrinker<'d, F> {
    best: Program,
    difference: &'d Difference,
    still_differs: F,
    attempts: usize,
}

/// The shortest program found for which `still_differs` holds. It is the last one for which that was so.
pub fn shrink(
    program: &Program,
    difference: &Difference,
    still_differs: impl FnMut(&Program) -> bool,
) -> Program {
    let mut shrinker = Shrinker {
        best: program.clone(),
        difference,
        still_differs,
        attempts: 0,
    };
    shrinker.guess();
    shrinker.halve();
    shrinker.best
}

fn moves(step: &Step) -> bool {
    step.iter().any(|line| target_of(line).is_some())
}

/// Whether other steps are likely to need this one.
fn is_frame(step: &Step) -> bool {
    let marks = ["in /", ": fork ", ": thread", ": setpgid ", "SIGALRM"];
    moves(step) || marks.iter().any(|mark| step[0].contains(mark))
}

impl<F: FnMut(&Program) -> bool> Shrinker<'_, F> {
    /// Keeps these steps if they show the difference.
    fn attempt(&mut self, steps: Vec<Step>) -> bool {
        let program = Program { steps };
        let has_line = program.lines().any(|line| line == self.difference.line);
        let can_differ = (has_line || self.difference.is_fatal())
            && program.is_complete()
            && program.steps.iter().any(moves);
        if !can_differ || program == self.best || self.attempts == ATTEMPTS {
            return false;
        }
        self.attempts += 1;
        let differs = (self.still_differs)(&program);
        if differs {
            self.best = program;
        }
        differs
    }

    fn keep(&mut self, mut is_kept: impl FnMut(usize, &Step) -> bool) -> bool {
        let steps = self.best.steps.iter().cloned().enumerate();
        let steps = steps.filter_map(|(i, step)| is_kept(i, &step).then_some(step));
        self.attempt(steps.collect())
    }

    /// Tries what mostly works: without all that follows the difference, with the bare moves of the steps before it, and
    /// without other objects.
    fn guess(&mut self) {
        let Difference { number, line, .. } = self.difference;
        let mut lines = 0;
        self.keep(|_, step| {
            lines += step.len();
            lines - step.len() <= *number
        });
        let mut steps = self.best.steps.clone();
        for step in steps.iter_mut().filter(|s| moves(s) && !s.contains(line)) {
            keep_only_moves(step);
        }
        self.attempt(steps);
        let is_suspect = |object: &str| objects_of(line).any(|suspect| suspect == object);
        self.keep(|i, step| {
            let mut objects = step.iter().flat_map(|line| objects_of(line));
            // The second step blocks the signals that others send.
            i == 1 || is_frame(step) || step.contains(line) || objects.any(is_suspect)
        });
    }

    /// Takes out ever shorter runs of steps, from the end, and at last each single step.
    fn halve(&mut self) {
        let line = &self.difference.line;
        let mut length = self.best.steps.len();
        while length > 1 {
            length = length.min(self.best.steps.len()).div_ceil(2);
            let count = self.best.steps.len();
            for from in (1..count).step_by(length).rev() {
                self.keep(|i, step| {
                    let is_needed = is_frame(step) || step.contains(line);
                    !(from..from + length).contains(&i) || length > 1 && is_needed
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::twins::{LOCAL, generate::generate, table::Table};

    #[test]
    fn only_the_cause_and_a_move_remain() {
        let table = Table::read().unwrap();
        let needed = ["root: cause", "root: effect"];
        for seed in 0..10 {
            let mut program = generate(&table, LOCAL, seed);
            program.steps.insert(30, vec![needed[0].into()]);
            let late = program.steps.len() - 10;
            program.steps.insert(late, vec![needed[1].into()]);
            let difference = Difference {
                number: program.lines().position(|l| l == needed[1]).unwrap(),
                line: needed[1].into(),
                field: "result".into(),
                unmoved: "0".into(),
                moved: "1".into(),
            };
            let has_cause = |program: &Program| program.lines().any(|line| line == needed[0]);
            let short = shrink(&program, &difference, has_cause);
            assert!(has_cause(&short) && short.steps.len() <= 6, "{short}");
        }
    }
}
