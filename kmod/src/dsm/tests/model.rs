// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A model checker. It runs the module's own [`Page`] and [`Tally`] in every order of events: on three nodes, each of which
//! reads or writes one page twice. Messages keep their order only between two nodes. At any one moment a node may
//! crash, or a recovery may begin without a crash, as it does when a node joins.

use crate::dsm::nodes::Nodes;
use crate::dsm::page::{Access, Event, Host, Line, Message, Page, BROKEN};
use crate::dsm::recovery::{Placement, Tally};
use crate::proto::id::NodeId;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

const NODES: usize = 3;
const OPERATIONS: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Violation {
    /// A node may write while another one may read or write.
    SecondCopy,
    /// A node may read something else than what was written last.
    StaleRead,
    /// A program sleeps for ever.
    LostWakeUp,
    /// Events can repeat for ever.
    NoProgress,
    /// A page is lost that no crashed node could write to.
    NeedlessLoss,
    /// A node gets a message that the protocol does not allow.
    Stuck,
}

#[derive(Clone, Copy, Hash, Default, Debug)]
struct Node {
    page: Page,
    /// What the page tables allow.
    mapped: Access,
    /// Whether its copy has what was written last.
    is_current: bool,
    left: u8,
    /// The operation that its program has begun.
    needs: Option<Access>,
    sleeps: bool,
    /// Whether the page has arrived, and the program has not had its turn yet.
    is_held: bool,
    is_frozen: bool,
    is_dead: bool,
    /// Whether it is the owner, or a grant to it is on its way.
    is_entitled: bool,
}

#[derive(Clone, Copy, Hash, PartialEq, Eq, Debug)]
enum Stage {
    Before,
    Recovering,
    After,
}

#[derive(Clone, Hash, Debug)]
struct World {
    nodes: [Node; NODES],
    /// Sender, receiver, message, and whether its data is current. Sorted by sender and receiver.
    wires: Vec<(usize, usize, Message, bool)>,
    leader: usize,
    stage: Stage,
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u16 + 1).unwrap()
}

/// A node of the model, as the protocol sees it.
struct On<'a> {
    world: &'a mut World,
    node: usize,
    /// Whether the data of the received message is current.
    received: bool,
}

impl Host for On<'_> {
    fn me(&self) -> NodeId {
        id(self.node)
    }

    fn leader(&self) -> NodeId {
        id(self.world.leader)
    }

    fn send(&mut self, to: NodeId, message: Message) {
        let (from, to, w) = (self.node, usize::from(to.get()) - 1, &mut *self.world);
        assert_ne!(from, to);
        if matches!(message, Message::Grant { .. }) {
            w.nodes[from].is_entitled = false;
            w.nodes[to].is_entitled = true;
        }
        if !w.nodes[to].is_dead && !w.nodes[to].is_frozen {
            let data = message.has_data() && w.nodes[from].is_current;
            let place = w.wires.partition_point(|m| (m.0, m.1) <= (from, to));
            w.wires.insert(place, (from, to, message, data));
        }
    }

    fn restrict(&mut self, to: Access) -> bool {
        let node = &mut self.world.nodes[self.node];
        node.mapped = node.mapped.min(to);
        true
    }

    fn store(&mut self) -> bool {
        self.world.nodes[self.node].is_current = self.received;
        true
    }

    fn wake(&mut self) {
        let node = &mut self.world.nodes[self.node];
        node.is_held |= std::mem::take(&mut node.sleeps);
    }
}

type Checked<T = ()> = Result<T, Violation>;

impl World {
    fn new() -> Self {
        let mut nodes = [Node {
            left: OPERATIONS,
            ..Node::default()
        }; NODES];
        nodes[0].page = Page::untouched(id(0));
        nodes[0].is_current = true;
        nodes[0].is_entitled = true;
        Self {
            nodes,
            wires: Vec::new(),
            leader: 0,
            stage: Stage::Before,
        }
    }

    fn step(&mut self, node: usize, event: Event, received: bool) -> Checked {
        let mut page = self.nodes[node].page;
        let world = &mut *self;
        let stepped = page.step(
            event,
            &mut On {
                world,
                node,
                received,
            },
        );
        self.nodes[node].page = page;
        stepped.map_err(|_| Violation::Stuck)
    }

    /// The program of a node tries an operation.
    fn run(&mut self, n: usize, needs: Access) -> Checked {
        let node = &mut self.nodes[n];
        node.is_held = false;
        if node.page.access() >= needs {
            node.mapped = node.mapped.max(needs);
        }
        if node.mapped < needs && !node.page.is_lost() {
            (node.needs, node.sleeps) = (Some(needs), true);
            return self.step(n, Event::Need(needs), false);
        }
        node.needs = None;
        node.left -= 1;
        if node.mapped >= needs && needs == Access::Modified {
            for other in (0..NODES).filter(|other| *other != n) {
                self.nodes[other].is_current = false;
            }
            self.wires.iter_mut().for_each(|m| m.3 = false);
        }
        Ok(())
    }

    fn deliver(&mut self, wire: usize) -> Checked {
        let (from, to, message, data) = self.wires.remove(wire);
        self.step(to, Event::Received(id(from), message), data)
    }

