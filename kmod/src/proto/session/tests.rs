// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Tests of a session and of the life of a peer.

mod simulation;

use super::*;

type Slots<F> = Vec<Option<Entry<F>>>;
type TestSession<F> = Session<F, Slots<F>>;

fn slots<F>(n: usize) -> Slots<F> {
    (0..n).map(|_| None).collect()
}

fn session<F: Clone>() -> TestSession<F> {
    Session::new(slots(0), slots(0), slots(0))
}

fn queue<F: Clone>(s: &mut TestSession<F>, bytes: u32, urgency: Urgency, frame: F) {
    while let Some((q, n)) = s.need(urgency) {
        s.grow(q, slots(n));
    }
    s.queue(Kind::Image, bytes, urgency, frame).unwrap();
}

fn node(n: u16) -> NodeId {
    NodeId::new(n).unwrap()
}

#[test]
fn ring_keeps_order_when_it_wraps_or_grows() {
    let mut r: Ring<u32, Vec<Option<u32>>> = Ring::new(vec![None; 3]);
    let (mut put, mut got) = (0, 0);
    for round in 0..50 {
        while r.push(put).is_ok() {
            put += 1;
        }
        for _ in 0..=round % 3 {
            assert_eq!(r.get(0), Some(&got));
            assert_eq!(r.pop(), Some(got));
            got += 1;
        }
        if round % 7 == 0 {
            let n = r.capacity() + 2;
            r.grow(vec![None; n]);
        }
    }
    assert_eq!(r.get(r.len()), None);
    assert_eq!(
        r.grow(vec![None; 1]).len(),
        1,
        "a smaller storage is given back"
    );
}

#[test]
fn ring_without_capacity_accepts_no_item() {
    let mut r: Ring<u32, Vec<Option<u32>>> = Ring::new(vec![]);
    assert_eq!(r.push(1), Err(1));
    assert_eq!(r.pop(), None);
}

#[test]
fn nothing_is_sent_before_the_hello() {
    let mut s = session();
    queue(&mut s, 1, Urgency::Now, 'a');
    assert!(s.pick().is_none());
    assert_eq!(s.take(1, 0), Err(Error::Sequence));
    s.hello_taken(0).unwrap();
    assert_eq!(s.pick().unwrap().frame, Some('a'));
}

#[test]
fn a_bulk_frame_gets_its_turn_while_urgent_ones_keep_coming() {
    let mut s = session();
    s.hello_taken(0).unwrap();
    queue(&mut s, 1, Urgency::Bulk, 'b');
    let mut next = || {
        queue(&mut s, 1, Urgency::Now, 'u');
        s.pick().unwrap().frame.unwrap()
    };
    let sent: String = (0..MAX_OVERTAKEN + 2).map(|_| next()).collect();
    assert_eq!(sent, "u".repeat(MAX_OVERTAKEN as usize) + "bu");
}

#[test]
fn urgent_frames_overtake_and_are_numbered_in_the_order_of_sending() {
    let mut s = session();
    s.hello_taken(0).unwrap();
    queue(&mut s, 1, Urgency::Bulk, 'a');
    queue(&mut s, 1, Urgency::Bulk, 'b');
    let first = s.pick().unwrap();
    queue(&mut s, 1, Urgency::Now, 'c');
    let (second, third) = (s.pick().unwrap(), s.pick().unwrap());
    assert_eq!(
        [first.frame, second.frame, third.frame],
        [Some('a'), Some('c'), Some('b')]
    );
    assert_eq!(
        [
            first.header.seq.get(),
            second.header.seq.get(),
            third.header.seq.get()
        ],
        [1, 2, 3]
    );
    assert!(
        s.pick().is_none(),
        "the acknowledgement went with the frames"
    );
}

#[test]
fn unacknowledged_frames_are_sent_again_in_order() {
    let mut s = session();
    s.hello_taken(0).unwrap();
    for c in ['a', 'b', 'c'] {
        queue(&mut s, 1, Urgency::Now, c);
        s.pick().unwrap();
    }
    s.detached();
    queue(&mut s, 1, Urgency::Now, 'd');
    s.hello_taken(1).unwrap();
    let again: Vec<_> = core::iter::from_fn(|| s.pick())
        .map(|n| (n.header.seq.get(), n.frame))
        .collect();
    assert_eq!(again, [(2, Some('b')), (3, Some('c')), (4, Some('d'))]);
    s.acked(4).unwrap();
    assert_eq!(s.acked(5), Err(Error::Sequence));
}

