// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The stages of an operation that this node carries out for another, whose caller may cancel it at any time.
//!
//! The caller repeats an operation that is answered as interrupted. So the step that ends an attempt also decides the
//! outcome, and no later step changes it.

enum Stage<R, O> {
    Waiting,
    Running(R),
    Decided(O),
    Answered,
}

/// How far an operation has come. `R` is the task that runs it, and `O` its outcome.
pub struct Progress<R, O> {
    stage: Stage<R, O>,
    is_cancelled: bool,
    must_try: bool,
}

/// What is left to do for the task that has cancelled an operation.
pub enum Cancelled<'a, R> {
    /// Nothing: another task answers.
    Nothing,
    /// It must interrupt this task.
    Interrupt(&'a R),
    /// It must have the answer sent.
    Answer,
}

impl<R, O> Progress<R, O> {
    /// An operation that waits. With `must_try`, it gets one attempt even if it is cancelled before: a signal does not fail
    /// a system call that need not wait.
    pub fn new(must_try: bool) -> Self {
        Self {
            stage: Stage::Waiting,
            is_cancelled: false,
            must_try,
        }
    }

    /// The task that runs it now.
    pub fn runner(&self) -> Option<&R> {
        match &self.stage {
            Stage::Running(runner) => Some(runner),
            _ => None,
        }
    }

    /// Whether it was cancelled. An attempt that begins then must not wait.
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled
    }

    /// Begins an attempt. Returns false if the outcome is decided.
    pub fn begin(&mut self, runner: R) -> bool {
        let waits = matches!(self.stage, Stage::Waiting);
        if waits {
            self.stage = Stage::Running(runner);
            self.must_try = false;
        }
        waits
    }

    /// Ends the attempt. `may_repeat` says that it has done nothing. Returns false if another attempt must follow.
    pub fn end(&mut self, outcome: O, may_repeat: bool) -> bool {
        let is_decided = !may_repeat || self.is_cancelled;
        self.stage = match is_decided {
            true => Stage::Decided(outcome),
            false => Stage::Waiting,
        };
        is_decided
    }

    /// Decides the outcome without an attempt, if the operation waits. Returns whether it did.
    pub fn fail(&mut self, outcome: O) -> bool {
        let waits = matches!(self.stage, Stage::Waiting);
        if waits {
            self.stage = Stage::Decided(outcome);
        }
        waits
    }

    /// The caller does not want to wait any longer. `interrupted` is the outcome that says that nothing was done.
    pub fn cancel(&mut self, interrupted: O) -> Cancelled<'_, R> {
        self.is_cancelled = true;
        if !self.must_try && self.fail(interrupted) {
            return Cancelled::Answer;
        }
        self.runner()
            .map_or(Cancelled::Nothing, Cancelled::Interrupt)
    }

    /// Returns the outcome if it is decided, but only once.
    pub fn answer(&mut self) -> Option<O> {
        match core::mem::replace(&mut self.stage, Stage::Answered) {
            Stage::Decided(outcome) => Some(outcome),
            other => {
                self.stage = other;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next step of a task. Each is one hold of the lock.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Step {
        Begin,
        End,
        Cancel,
        Fail,
        Answer,
        Over,
    }

    #[derive(Clone, Copy, Debug)]
    struct Case {
        must_try: bool,
        /// Whether only an interruption ends an attempt.
        blocks: bool,
        /// How many attempts are interrupted by signals for a deputy.
        signals: u32,
        tasks: [Step; 3],
    }

    /// Lets the tasks take steps in this order, and checks the end. Returns those that can take the next step.
    fn play(case: Case, order: &[usize]) -> Vec<usize> {
        // The outcome says whether the operation was done.
        let mut progress = Progress::<(), bool>::new(case.must_try);
        let (mut tasks, mut signals) = (case.tasks, case.signals);
        let (mut effects, mut answers, mut is_interrupted) = (0, Vec::new(), false);
        for &task in order {
            tasks[task] = match tasks[task] {
                Step::Begin if progress.begin(()) => {
                    is_interrupted = progress.is_cancelled();
                    Step::End
                }
                Step::Begin => Step::Answer,
                Step::End => {
                    let is_done = !case.blocks && signals == 0;
                    signals = signals.saturating_sub(1);
                    effects += u32::from(is_done);
                    match progress.end(is_done, !is_done) {
                        true => Step::Answer,
                        false => Step::Begin,
                    }
                }
                Step::Cancel => match progress.cancel(false) {
                    Cancelled::Answer => Step::Answer,
                    Cancelled::Nothing => Step::Over,
                    Cancelled::Interrupt(()) => {
                        is_interrupted = true;
                        Step::Over
                    }
                },
                Step::Fail => {
                    progress.fail(false);
                    Step::Answer
                }
                Step::Answer | Step::Over => {
                    answers.extend(progress.answer());
                    Step::Over
                }
            };
        }
        let sleeps = case.blocks && signals == 0 && !is_interrupted;
        let can_step = |&task: &usize| match tasks[task] {
            Step::Over => false,
            Step::End => !sleeps,
            _ => true,
        };
        let next: Vec<usize> = (0..tasks.len()).filter(can_step).collect();
        if next.is_empty() {
            assert_eq!(tasks, [Step::Over; 3], "{case:?} {order:?}");
            assert!(effects <= 1, "{case:?} {order:?}");
            assert_eq!(answers, [effects == 1], "{case:?} {order:?}");
            let is_undisturbed = case.signals == 0 && !case.tasks.contains(&Step::Fail);
            if case.must_try && !case.blocks && is_undisturbed {
                assert_eq!(effects, 1, "{case:?} {order:?}");
            }
        }
        next
    }

    /// Plays all orders that begin like this one, and counts them.
    fn explore(case: Case, order: &[usize]) -> usize {
        let longer = |task| explore(case, &[order, &[task]].concat());
        play(case, order)
            .into_iter()
            .map(longer)
            .sum::<usize>()
            .max(1)
    }

    #[test]
    fn in_every_order_one_answer_says_what_was_done() {
        for (must_try, blocks) in [(false, false), (false, true), (true, false), (true, true)] {
            for signals in 0..3 {
                for third in [Step::Over, Step::Cancel, Step::Fail] {
                    let tasks = [Step::Begin, Step::Cancel, third];
                    let case = Case {
                        must_try,
                        blocks,
                        signals,
                        tasks,
                    };
                    assert!(explore(case, &[]) > 1);
                }
            }
        }
    }
}
