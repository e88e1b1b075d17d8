// SPDX-License-Identifier: MIT OR Apache-2.0

//! Simulated machines follow the decisions, while their daemons crash, their power fails and their writes get lost.

use std::time::Duration;

use unum_state::State;
use unum_state::testing::{id, of_nodes};

use super::decide::{Action, Local, Outcome, Seen, decide, notice};
use super::record::{Accept, Options, Record, Run, Schedule, Step};

/// One tick is a minute.
const WEEK: u64 = 7 * 24 * 60;
const SEEDS: u64 = 300;

#[derive(Clone, Debug, Default)]
struct Server {
    boots: u32,
    reboots: u32,
    drains: u32,
    down_until: u64,
    goes_down_at: Option<u64>,
    /// Minutes by which its local time is ahead.
    zone: u64,
    is_current: bool,
    programs_are_away: bool,
    // What its daemon remembers.
    outcome: Option<Outcome>,
    waits_since: u64,
    flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    ProgramStays,
    NoModule,
    RefusesToReboot,
    NeverBoots,
    BootsOldKernel,
    TakesNothingBack,
}

struct World {
    seed: u64,
    random: u64,
    /// So many faults are still to come.
    faults: u32,
    now: u64,
    state: State,
    record: Record,
    servers: Vec<Server>,
}

fn options(if_needed: bool) -> Options {
    Options {
        park: false,
        uid: 0,
        if_needed,
        accept: Accept::Nothing,
        timeout_s: 7200,
        services: Vec::new(),
    }
}

impl World {
    fn new(nodes: u16, seed: u64, if_needed: bool) -> Self {
        let state = of_nodes(nodes);
        let run = Some(Run::new(&state, id(nodes), options(if_needed), 0));
        Self {
            seed,
            random: seed,
            faults: 0,
            now: 0,
            state,
            record: Record {
                run,
                ..Record::default()
            },
            servers: vec![Server::default(); nodes.into()],
        }
    }

    fn with_window(text: &str) -> Self {
        let mut world = Self::new(3, 0, true);
        let window = text.to_owned().try_into().unwrap();
        world.record.run = None;
        world.record.schedule = Some(Schedule {
            window,
            options: options(true),
        });
        world
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % limit
    }

    fn fault(&mut self, one_in: u64) -> bool {
        let comes = self.faults > 0 && self.below(one_in) == 0;
        self.faults -= u32::from(comes);
        comes
    }

    fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            for k in 0..self.servers.len() {
                if self.servers[k].down_until > self.now {
                    continue;
                }
                if self.servers[k].goes_down_at == Some(self.now) || self.fault(80) {
                    self.power_off(k);
                } else if self.fault(40) {
                    (self.servers[k].outcome, self.servers[k].waits_since) = (None, self.now);
                } else {
                    self.act(k);
                }
            }
        }
    }

    fn power_off(&mut self, k: usize) {
        let back = self.now + 2 + self.below(8);
        let server = &mut self.servers[k];
        server.boots += 1;
        server.is_current = server.flaw != Some(Flaw::BootsOldKernel);
        server.down_until = if server.flaw == Some(Flaw::NeverBoots) {
            u64::MAX
        } else {
            back
        };
        (server.goes_down_at, server.outcome, server.waits_since) = (None, None, back);
    }

    /// Returns whether the daemon lives to learn that it has written.
    fn write(&mut self, run: Run) -> bool {
        if self.fault(12) {
            return false;
        }
        self.record.run = Some(run);
        for server in &mut self.servers {
            server.waits_since = self.now;
        }
        !self.fault(6)
    }

    fn act(&mut self, k: usize) {
        let (own, now, seed) = (id(u16::try_from(k + 1).unwrap()), self.now, self.seed);
        let down = self.servers.iter().filter(|s| s.down_until > now).count();
        let outcome = self.servers[k].outcome.take();
        // Without a quorum, nothing can be read or written.
        if 2 * down >= self.servers.len() {
            return;
        }
        let server = self.servers[k].clone();
        let has = |flaw| server.flaw == Some(flaw);
        let seen = Seen {
            own,
            state: &self.state,
            local: Local {
                boot: server.boots.to_string(),
                need: (!server.is_current).then(|| "a new kernel".to_owned()),
                obstacle: has(Flaw::NoModule).then(|| "no module".to_owned()),
                is_going_down: server.goes_down_at.is_some(),
                minute: now + server.zone,
            },
            now_ms: now * 60_000,
            trouble: (down > 0).then(|| "a node is down".to_owned()),
            waited: Duration::from_secs(60 * (now - server.waits_since)),
            outcome: outcome.clone(),
        };
        match decide(&self.record, &seen) {
            Action::Wait => {}
            Action::Write(run) => drop(self.write(run)),
            Action::Drain if has(Flaw::ProgramStays) => {
                self.servers[k].drains += 1;
                self.servers[k].outcome = Some(Outcome::NotDrained("it stays".to_owned()));
            }
            action @ (Action::Drain | Action::Return) => {
                assert_eq!(
                    server.goes_down_at, None,
                    "seed {seed}: moves during a shutdown"
                );
                let leaves = action == Action::Drain;
                self.state.nodes.get_mut(&own).unwrap().cordoned = leaves;
                if !self.fault(6) {
                    self.servers[k].programs_are_away = leaves;
                    self.servers[k].outcome = Some(match leaves {
                        true => Outcome::Drained(None),
                        false => Outcome::Returned {
                            all: !has(Flaw::TakesNothingBack),
                        },
                    });
                }
            }
            Action::Reboot(run) => {
                let is_alone = down == 0 && self.servers.iter().all(|s| s.goes_down_at.is_none());
                assert!(is_alone, "seed {seed}: two nodes are down");
                assert_eq!(outcome, Some(Outcome::Drained(None)), "seed {seed}");
                assert_eq!(self.run().halt, None, "seed {seed}");
                if !self.write(run) {
                    return;
                }
                if has(Flaw::RefusesToReboot) {
                    self.servers[k].outcome = Some(Outcome::NotRebooted("inhibited".to_owned()));
                } else {
                    self.servers[k].reboots += 1;
                    self.servers[k].goes_down_at = Some(now + 1 + self.below(4));
                }
            }
        }
    }

    fn run(&self) -> &Run {
        self.record.run.as_ref().unwrap()
    }

    fn reboots(&self) -> Vec<u32> {
        self.servers.iter().map(|s| s.reboots).collect()
    }

    /// The run is over, and only the node `cordoned` is cordoned or lacks its programs.
    fn must_be_tidy(&self, cordoned: u16) {
        let context = format!("seed {}: {:?} {:?}", self.seed, self.record, self.servers);
        assert_eq!(self.record.active(), None, "{context}");
        for ((node, member), server) in self.state.nodes.iter().zip(&self.servers) {
            assert_eq!(member.cordoned, node.get() == cordoned, "{context}");
            assert!(member.cordoned || !server.programs_are_away, "{context}");
            assert!(server.reboots <= 1, "{context}");
        }
    }
}

#[test]
fn each_node_is_rebooted_once_in_spite_of_crashes() {
    for seed in 0..SEEDS {
        for (nodes, cordoned) in [(2, 0), (3, 0), (4, 2)] {
            let mut world = World::new(nodes, seed, seed % 2 == 0);
            world.state.nodes.get_mut(&id(2)).unwrap().cordoned = cordoned == 2;
            world.faults = 10;
            world.pass(300);
            world.must_be_tidy(cordoned);
            assert_eq!(world.run().state(), "done", "seed {seed}");
            assert!(world.servers.iter().all(|s| s.is_current), "seed {seed}");
        }
    }
}

#[test]
fn a_cancel_at_any_step_leaves_the_nodes_as_they_were() {
    for seed in 0..SEEDS {
        let mut world = World::new(3, seed, false);
        world.faults = 5;
        world.pass(seed % 50);
        let before = world.reboots();
        world.record.cancel(0, 0);
        world.pass(100);
        world.must_be_tidy(0);
        assert_eq!(world.reboots(), before, "seed {seed}");
    }
}

