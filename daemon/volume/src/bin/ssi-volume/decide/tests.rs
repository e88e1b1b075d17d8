// SPDX-License-Identifier: MIT OR Apache-2.0

use super::*;

/// What n2 sees while n1 serves.
fn standing_by() -> (Seen, Record) {
    let drbd = Drbd {
        is_connected: true,
        peer_is_primary: true,
        disk: Disk::UpToDate,
        peer_disk: Disk::UpToDate,
        ..Drbd::default()
    };
    (
        Seen {
            own: 2,
            other: 1,
            other_is_alive: true,
            drbd,
            ..Seen::default()
        },
        Record {
            server: 1,
            ..Record::default()
        },
    )
}

fn parted(disk: Disk) -> Seen {
    Seen {
        drbd: Drbd {
            disk,
            ..Drbd::default()
        },
        other_is_alive: false,
        lasted_s: 999,
        ..standing_by().0
    }
}

#[test]
fn one_node_gets_the_verdict_and_only_that_clears_it() {
    let (seen, record) = standing_by();
    let (won, lost) = (verdict(&record, 2).unwrap(), verdict(&record, 1).unwrap());
    assert_eq!(verdict(&lost, 2), None);
    assert_eq!(seen.amended(&lost), lost);
    assert_eq!(seen.amended(&won), record);
    assert_eq!(parted(Disk::UpToDate).amended(&won), won);
}

#[test]
fn a_stale_copy_never_serves() {
    let record = standing_by().1;
    for disk in [Disk::UpToDate, Disk::Consistent] {
        assert_eq!(parted(disk).step(&record), Step::Serve);
        assert!(matches!(
            parted(disk).step(&verdict(&record, 1).unwrap()),
            Step::Wait(_)
        ));
    }
    for disk in [Disk::Outdated, Disk::Inconsistent, Disk::Failed] {
        assert!(matches!(parted(disk).step(&record), Step::Wait(_)));
    }
}

#[test]
fn a_server_whose_daemon_is_dead_goes_on() {
    let (seen, record) = standing_by();
    assert_eq!(
        Seen {
            other_is_alive: false,
            lasted_s: 999,
            ..seen
        }
        .step(&record),
        Step::Rest
    );
}

#[test]
fn only_a_copy_that_was_equal_follows_a_failed_disk() {
    let (mut seen, record) = standing_by();
    (seen.drbd.peer_disk, seen.drbd.peer_is_primary) = (Disk::Failed, false);
    for record in [verdict(&record, 1).unwrap(), record] {
        assert!(seen.amended(&record) == record && matches!(seen.step(&record), Step::Wait(_)));
        let equal = Seen {
            was_equal: true,
            ..seen
        };
        assert_eq!(
            (equal.amended(&record).alone, equal.step(&record)),
            (Some(2), Step::Serve)
        );
    }
}

#[test]
fn a_move_that_fails_is_not_repeated() {
    let (mut seen, mut record) = standing_by();
    (
        seen.serves,
        seen.drbd.is_primary,
        seen.drbd.peer_is_primary,
        record.wanted,
    ) = (true, true, false, Some(1));
    assert_eq!(seen.step(&record), Step::Yield);
    seen.has_yielded = true;
    assert_eq!(
        (seen.step(&record), seen.amended(&record).wanted),
        (Step::Rest, None)
    );
}

#[test]
fn nobody_serves_a_stopped_volume() {
    let (mut seen, mut record) = (parted(Disk::UpToDate), standing_by().1);
    record.is_stopped = true;
    assert_eq!(seen.step(&record), Step::Rest);
    seen.serves = true;
    assert_eq!(seen.step(&record), Step::Yield);
}
