// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A model checker. It runs the module's own [`Page`] and [`Tally`] in every order of events: on three nodes, each of which
//! reads or writes one page twice. Messages keep their order only between two nodes. At any one moment a node may
//! crash, or a recovery may begin without a crash, as it does when a node joins. A segment with two copies may
//! also be saved at any moment. With one operation on each node, it is checked with two such faults.

use crate::dsm::broken::{Line, BROKEN};
use crate::dsm::nodes::Nodes;
use crate::dsm::page::{Access, Event, Host, Message, Page, Safety};
use crate::dsm::recovery::{Saves, Tally};
use crate::proto::id::NodeId;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

const NODES: usize = 3;

#[derive(Clone, Copy, Hash, Debug)]
struct Rules {
    has_two_copies: bool,
    /// Operations of each node.
    operations: u8,
    /// Crashes and recoveries without one.
    faults: u8,
    /// Whether the leader has written while it was alone, and the others join at the beginning.
    begins_alone: bool,
    /// Whether a keeper may be without memory.
    may_refuse: bool,
}

const ONE_COPY: Rules = Rules {
    has_two_copies: false,
    operations: 2,
    faults: 1,
    begins_alone: false,
    may_refuse: false,
};
const TWO_COPIES: Rules = Rules {
    has_two_copies: true,
    ..ONE_COPY
};
const TWO_FAULTS: Rules = Rules {
    operations: 1,
    faults: 2,
    may_refuse: true,
    ..TWO_COPIES
};
const JOINING: Rules = Rules {
    begins_alone: true,
    ..TWO_FAULTS
};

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
    /// A page is lost that no crashed node could write to, or that should have had a second copy.
    NeedlessLoss,
    /// A page goes back behind what another node has seen, or what was saved.
    LostWrite,
    /// A node gets a message that the protocol does not allow.
    Stuck,
}

#[derive(Clone, Copy, Hash, Default, Debug)]
struct Node {
    page: Page,
    /// What the page tables allow.
    mapped: Access,
    /// The number of the write whose result its copy has. With one copy, all but the last one have 0.
    value: u8,
    /// Whether the page is in its [`Batch`](crate::dsm::batch::Batch).
    is_in_batch: bool,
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

#[derive(Clone, Hash, Debug)]
struct World {
    nodes: [Node; NODES],
    /// Sender, receiver, message, and its data. Sorted by sender and receiver.
    wires: Vec<(usize, usize, Message, u8)>,
    leader: usize,
    /// With the faults that are left.
    rules: Rules,
    is_recovering: bool,
    /// The nodes that have crashed since the last recovery.
    crashed: Nodes,
    /// The value that was written last.
    latest: u8,
    /// The last value that another node has got, or that was saved.
    promised: u8,
    /// Whether the page may lack a second copy, because a node has joined, has died or had no memory.
    may_be_single: bool,
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u16 + 1).unwrap()
}

/// A node of the model, as the protocol sees it.
struct On<'a> {
    world: &'a mut World,
    node: usize,
    /// The data of the received message; none if there is no memory for it.
    received: Option<u8>,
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
            let data = u8::from(message.has_data()) * w.nodes[from].value;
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
        let node = &mut self.world.nodes[self.node];
        self.received.map(|value| node.value = value).is_some()
    }

    fn wake(&mut self) {
        let node = &mut self.world.nodes[self.node];
        node.is_held |= std::mem::take(&mut node.sleeps);
    }
}

type Checked<T = ()> = Result<T, Violation>;

impl World {
    fn new(rules: Rules) -> Checked<Self> {
        let mut nodes = [Node {
            left: rules.operations,
            ..Node::default()
        }; NODES];
        let latest = u8::from(!rules.has_two_copies);
        nodes[0].page = Page::untouched(id(0));
        nodes[0].value = latest;
        nodes[0].is_entitled = true;
        let mut world = Self {
            nodes,
            wires: Vec::new(),
            leader: 0,
            rules,
            is_recovering: false,
            crashed: Nodes::NONE,
            latest,
            promised: 0,
            may_be_single: rules.begins_alone,
        };
        if rules.begins_alone {
            world.nodes[0].left += 1;
            world.run(0, Access::Modified)?;
            (world.nodes[0].is_in_batch, world.promised) = (false, world.latest);
            (0..NODES).try_for_each(|n| world.stop(n, false))?;
            world.recover(0)?;
        }
        Ok(world)
    }

