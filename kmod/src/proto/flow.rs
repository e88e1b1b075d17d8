// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! How many bytes of pushed pages are in flight to one node, and in which lane.
//!
//! TCP alone would fill the queues of the network, in which requested pages would then wait. So the window is the delivery
//! rate times a little more than the shortest round trip. While nothing queues, that is more than was in flight, and the
//! window grows. Both are measured up to the acknowledgement of a frame, so they include the work of the two nodes.
//! Bytes are counted before compression.

use crate::proto::compression::Trials;
use crate::proto::session::ACK_BYTES;
use crate::proto::wire::{Class, MAX_PAYLOAD_BYTES};

/// Maximum number of connections for pushed pages between two nodes.
pub const MAX_LANES: usize = Class::LANES.len();
/// The largest window. It fills 25 Gbit/s over a round trip of 10 ms.
pub const MAX_WINDOW_BYTES: usize = 32 << 20;
/// The smallest window at full pace, for each lane. It must exceed [`ACK_BYTES`].
const FULL_BYTES: usize = 512 << 10;
/// The smallest window at the gentle pace.
const GENTLE_BYTES: usize = 64 << 10;
/// How long pages may queue at each pace, beyond a share of the round trip, ns.
const FULL_QUEUE_NS: u64 = 4_000_000;
const GENTLE_QUEUE_NS: u64 = 500_000;
/// How often the lanes run nearly empty, to see whether the round trip has grown, ns.
const PROBE_NS: u64 = 10_000_000_000;
/// Time without pages after which all measurements are forgotten, ns.
const IDLE_NS: u64 = 2_000_000_000;
const SECOND_NS: u64 = 1_000_000_000;

/// The number of lanes for a node with so many CPUs. Half of these are left to programs.
pub fn lanes_for(cpus: usize) -> usize {
    (cpus / 2).clamp(1, MAX_LANES)
}

/// Whether the receiver acknowledges a frame of this size at once. Long frames of the first lane share an acknowledgement,
/// which saves small machines time.
pub fn is_acked_at_once(class: Class, bytes: usize) -> bool {
    class
        .lane()
        .is_some_and(|lane| lane > 0 || bytes < ACK_BYTES / 2)
}

/// What matters more to a source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// That requested pages find short queues.
    Gentle,
    /// That the link is never idle.
    Full,
}

#[derive(Clone, Copy, Default, Debug)]
struct Lane {
    is_up: bool,
    in_flight: usize,
    delivered: u64,
}

/// The frame whose round trip is being measured.
#[derive(Clone, Copy, Debug)]
struct Timed {
    lane: usize,
    /// It has arrived when its lane has delivered so much.
    end: u64,
    sent_ns: u64,
    /// What all lanes had delivered at that time.
    delivered: u64,
}

/// How much each lane had been given at some moment.
#[derive(Clone, Copy, Debug)]
pub struct Mark([u64; MAX_LANES]);

/// What is known of the way to the other node.
#[derive(Default, Debug)]
struct Path {
    /// Bytes per second.
    rate: u64,
    round_trip_ns: Option<u64>,
    /// Time with bytes in flight since the lanes were made to run empty.
    busy_ns: u64,
    trials: Trials,
}

/// The pushed pages to one node.
#[derive(Default, Debug)]
pub struct Flow {
    lanes: [Lane; MAX_LANES],
    timed: Option<Timed>,
    changed_ns: u64,
    path: Path,
}

impl Flow {
    /// Called after each change of a lane: whether it has a socket, and how many bytes are queued or not acknowledged.
    pub fn update(&mut self, lane: usize, is_up: bool, in_flight: usize, now_ns: u64) {
        let before = self.in_flight();
        let Some(own) = self.lanes.get_mut(lane) else {
            return;
        };
        let had = core::mem::replace(&mut own.in_flight, in_flight);
        let arrived = had.saturating_sub(in_flight) as u64;
        own.delivered = own.delivered.saturating_add(arrived);
        own.is_up = is_up;
        let reached = own.delivered;
        self.timed.take_if(|t| t.lane == lane && !is_up);
        if had == in_flight {
            return;
        }
        let passed_ns = now_ns.saturating_sub(core::mem::replace(&mut self.changed_ns, now_ns));
        let path = &mut self.path;
        if before > 0 {
            path.busy_ns = path.busy_ns.saturating_add(passed_ns);
            path.trials.delivered(arrived, passed_ns, before as u64);
        } else if passed_ns >= IDLE_NS {
            *path = Path::default();
        }
        if path.busy_ns >= PROBE_NS && before < ACK_BYTES {
            path.busy_ns = 0;
            // The next frame corrects this. If it is late by chance, the error stays small.
            path.round_trip_ns = path.round_trip_ns.map(|ns| ns.saturating_mul(2));
        }
        let delivered = self.lanes.iter().map(|l| l.delivered).sum();
        if arrived == 0 && is_up {
            self.timed.get_or_insert(Timed {
                lane,
                end: reached.saturating_add(in_flight as u64),
                sent_ns: now_ns,
                delivered,
            });
        } else if let Some(t) = self.timed.take_if(|t| t.lane == lane && t.end <= reached) {
            let took_ns = now_ns.saturating_sub(t.sent_ns).max(1);
            let scaled = delivered
                .saturating_sub(t.delivered)
                .saturating_mul(SECOND_NS);
            let rate = scaled.checked_div(took_ns).unwrap_or(0);
            // A low rate may only mean that there was little to send.
            path.rate = rate.max(path.rate.saturating_sub(path.rate / 8));
            path.round_trip_ns = Some(path.round_trip_ns.map_or(took_ns, |ns| ns.min(took_ns)));
        }
    }

