// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Polls of a file on another node whose callers did not wait for the answer, because they got a signal.
//!
//! The answer to such a request still wakes the tasks that poll the file, because epoll may wait for it. A program that
//! polls in a loop, and gets signals all the time, would send one request after the other to a node that does not
//! answer. So no task sends another one until these are answered. What it wants to know is asked then, even if the task
//! has left again.

/// What a task wants to know about the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// The events about which it asks.
    pub events: u32,
    /// Whether tasks must be woken when one of these events comes later.
    pub notify: bool,
}

/// The polls of one file that were left by their callers.
#[derive(Debug, Default)]
pub struct LeftPolls {
    unanswered: u32,
    /// How often all of them were answered.
    rounds: u64,
    /// What tasks wanted to know that left before they could ask.
    next: Option<Question>,
}

impl LeftPolls {
    /// Whether a task may send a request now. If not, returns the round for whose end it must wait.
    pub fn round(&self) -> Option<u64> {
        (self.unanswered != 0).then_some(self.rounds)
    }

    /// Whether this round has ended.
    pub fn is_over(&self, round: u64) -> bool {
        self.rounds != round
    }

    /// The caller of a request leaves it.
    pub fn leave(&mut self) {
        self.unanswered = self.unanswered.saturating_add(1);
    }

    /// A task leaves before it could ask. Returns the question if it can be asked now; then it counts as left.
    pub fn leave_unasked(&mut self, question: Question) -> Option<Question> {
        let next = self.next.get_or_insert(question);
        next.events |= question.events;
        next.notify |= question.notify;
        self.ask_next()
    }

    /// A request that was left is answered, or could not be sent. Returns the next question, which counts as left.
    pub fn answered(&mut self) -> Option<Question> {
        self.unanswered = self.unanswered.saturating_sub(1);
        if self.unanswered == 0 {
            self.rounds = self.rounds.wrapping_add(1);
        }
        self.ask_next()
    }

    /// The answers of this round have not come for a long time. They may be lost, so nobody waits for them any more.
    /// Returns the next question, which counts as left.
    pub fn give_up(&mut self, round: u64) -> Option<Question> {
        if !self.is_over(round) {
            self.unanswered = 0;
            self.rounds = self.rounds.wrapping_add(1);
        }
        self.ask_next()
    }

    fn ask_next(&mut self) -> Option<Question> {
        if self.unanswered != 0 {
            return None;
        }
        let next = self.next.take();
        self.unanswered = next.is_some().into();
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::random::Random;
    use std::collections::VecDeque;

    const IN: Question = Question {
        events: 1,
        notify: false,
    };
    const OUT: Question = Question {
        events: 4,
        notify: true,
    };

    #[test]
    fn polls_wait_for_one_that_was_left() {
        let mut polls = LeftPolls::default();
        assert_eq!(polls.round(), None);
        polls.leave();
        let round = polls.round().unwrap();
        assert!(!polls.is_over(round));
        assert_eq!(polls.answered(), None);
        assert!(polls.is_over(round));
        assert_eq!(polls.round(), None);
    }

    #[test]
    fn questions_of_tasks_that_have_left_are_asked_together() {
        let mut polls = LeftPolls::default();
        polls.leave();
        assert_eq!(polls.leave_unasked(IN), None);
        assert_eq!(polls.leave_unasked(OUT), None);
        let both = Question {
            events: 5,
            notify: true,
        };
        assert_eq!(polls.answered(), Some(both));
        assert!(polls.round().is_some(), "that one is not answered yet");
        assert_eq!(polls.answered(), None);
        assert_eq!(polls.leave_unasked(IN), Some(IN), "nothing is left");
    }

    #[test]
    fn lost_answer_does_not_stop_the_polls_for_ever() {
        let mut polls = LeftPolls::default();
        polls.leave();
        let round = polls.round().unwrap();
        polls.leave_unasked(IN);
        assert_eq!(polls.give_up(round), Some(IN));
        assert!(polls.is_over(round));
        assert_eq!(polls.give_up(round), None, "another task was first");
        assert!(polls.round().is_some());
        assert_eq!(polls.answered(), None);
        assert_eq!(polls.answered(), None, "the first answer, late");
        assert_eq!(polls.round(), None);
    }

    /// Some tasks poll all the time, and get signals most of the time. The node with the file is often silent.
    #[test]
    fn there_are_never_more_requests_than_tasks() {
        const TASKS: usize = 4;
        let mut random = Random::new(3);
        let mut polls = LeftPolls::default();
        // The numbers of the requests, and whether their caller has left.
        let mut sent: VecDeque<(usize, bool)> = VecDeque::new();
        let (mut most, mut total) = (0, 0);
        for step in 0..100_000 {
            let task = random.below(TASKS as u64) as usize;
            let waits = sent.iter().any(|(by, left)| *by == task && !left);
            if waits {
                // A signal.
                let request = sent.iter_mut().find(|(by, left)| *by == task && !left);
                request.unwrap().1 = true;
                polls.leave();
            } else if polls.round().is_none() {
                sent.push_back((task, false));
                total += 1;
            } else if polls.leave_unasked(IN).is_some() {
                panic!("nothing was left");
            }
            if step % 1000 > 900 {
                if let Some((_, true)) = sent.pop_front() {
                    if polls.answered().is_some() {
                        sent.push_back((TASKS, true));
                        total += 1;
                    }
                }
            }
            most = most.max(sent.len());
        }
        assert!(most <= TASKS + 1, "{most} at the same time");
        assert!(total > 5_000, "only {total} in all");
    }
}