#[test]
fn a_flaw_of_one_node_spares_the_next() {
    for (flaw, state, reboots) in [
        (Flaw::ProgramStays, "stopped", 0),
        (Flaw::NoModule, "stopped", 0),
        (Flaw::RefusesToReboot, "stopped", 0),
        (Flaw::TakesNothingBack, "stopped", 1),
        (Flaw::BootsOldKernel, "failed", 1),
        (Flaw::NeverBoots, "failed", 1),
    ] {
        let mut world = World::new(3, 0, true);
        world.servers[1].flaw = Some(flaw);
        world.pass(300);
        assert_eq!(world.run().state(), state, "{flaw:?}");
        // A node that comes back too late still gets its programs.
        world.servers[1].down_until = 0;
        world.pass(300);
        world.must_be_tidy(0);
        assert_eq!(world.reboots(), [1, reboots, 0], "{flaw:?}");
    }
}

#[test]
fn a_loss_is_not_forgotten_while_a_node_is_down() {
    let mut world = World::new(3, 0, false);
    world.pass(2);
    world.servers[0].outcome = Some(Outcome::Lost("it has ended".to_owned()));
    world.power_off(1);
    world.pass(100);
    world.must_be_tidy(0);
    assert_eq!(world.reboots(), [0; 3]);
}

#[test]
fn a_failure_that_was_cancelled_stays_so() {
    let mut world = World::new(3, 0, false);
    world.servers[0].flaw = Some(Flaw::NeverBoots);
    world.pass(300);
    assert!(world.record.cancel(0, 0));
    world.pass(300);
    assert_eq!(world.run().state(), "cancelled");
}

#[test]
fn nodes_that_are_current_or_gone_are_skipped() {
    let mut world = World::new(3, 0, true);
    world.servers[0].is_current = true;
    world.state.nodes.get_mut(&id(2)).unwrap().epoch += 10;
    world.pass(100);
    let steps = Vec::from_iter(world.run().turns.iter().map(|turn| turn.step));
    assert_eq!(steps, [Step::Skipped, Step::Skipped, Step::Done]);
}

#[test]
fn the_wait_for_a_node_that_is_down_ends() {
    for down in 0..3 {
        let mut world = World::new(3, 0, false);
        world.servers[down].down_until = u64::MAX;
        world.pass(200);
        assert_eq!(
            (world.run().state(), world.reboots()),
            ("stopped", vec![0; 3])
        );
    }
}

#[test]
fn a_short_window_is_announced_and_takes_a_node_each_week() {
    let mut world = World::with_window("Sun 03:00-03:04");
    let said = notice(&world.record, id(1), true).unwrap();
    assert!(said.contains("next window, Sun 03:00-03:04"), "{said}");
    world.pass(3 * 24 * 60 + 179);
    assert_eq!(world.record.run, None);
    for total in [1, 2, 3, 3] {
        world.pass(WEEK);
        assert_eq!(world.reboots().iter().sum::<u32>(), total);
    }
    world.must_be_tidy(0);
    world.record.schedule = None;
    assert_eq!(notice(&world.record, id(1), true), None);
}

#[test]
fn a_window_tries_once_and_not_at_all_after_a_failure() {
    let mut world = World::with_window("Sun 03:00-09:00");
    world.servers[1].flaw = Some(Flaw::ProgramStays);
    world.pass(2 * WEEK);
    assert_eq!(world.servers[1].drains, 2);
    world.servers[1].flaw = Some(Flaw::BootsOldKernel);
    world.pass(3 * WEEK);
    assert_eq!(world.reboots(), [0, 1, 0]);
    world.servers[1].flaw = None;
    assert!(world.record.cancel(0, world.now * 60_000));
    world.pass(WEEK);
    assert_eq!(world.reboots(), [1, 2, 1]);
}

#[test]
fn nodes_in_different_time_zones_reboot_in_their_own_hours() {
    let mut world = World::with_window("Sun 03:00-05:00");
    world.servers[1].zone = 120;
    world.servers[2].zone = 60;
    world.pass(3 * 24 * 60 + 59);
    for reboots in [[0, 1, 0], [0, 1, 1], [1, 1, 1]] {
        world.pass(60);
        assert_eq!(world.reboots(), reboots);
    }
    world.must_be_tidy(0);
}

#[test]
fn the_first_format_is_read_and_a_later_one_is_not() {
    let text = include_str!("recorded/format-1.json").trim();
    let record: Record = serde_json::from_str(text).unwrap();
    assert_eq!(serde_json::to_string(&record).unwrap(), text);
    assert!(serde_json::from_str::<Record>(&text.replace("\"1\"", "\"2\"")).is_err());
}