    /// Whether a recovery has left this node out.
    fn crashed_before(&self, n: usize) -> bool {
        self.nodes[n].is_dead && !self.crashed.has(id(n))
    }

    fn step(&mut self, node: usize, event: Event, received: Option<u8>) -> Checked {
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
        let is_noted = self.rules.has_two_copies && needs == Access::Modified;
        if is_noted && self.nodes[n].mapped < needs {
            self.step(n, Event::Write, None)?;
        }
        let node = &mut self.nodes[n];
        node.is_held = false;
        if node.page.access() >= needs && (!is_noted || node.page.safety() == Safety::Unsaved) {
            node.is_in_batch |= is_noted && node.mapped < needs;
            node.mapped = node.mapped.max(needs);
        }
        if node.mapped < needs && !node.page.is_lost() {
            (node.needs, node.sleeps) = (Some(needs), true);
            return self.step(n, Event::Need(needs), None);
        }
        node.needs = None;
        node.left -= 1;
        if node.mapped >= needs && needs == Access::Modified {
            if is_noted {
                self.latest += 1;
            } else {
                self.nodes.iter_mut().for_each(|node| node.value = 0);
                self.wires.iter_mut().for_each(|m| m.3 = 0);
            }
            self.nodes[n].value = self.latest;
        }
        Ok(())
    }

    fn save(&mut self, n: usize, keeper: usize) -> Checked {
        self.nodes[n].is_in_batch = true;
        self.step(n, Event::Protect, None)?;
        self.step(n, Event::Save(id(keeper)), None)
    }

    fn deliver(&mut self, wire: usize, received: Option<u8>) -> Checked {
        let (from, to, message, data) = self.wires.remove(wire);
        match message {
            _ if !self.rules.has_two_copies => {}
            Message::Save { .. } => self.may_be_single |= received.is_none(),
            Message::Saved { is_kept } => {
                self.promised = self.promised.max(self.nodes[to].value);
                self.may_be_single = !is_kept || self.may_be_single && self.is_recovering;
                self.nodes[to].is_in_batch = false;
            }
            _ => self.promised = self.promised.max(data),
        }
        self.step(to, Event::Received(id(from), message), received)
    }

