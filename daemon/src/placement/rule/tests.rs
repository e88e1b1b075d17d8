// SPDX-License-Identifier: MIT OR Apache-2.0

//! Cases of the rule.

use super::*;

pub(super) const COSTS: Costs = Costs {
    move_s: 0.1,
    bytes_per_s: 1e8,
};

pub(super) fn node(id: u16, cpus: f64, demand: f64) -> Node {
    Node {
        id: NodeId::new(id).unwrap(),
        cpus,
        demand,
        started: 0.0,
        speed: 1.0,
        memory: 100e9,
        available: 90e9,
        expected_demand: None,
        expected_available: None,
    }
}

pub(super) fn source(node: Node) -> Source {
    Source {
        node,
        loss: 0.0,
        has_owner: false,
    }
}

pub(super) fn job(pid: u32, home: u16) -> Job {
    Job {
        pid,
        home: NodeId::new(home).unwrap(),
        demand: 1.0,
        cpu_s: 100.0,
        bytes: 1e6,
        growth: 0.0,
        is_resting: false,
    }
}

fn moved(here: Source, others: &[Node], jobs: &[Job]) -> Option<(u32, u16)> {
    decide(&here, others, jobs, &COSTS).map(|one| (one.job.pid, one.to.id.get()))
}

#[test]
fn a_job_moves_only_if_that_pays() {
    let (full, idle, one) = (source(node(1, 1.0, 2.0)), [node(2, 1.0, 0.0)], job(7, 1));
    assert_eq!(moved(full, &idle, &[one]), Some((7, 2)));
    assert_eq!(moved(full, &[node(2, 1.0, 1.0)], &[one]), None);
    assert_eq!(moved(source(node(1, 64.0, 20.0)), &idle, &[one]), None);
    for stays in [
        Job { cpu_s: 0.1, ..one },
        Job { bytes: 10e9, ..one },
        Job { demand: 0.1, ..one },
        Job { demand: 2.0, ..one },
        Job {
            is_resting: true,
            ..one
        },
    ] {
        assert_eq!(moved(full, &idle, &[stays]), None, "{stays:?}");
    }
    let slowed = Node {
        speed: 0.5,
        ..node(1, 4.0, 1.0)
    };
    assert_eq!(moved(source(slowed), &idle, &[one]), Some((7, 2)));
}

#[test]
fn guests_go_first_and_home_if_they_can() {
    let (others, jobs) = (
        [node(2, 2.0, 0.0), node(3, 2.0, 1.0)],
        [job(8, 3), job(7, 1)],
    );
    assert_eq!(
        moved(source(node(1, 1.0, 2.0)), &others, &jobs),
        Some((8, 3))
    );
    let owned = Source {
        has_owner: true,
        ..source(node(1, 8.0, 2.0))
    };
    assert_eq!(moved(owned, &[node(3, 1.0, 9.0)], &jobs), Some((8, 3)));
    assert_eq!(moved(owned, &others, &jobs[1..]), None);
}

#[test]
fn only_a_long_job_minds_a_forecast() {
    let soon_busy = [Node {
        expected_demand: Some(3.0),
        ..node(2, 1.0, 0.0)
    }];
    let moves = |cpu_s| {
        moved(
            source(node(1, 1.0, 2.0)),
            &soon_busy,
            &[Job { cpu_s, ..job(7, 1) }],
        )
    };
    assert_eq!([moves(100.0), moves(1000.0)], [Some((7, 2)), None]);
}

#[test]
fn the_job_that_grows_leaves_or_else_the_smallest_that_helps() {
    let sized = |pid, bytes, growth| Job {
        bytes,
        growth,
        ..job(pid, 1)
    };
    let with = |id, available| Node {
        available,
        ..node(id, 8.0, 1.0)
    };
    let mut jobs = vec![sized(5, 40e9, 0.0), sized(6, 6e9, 0.0), sized(7, 1e9, 0.0)];
    assert_eq!(
        moved(source(with(1, 5e9)), &[with(2, 90e9)], &jobs),
        Some((6, 2))
    );
    assert_eq!(moved(source(with(1, 5e9)), &[with(2, 20e9)], &jobs), None);
    assert_eq!(moved(source(with(1, 20e9)), &[with(2, 90e9)], &jobs), None);
    jobs.push(sized(8, 30e9, 1e9));
    let filling = Source {
        loss: 1e9,
        ..source(with(1, 20e9))
    };
    assert_eq!(
        moved(filling, &[with(2, 60e9), with(3, 90e9)], &jobs),
        Some((8, 3))
    );
}

#[test]
fn new_jobs_fill_their_home_first_and_leave_busy_nodes_alone() {
    let started = |id, jobs| Node {
        started: jobs,
        ..node(id, 2.0, jobs)
    };
    let goes = |jobs, to| start_on(&started(1, jobs), &[to]).is_some();
    assert!(!goes(2.0, started(2, 0.0)) && goes(3.0, started(2, 0.0)));
    assert!(!goes(3.0, started(2, 3.0)) && goes(4.0, started(2, 3.0)));
    assert!(!goes(99.0, started(2, 4.0)) && !goes(99.0, node(2, 2.0, 2.0)));
    assert!(!goes(
        3.0,
        Node {
            memory: 1e9,
            available: 1e9,
            ..started(2, 0.0)
        }
    ));
}
