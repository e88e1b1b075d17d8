// SPDX-License-Identifier: GPL-2.0-only OR MIT

use crate::dsm::nodes::Nodes;
use crate::dsm::page::Message;
use crate::dsm::recovery::{Content, Holding, Placement};
use crate::dsm::wire::*;
use crate::proto::id::NodeId;
use crate::proto::random::Random;
use zerocopy::IntoBytes;

fn node(n: u16) -> NodeId {
    NodeId::new(n).unwrap()
}

fn messages() -> Vec<Message> {
    let (node, version, stamp) = (node(31), 7, 4);
    let both = [false, true].map(|yes| {
        let grant = Message::Grant {
            version,
            stamp,
            sharers: Nodes::from_bits(6),
            writers: Nodes::from_bits(24),
            has_data: yes,
        };
        [
            Message::Request { node, writes: yes },
            grant,
            Message::Saved { is_kept: yes },
        ]
    });
    let others = [
        Message::Copy { version, stamp },
        Message::Save { version },
        Message::Invalidate { version },
        Message::Invalidated,
        Message::Lost,
    ];
    [both.as_flattened(), &others].concat()
}

fn frame() -> Vec<u8> {
    let mut frame = Vec::new();
    for message in messages() {
        frame.extend(Record::new(9, message, message.has_data()).as_bytes());
        frame.extend(vec![5; PAGE_BYTES * usize::from(message.has_data())]);
    }
    frame
}

#[test]
fn messages_are_read_as_they_were_written() {
    let frame = frame();
    let mut rest = frame.as_slice();
    for message in messages() {
        let data = message.has_data().then_some(&[5; PAGE_BYTES][..]);
        assert_eq!(
            Record::take(&mut rest),
            Ok(Received {
                page: 9,
                message,
                data
            })
        );
    }
    assert!(rest.is_empty());
    for content in [Content::None, Content::Valid, Content::GivenTo(node(31))] {
        let holding = Holding {
            version: 3,
            content,
            stamp: 2,
            is_behind: content == Content::None,
        };
        assert_eq!(Reported::new(1, holding).holding(), holding);
    }
    for owner in [None, Some(node(2))] {
        let sharers = Nodes::from_bits(12);
        let placement = Placement {
            version: 3,
            owner,
            sharers,
            stamp: 2,
            keepers: Nodes::from_bits(14),
        };
        assert_eq!(Assigned::new(1, placement).placement(), placement);
    }
}

/// If this fails, change the code: released modules send these numbers. `tests/formats` checks the places of the fields.
#[test]
fn messages_have_their_released_numbers() {
    const KIND_AT: usize = 34;
    let kind = |message| Record::new(9, message, false).as_bytes()[KIND_AT];
    let kinds: Vec<u8> = messages().into_iter().map(kind).collect();
    assert_eq!(kinds, [1, 4, 10, 2, 5, 11, 3, 9, 6, 7, 8]);
}

#[test]
fn a_damaged_frame_yields_only_whole_pages_within_the_limit() {
    let mut random = Random::new(1);
    let mut refused = 0;
    for _ in 0..5_000 {
        let mut frame = frame();
        for _ in 0..4 {
            let at = random.below(5 * size_of::<Record>() as u64) as usize;
            frame[at] = random.below(256) as u8;
        }
        let mut rest = &frame[..=random.below(frame.len() as u64) as usize];
        while let Ok(r) = Record::take(&mut rest) {
            assert!(r.page < MAX_BYTES / PAGE_BYTES as u64);
            assert!(r
                .data
                .is_none_or(|data| data.len() == PAGE_BYTES && r.message.has_data()));
        }
        refused += usize::from(!rest.is_empty());
    }
    assert!(refused > 1_000, "{refused}");
}

#[test]
fn only_a_smaller_size_and_a_hole_remove_pages_and_only_whole_ones() {
    let removed = |what: u32, start: u64, end: u64| {
        let mut attributes = Attributes {
            size: 20_000.into(),
            ..Attributes::default()
        };
        let removed = attributes.apply(&Change {
            what: what.into(),
            start: start.into(),
            end: end.into(),
            ..Change::default()
        });
        (attributes.size.get(), removed)
    };
    assert_eq!(removed(Change::RESIZE, 0, 4097), (4097, (2, u64::MAX)));
    assert_eq!(removed(Change::RESIZE, 0, u64::MAX), (MAX_BYTES, (0, 0)));
    assert_eq!(removed(Change::EXTEND, 0, 100), (20_000, (0, 0)));
    assert_eq!(removed(Change::PUNCH, 1, 12_289), (20_000, (1, 3)));
}

#[test]
fn appended_data_follows_what_was_written_and_not_what_was_only_reserved() {
    let change = |what: u32, start: u64, end: u64| Change {
        what: what.into(),
        start: start.into(),
        end: end.into(),
        ..Change::default()
    };
    let mut d = Description::default();
    assert_eq!([d.reserve(10), d.reserve(100)], [0, 10]);
    // The first is no longer the last one, so its rest stays a gap.
    d.apply(&change(Change::EXTEND | Change::UNRESERVE, 10, 8));
    d.apply(&change(Change::EXTEND | Change::UNRESERVE, 110, 30));
    assert_eq!(d.reserve(1), 30);
    d.apply(&change(Change::RESIZE, 0, 4));
    assert_eq!(d.reserve(1), 4);
}

#[test]
fn a_ballot_is_higher_than_the_last_one_and_names_its_node() {
    let first = next_ballot(0, node(31));
    let second = next_ballot(first, node(1));
    assert!(0 < first && first < second);
    assert_eq!(
        [first, second].map(coordinator),
        [Some(node(31)), Some(node(1))]
    );
}