#[test]
fn acknowledgements_make_room_for_bulk_frames() {
    let mut s = session();
    s.hello_taken(0).unwrap();
    for i in 0..5 {
        assert_eq!(s.has_room(), i < 4);
        queue(&mut s, (BULK_BYTES / 4) as u32, Urgency::Bulk, i);
        s.pick().unwrap();
    }
    s.acked(1).unwrap();
    assert!(!s.has_room());
    s.acked(2).unwrap();
    assert!(s.has_room());
    s.reset();
    assert!(s.has_room());
    assert!(!s.has_next());
}

#[test]
fn session_size_is_limited() {
    let mut s = session();
    for _ in 0..MAX_BYTES >> 20 {
        queue(&mut s, 1 << 20, Urgency::Now, ());
    }
    while let Some((q, n)) = s.need(Urgency::Now) {
        s.grow(q, slots(n));
    }
    assert_eq!(s.queue(Kind::Image, 1, Urgency::Now, ()), Err(Full));
    assert!(!s.has_room());
}

#[test]
fn signals_fill_only_their_share_and_count_with_all_their_memory() {
    let mut s = session();
    s.hello_taken(0).unwrap();
    let mut signals = 0;
    loop {
        while let Some((q, n)) = s.need(Urgency::Now) {
            s.grow(q, slots(n));
        }
        if s.queue(Kind::Signal, 40, Urgency::Now, ()).is_err() {
            break;
        }
        signals += 1;
    }
    assert_eq!(signals, MAX_UNLIMITED_BYTES.div_ceil(40 + FRAME_BYTES));
    assert!(!s.has_room(), "who waits for room must not try in vain");
    queue(&mut s, 1, Urgency::Now, ());
    s.pick().unwrap();
    s.acked(1).unwrap();
    assert!(s.has_room());
    assert_eq!(s.queue(Kind::Signal, 40, Urgency::Now, ()), Ok(()));
}

#[test]
fn acknowledgement_is_due_after_enough_frames_or_bytes_or_when_idle() {
    let mut s = session::<()>();
    s.hello_taken(0).unwrap();
    assert_eq!(s.pick().unwrap().header.kind.get(), Kind::Ack as u16);
    for seq in 1..u64::from(ACK_FRAMES) {
        assert_eq!(s.take(seq, 1), Ok(Taken::Fresh));
        assert!(!s.ack_due());
    }
    s.take(u64::from(ACK_FRAMES), 1).unwrap();
    assert!(s.ack_due());
    assert_eq!(s.pick().unwrap().header.ack.get(), u64::from(ACK_FRAMES));
    assert!(!s.quiet(), "nothing new to say");
    s.take(u64::from(ACK_FRAMES) + 1, ACK_BYTES).unwrap();
    assert!(s.ack_due());
    s.pick().unwrap();
    s.take(u64::from(ACK_FRAMES) + 2, 1).unwrap();
    assert!(!s.ack_due());
    assert!(s.quiet());
}

#[test]
fn sequence_gaps_are_errors_and_duplicates_are_dropped() {
    let mut s = session::<()>();
    s.hello_taken(0).unwrap();
    assert_eq!(s.take(2, 0), Err(Error::Sequence));
    assert_eq!(s.take(1, 0), Ok(Taken::Fresh));
    assert_eq!(s.take(1, 0), Ok(Taken::Again));
    assert_eq!(s.take(u64::MAX, 0), Err(Error::Sequence));
}

#[test]
fn hello_with_wrong_identity_is_refused() {
    let mut l = Life::new(node(1), node(2), 11);
    let good = Life::new(node(2), node(1), 22).hello(Class::Memory);
    for wrong in [
        Hello {
            node: U16::new(3),
            ..good
        },
        Hello {
            peer: U16::new(2),
            ..good
        },
        Hello {
            class: U32::new(7),
            ..good
        },
        Hello {
            incarnation: U64::new(0),
            ..good
        },
    ] {
        assert_eq!(l.take_hello(Class::Memory, &wrong, 0), Err(Error::Value));
    }
    assert_eq!(l.take_hello(Class::Control, &good, 0), Err(Error::Value));
    assert_eq!(
        l.take_hello(Class::Memory, &good, 9),
        Ok(Greeting::Meet {
            over: false,
            settled: true,
            ack: 0
        })
    );
}

fn meets(l: &mut Life, h: &Hello, ack: u64) -> (bool, u64) {
    match l.take_hello(Class::Control, h, ack) {
        Ok(Greeting::Meet { over, ack, .. }) => (over, ack),
        other => panic!("{other:?}"),
    }
}