    /// Bytes that are queued or not acknowledged.
    pub fn in_flight(&self) -> usize {
        self.lanes.iter().map(|l| l.in_flight).sum()
    }

    /// The delivery rate in bytes per second, and the shortest round trip in ns; 0 if unknown.
    pub fn measured(&self) -> (u64, u64) {
        (self.path.rate, self.path.round_trip_ns.unwrap_or(0))
    }

    /// Bytes in flight from which on a source waits.
    pub fn window(&self, pace: Pace) -> usize {
        let (rate, trip_ns) = self.measured();
        let lanes = self.lanes.iter().filter(|l| l.is_up).count().max(1);
        let (queue_ns, least) = match pace {
            Pace::Gentle => (GENTLE_QUEUE_NS.saturating_add(trip_ns / 4), GENTLE_BYTES),
            Pace::Full => (
                FULL_QUEUE_NS.saturating_add(trip_ns),
                FULL_BYTES.saturating_mul(lanes),
            ),
        };
        let bytes = rate.saturating_mul(trip_ns.saturating_add(queue_ns)) / SECOND_NS;
        (bytes as usize).clamp(least, MAX_WINDOW_BYTES)
    }

    /// Whether a source may send another frame.
    pub fn has_room(&self, pace: Pace) -> bool {
        let in_flight = self.in_flight();
        // A receiver may hold back the acknowledgement of fewer bytes until more come.
        let is_probing = self.path.busy_ns >= PROBE_NS && in_flight >= ACK_BYTES;
        !is_probing && in_flight < self.window(pace)
    }

    /// How many bytes of pages a frame should have at most. A small window needs frames that are acknowledged at once.
    pub fn frame_bytes(&self, pace: Pace) -> usize {
        match self.window(pace) {
            FULL_BYTES.. => MAX_PAYLOAD_BYTES,
            window => (window / 4).clamp(GENTLE_BYTES / 2, GENTLE_BYTES),
        }
    }

    /// The lane for the next frame.
    pub fn next_lane(&self) -> Class {
        let all = self.lanes.iter().zip(Class::LANES);
        all.filter(|(lane, _)| lane.is_up)
            .min_by_key(|(lane, _)| lane.in_flight)
            .map_or(Class::Bulk, |(_, class)| class)
    }

    /// Whether frames are to be compressed now.
    pub fn compresses(&self) -> bool {
        self.path.trials.compresses()
    }

    /// Stands for all frames so far.
    pub fn mark(&self) -> Mark {
        let given = |l: Lane| l.delivered.saturating_add(l.in_flight as u64);
        Mark(self.lanes.map(given))
    }

    /// Whether a new frame in the first lane would arrive after these frames.
    pub fn is_past(&self, mark: &Mark) -> bool {
        let mut others = self.lanes.iter().zip(mark.0).skip(1);
        others.all(|(lane, end)| lane.delivered >= end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_machines_have_one_lane() {
        assert_eq!([1, 2, 3, 4, 8, 256].map(lanes_for), [1, 1, 1, 2, 4, 4]);
    }

    #[test]
    fn frames_take_the_emptiest_lane_that_has_a_socket() {
        let mut flow = Flow::default();
        assert_eq!(flow.next_lane(), Class::Bulk);
        flow.update(0, true, 200, 0);
        flow.update(1, true, 100, 0);
        assert_eq!(flow.next_lane(), Class::Bulk2);
        flow.update(1, false, 100, 0);
        assert_eq!(flow.next_lane(), Class::Bulk);
    }

    #[test]
    fn end_marker_waits_only_for_earlier_frames_of_other_lanes() {
        let mut flow = Flow::default();
        flow.update(0, true, 100, 0);
        flow.update(2, true, 100, 0);
        let mark = flow.mark();
        for (is_up, bytes, is_past) in [(true, 300, false), (false, 300, false), (true, 200, true)]
        {
            flow.update(2, is_up, bytes, 0);
            assert_eq!(flow.is_past(&mark), is_past);
        }
    }

    #[test]
    fn probe_does_not_wait_for_a_last_long_frame() {
        let mut flow = Flow::default();
        flow.update(0, true, 384 << 10, 0);
        flow.update(0, true, 256 << 10, PROBE_NS);
        assert!(!flow.has_room(Pace::Full));
        flow.update(0, true, 128 << 10, PROBE_NS);
        assert!(flow.has_room(Pace::Full));
        flow.update(0, true, 256 << 10, PROBE_NS);
        assert!(flow.has_room(Pace::Full));
    }

    #[test]
    fn frames_that_are_dropped_with_their_session_measure_nothing() {
        let mut flow = Flow::default();
        flow.update(0, true, 1 << 20, 0);
        flow.update(0, false, 0, 1);
        assert_eq!(flow.measured(), (0, 0));
        assert!(flow.has_room(Pace::Gentle));
    }
}