    /// A node takes no messages any more. Those that it has sent may still arrive.
    fn stop(&mut self, n: usize, crashes: bool) -> Checked {
        let node = &mut self.nodes[n];
        match crashes {
            true => {
                *node = Node {
                    is_dead: true,
                    is_entitled: node.is_entitled,
                    ..Node::default()
                }
            }
            false => {
                node.page.freeze();
                (node.is_frozen, node.sleeps, node.is_held) = (true, false, false);
            }
        }
        self.wires.retain(|m| m.1 != n);
        self.stage = Stage::Recovering;
        Ok(())
    }

    fn recover(&mut self, leader: usize) -> Checked {
        let alive = || (0..NODES).filter(|n| !self.nodes[*n].is_dead);
        let survivors: Nodes = alive().map(id).collect();
        let mut tally = Tally::default();
        for n in alive() {
            if let Some(holding) = self.nodes[n].page.holding() {
                tally.add(id(n), holding);
            }
        }
        let placement: Placement = tally.placement(survivors, Nodes::of(id(leader)));
        // A node that crashed just after it had granted the page may have taken the grant with it.
        let may_be_lost =
            |n: &Node| n.is_dead || n.is_entitled && n.page.access() == Access::Invalid;
        let has_crash = self.nodes.iter().any(|n| n.is_dead);
        let is_excused = has_crash && self.nodes.iter().any(|n| n.is_entitled && may_be_lost(n));
        if placement.owner.is_none() && !is_excused {
            return Err(Violation::NeedlessLoss);
        }
        for (n, node) in self.nodes.iter_mut().enumerate() {
            if n == leader || placement.owner == Some(id(n)) {
                node.page.assign(id(n), placement);
            }
            node.page.thaw();
            node.is_frozen = false;
        }
        (self.leader, self.stage) = (leader, Stage::After);
        Ok(())
    }

    /// All that can happen next.
    fn next(&self) -> Checked<Vec<World>> {
        let mut all = Vec::new();
        let mut add = |event: &dyn Fn(&mut World) -> Checked| {
            let mut world = self.clone();
            event(&mut world)?;
            all.push(world);
            Ok(())
        };
        let runs = |node: &Node| !node.is_dead && !node.is_frozen;
        for (n, node) in self.nodes.iter().enumerate().filter(|n| runs(n.1)) {
            for needs in [Access::Shared, Access::Modified] {
                if node.left > 0 && !node.sleeps && node.needs.is_none_or(|begun| begun == needs) {
                    add(&|w| w.run(n, needs))?;
                }
            }
            if node.page.is_demanded() && !node.is_held {
                add(&|w| w.step(n, Event::Serve, false))?;
            }
            if self.stage == Stage::Recovering {
                add(&|w| w.stop(n, false))?;
            }
        }
        for (wire, m) in self.wires.iter().enumerate() {
            if wire == 0 || (self.wires[wire - 1].0, self.wires[wire - 1].1) != (m.0, m.1) {
                add(&|w| w.deliver(wire))?;
            }
        }
        if self.stage == Stage::Recovering && !self.nodes.iter().any(runs) {
            for n in (0..NODES).filter(|n| !self.nodes[*n].is_dead) {
                add(&|w| w.recover(n))?;
            }
        }
        // Before the faults are added, because a recovery would wake the program.
        if all.is_empty() && self.nodes.iter().any(|node| node.left > 0) {
            return Err(Violation::LostWakeUp);
        }
        for fault in (0..2 * NODES).filter(|_| self.stage == Stage::Before) {
            let mut world = self.clone();
            world.stop(fault / 2, fault % 2 == 0)?;
            all.push(world);
        }
        Ok(all)
    }

    fn check(&self) -> Checked {
        let may = |node: &Node| node.mapped.max(node.page.access());
        let with = |access| self.nodes.iter().filter(|node| may(node) >= access).count();
        if with(Access::Modified) > 0 && with(Access::Shared) > 1 {
            return Err(Violation::SecondCopy);
        }
        match self
            .nodes
            .iter()
            .any(|node| may(node) >= Access::Shared && !node.is_current)
        {
            true => Err(Violation::StaleRead),
            false => Ok(()),
        }
    }
}

/// Visits all states that follow this one. `seen` says of each state whether that is complete.
fn explore(world: &World, seen: &mut HashMap<u64, bool>) -> Checked {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    let key = hasher.finish();
    match seen.get(&key) {
        Some(true) => return Ok(()),
        Some(false) => return Err(Violation::NoProgress),
        None => seen.insert(key, false),
    };
    world.check()?;
    for next in world.next()? {
        explore(&next, seen)?;
    }
    seen.insert(key, true);
    Ok(())
}

#[test]
fn no_order_of_events_breaks_the_protocol() {
    let mut seen = HashMap::new();
    assert_eq!(explore(&World::new(), &mut seen), Ok(()));
    println!("{} states", seen.len());
    assert!(seen.len() > 100_000, "{} states", seen.len());
}

#[test]
fn a_line_that_is_broken_on_purpose_is_found() {
    for (line, violation) in [
        (Line::WaitsForSharers, Violation::SecondCopy),
        (Line::UnmapsCopy, Violation::SecondCopy),
        (Line::WakesPrograms, Violation::LostWakeUp),
        (Line::RemembersGrant, Violation::NeedlessLoss),
    ] {
        BROKEN.set(Some(line));
        let found = explore(&World::new(), &mut HashMap::new());
        assert_eq!(found, Err(violation), "{line:?}");
    }
}