#[test]
fn session_ends_once_after_restart_or_declared_death() {
    let c = Class::Control;
    let mut a = Life::new(node(1), node(2), 11);
    let mut b = Life::new(node(2), node(1), 22);
    let meet = |a: &mut Life, b: &mut Life| {
        let (ha, hb) = (a.hello(c), b.hello(c));
        (meets(a, &hb, 0).0, meets(b, &ha, 0).0)
    };
    assert_eq!(meet(&mut a, &mut b), (false, false));
    assert_eq!(meet(&mut a, &mut b), (false, false));
    // a declares b dead; b learns it.
    assert!(a.declare_dead());
    assert!(!a.declare_dead(), "the dead do not die");
    assert_eq!(meet(&mut a, &mut b), (false, true));
    assert_eq!(meet(&mut a, &mut b), (false, false));
    // b is loaded again.
    b = Life::new(node(2), node(1), 23);
    assert_eq!(meet(&mut a, &mut b), (true, false));
    assert_eq!(meet(&mut a, &mut b), (false, false));
    // Both nodes declare each other dead: each has already ended the session.
    assert!(a.declare_dead() && b.declare_dead());
    assert_eq!(meet(&mut a, &mut b), (false, false));
    // An outdated Hello, on a socket that was handed down late.
    let past = Life::new(node(2), node(1), 22);
    assert_eq!(a.take_hello(c, &past.hello(c), 0), Err(Error::Value));
    let early = b.hello(c);
    assert!(b.declare_dead());
    assert_eq!(meet(&mut a, &mut b), (true, false));
    assert_eq!(a.take_hello(c, &early, 0), Err(Error::Value));
}

#[test]
fn peer_has_settled_a_death_only_when_its_hello_shows_that_it_knows() {
    let c = Class::Control;
    let settled = |l: &mut Life, h: &Hello| match l.take_hello(c, h, 0) {
        Ok(Greeting::Meet { settled, .. }) => settled,
        other => panic!("{other:?}"),
    };
    let mut a = Life::new(node(1), node(2), 11);
    let mut b = Life::new(node(2), node(1), 22);
    settled(&mut a, &b.hello(c));
    settled(&mut b, &a.hello(c));
    // b does not know that it was given up, and still runs what it had.
    a.declare_dead();
    let (unaware, news) = (b.hello(c), a.hello(c));
    assert!(!settled(&mut a, &unaware));
    settled(&mut b, &news);
    assert!(settled(&mut a, &b.hello(c)));
    // b has given a up, too.
    a.declare_dead();
    b.declare_dead();
    assert!(settled(&mut a, &b.hello(c)));
    // b was loaded again.
    a.declare_dead();
    b = Life::new(node(2), node(1), 23);
    assert!(settled(&mut a, &b.hello(c)));
}

#[test]
fn peer_wrongly_taken_for_replaced_is_accepted_after_some_refusals() {
    let c = Class::Control;
    let mut a = Life::new(node(1), node(2), 11);
    let mut b = Life::new(node(2), node(1), 22);
    meets(&mut a, &b.hello(c), 0);
    meets(&mut b, &a.hello(c), 0);
    // A Hello from before b was loaded, never seen until now.
    let stale = Life::new(node(2), node(1), 21).hello(c);
    assert!(meets(&mut a, &stale, 0).0);
    for _ in 0..REFUSALS {
        assert_eq!(a.take_hello(c, &b.hello(c), 5), Err(Error::Value));
    }
    assert_eq!(a.take_hello(c, &b.hello(c), 5), Ok(Greeting::DeclareDead));
    assert!(a.declare_dead());
    let (ha, hb) = (a.hello(c), b.hello(c));
    assert_eq!(meets(&mut a, &hb, 5), (false, 0));
    assert_eq!(meets(&mut b, &ha, 0), (true, 0), "b must begin again too");
}

#[test]
fn acknowledgement_of_another_session_is_ignored() {
    let c = Class::Control;
    let mut a = Life::new(node(1), node(2), 11);
    let mut b = Life::new(node(2), node(1), 22);
    a.take_hello(c, &b.hello(c), 0).unwrap();
    b.take_hello(c, &a.hello(c), 0).unwrap();
    assert_eq!(meets(&mut a, &b.hello(c), 7).1, 7);
    a.declare_dead();
    // b does not know of its death yet, and perhaps not even on the next socket.
    assert_eq!(meets(&mut a, &b.hello(c), 7).1, 0);
    assert_eq!(meets(&mut a, &b.hello(c), 7).1, 0);
    b.take_hello(c, &a.hello(c), 0).unwrap();
    assert_eq!(meets(&mut a, &b.hello(c), 1).1, 1);
}