    /// A node takes no messages any more. Those that it has sent may still arrive.
    fn stop(&mut self, n: usize, crashes: bool) -> Checked {
        let node = &mut self.nodes[n];
        match crashes {
            true => {
                *node = Node {
                    is_dead: true,
                    is_entitled: node.is_entitled,
                    value: node.value * u8::from(self.rules.has_two_copies),
                    ..Node::default()
                };
                self.crashed = self.crashed.with(id(n));
            }
            false => {
                node.page.freeze();
                if !node.is_in_batch {
                    node.page.outdate_saves();
                }
                (node.is_frozen, node.sleeps, node.is_held) = (true, false, false);
            }
        }
        self.wires.retain(|m| m.1 != n);
        self.is_recovering = true;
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
        let saves = match self.rules.has_two_copies {
            true => Saves::after(self.crashed),
            false => Saves::None,
        };
        let placement = tally.placement(survivors, Nodes::of(id(leader)), saves);
        // A node that crashed just after it had granted the page may have taken the grant with it.
        let may_be_lost =
            |n: &Node| n.is_dead || n.is_entitled && n.page.access() == Access::Invalid;
        let is_excused = self.nodes.iter().any(|n| n.is_dead)
            && match saves {
                Saves::None => self.nodes.iter().any(|n| n.is_entitled && may_be_lost(n)),
                Saves::Known => self.may_be_single,
                Saves::Unknown => true,
            };
        let latest = self.latest;
        let died_with_latest = |n: &Node| n.is_dead && n.value == latest;
        match placement
            .owner
            .map(|owner| self.nodes[usize::from(owner.get()) - 1].value)
        {
            None if !is_excused => return Err(Violation::NeedlessLoss),
            Some(value) if value < self.promised => return Err(Violation::LostWrite),
            // Only what a node has written before it crashed may be undone.
            Some(value) if saves != Saves::None && self.nodes.iter().any(died_with_latest) => {
                self.latest = value;
            }
            _ => {}
        }
        for (n, node) in self.nodes.iter_mut().enumerate() {
            if node.is_dead {
                node.value = 0;
            } else if saves != Saves::None || n == leader || placement.owner == Some(id(n)) {
                node.page.assign(id(n), placement);
            }
            node.page.thaw();
            node.is_frozen = false;
        }
        self.may_be_single |= !core::mem::take(&mut self.crashed).is_empty();
        (self.leader, self.is_recovering) = (leader, false);
        if self.rules.faults == 0 {
            // They only matter for a recovery.
            (self.promised, self.may_be_single) = (0, false);
        }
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
            let may_serve = !node.page.is_unsaved() || BROKEN.get() == Some(Line::SavesFirst);
            if node.page.is_demanded() && may_serve && !node.is_held {
                add(&|w| w.step(n, Event::Serve, None))?;
            }
            let mut others = (1..NODES).map(|step| (n + step) % NODES);
            let keeper = others.find(|k| !self.crashed_before(*k));
            if let Some(keeper) = keeper.filter(|_| node.page.safety() == Safety::Unsaved) {
                add(&|w| w.save(n, keeper))?;
            }
            if self.is_recovering {
                add(&|w| w.stop(n, false))?;
            }
        }
        for (wire, m) in self.wires.iter().enumerate() {
            if wire == 0 || (self.wires[wire - 1].0, self.wires[wire - 1].1) != (m.0, m.1) {
                add(&|w| w.deliver(wire, Some(m.3)))?;
                if self.rules.may_refuse && matches!(m.2, Message::Save { .. }) {
                    add(&|w| w.deliver(wire, None))?;
                }
            }
        }
        if self.is_recovering && !self.nodes.iter().any(runs) {
            for n in (0..NODES).filter(|n| !self.nodes[*n].is_dead) {
                add(&|w| w.recover(n))?;
            }
        }
        // Before the faults are added, because a recovery would wake the program.
        if all.is_empty() && self.nodes.iter().any(|node| node.left > 0) {
            return Err(Violation::LostWakeUp);
        }
        for n in (0..NODES).filter(|n| self.rules.faults > 0 && !self.nodes[*n].is_dead) {
            for crashes in [true, false]
                .into_iter()
                .filter(|crashes| *crashes || !self.is_recovering)
            {
                let mut world = self.clone();
                world.rules.faults -= 1;
                world.stop(n, crashes)?;
                all.push(world);
            }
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
            .any(|node| may(node) >= Access::Shared && node.value != self.latest)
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

/// The number of states.
fn explore_all(rules: Rules) -> Checked<usize> {
    let mut seen = HashMap::new();
    explore(&World::new(rules)?, &mut seen)?;
    println!("{} states with {rules:?}", seen.len());
    Ok(seen.len())
}

#[test]
fn no_order_of_events_breaks_the_protocol() {
    assert!(explore_all(ONE_COPY).unwrap() > 100_000);
}

#[test]
fn with_two_copies_no_crash_loses_what_another_node_has_seen() {
    assert!(explore_all(TWO_COPIES).unwrap() > 100_000);
}

#[test]
fn a_page_without_a_second_copy_is_lost_rather_than_outdated() {
    for rules in [TWO_FAULTS, JOINING] {
        assert!(explore_all(rules).unwrap() > 10_000);
    }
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
        assert_eq!(explore_all(ONE_COPY), Err(violation), "{line:?}");
    }
    for (line, rules) in [
        (Line::SavesFirst, TWO_COPIES),
        (Line::ProtectsPage, TWO_COPIES),
        (Line::OutdatesSaves, JOINING),
    ] {
        BROKEN.set(Some(line));
        assert!(explore_all(rules).is_err(), "{line:?}");
    }
}
