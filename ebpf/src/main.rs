// SPDX-License-Identifier: GPL-2.0-only

//! eBPF programs that measure the load of a node: which processes use its processors, which ones wait for a processor
//! and for how long, and the traffic with other machines. They only count. The daemon reads their maps on request.
//!
//! `vm/ebpf` builds them with the kernel's own rustc, and `daemon/src/load/probes.rs` loads them.
#![no_std]

pub mod record;
mod sys;

use record::{Machine, Process, Processor, SPANS_NS, Sliding, bucket};
use sys::{Arguments, Kind, Map, Object, Offset, now_ns};

/// Processes that ran recently. When the map is full, the least recently used entry is replaced.
#[unsafe(no_mangle)]
#[unsafe(link_section = "maps")]
static PROCESSES: Map<u32, Process> = Map::new(Kind::LruHash, 8192);

#[unsafe(no_mangle)]
#[unsafe(link_section = "maps")]
static PROCESSORS: Map<u32, Processor> = Map::new(Kind::PerCpuArray, 1);

/// Machines that the daemon watches, by IPv6 address. IPv4 addresses are mapped to IPv6.
#[unsafe(no_mangle)]
#[unsafe(link_section = "maps")]
static MACHINES: Map<[u32; 4], Machine> = Map::new(Kind::Hash, 64);

/// Defines an [`Offset`] for each field.
macro_rules! offsets {
    ($($name:ident)*) => {
        $(
            #[unsafe(no_mangle)]
            #[unsafe(link_section = ".rodata")]
            static $name: Offset = Offset::UNKNOWN;
        )*
    };
}

offsets! {
    TASK_PID TASK_TGID TASK_ARRIVED TASK_QUEUED
    SOCK_FAMILY SOCK_PEER4 SOCK_PEER6 TCP_ROUND_TRIP SKB_LEN
    // Stays unknown if `tcp_retransmit_skb` has no argument `err`, as in Linux 6.12.
    RESENT_ERROR
}

/// Shorter waits are not counted for the process, because that would cost more than it is worth.
const SHORT_NS: u64 = 10_000;
const AF_INET: u16 = 2;
/// The third word of an IPv4 address that is mapped to IPv6, in memory order.
const MAPPED: u32 = 0xffff_0000;

/// `sched_switch(preempt, prev, next, prev_state)`: a processor switches from one task to another.
#[unsafe(no_mangle)]
#[unsafe(link_section = "tp_btf/sched_switch")]
extern "C" fn switched(arguments: &Arguments) -> i32 {
    let (prev, next) = (arguments.object::<1>(), arguments.object::<2>());
    let Some(processor) = PROCESSORS.get(&0) else {
        return 0;
    };
    let now = now_ns();
    // The idle task has the number 0.
    if prev.read::<u32>(&TASK_PID) != 0 && processor.since_ns != 0 {
        let ran = now - processor.since_ns;
        processor.busy_ns += ran;
        processor.ahead_ns = prev
            .read::<u64>(&TASK_ARRIVED)
            .wrapping_sub(processor.since_ns);
        with_process(prev.read(&TASK_TGID), |p| {
            p.ran[0].add(SPANS_NS[0], now, ran);
            p.ran[1].add(SPANS_NS[1], now, ran);
            p.ran[2].add(SPANS_NS[2], now, ran);
        });
    }
    processor.since_ns = now;
    processor.process = 0;
    if next.read::<u32>(&TASK_PID) != 0 {
        let process: u32 = next.read(&TASK_TGID);
        processor.process = process.into();
        let queued: u64 = next.read(&TASK_QUEUED);
        let waited = now.wrapping_add(processor.ahead_ns).wrapping_sub(queued);
        // The two clocks are not read at the same moment, so the difference may be negative.
        if queued != 0 && processor.ahead_ns != 0 && waited < SPANS_NS[2] {
            processor.waited_ns += waited;
            if let Some(count) = processor.waits.get_mut(bucket(waited)) {
                *count += 1;
            }
            if waited >= SHORT_NS {
                with_process(process, |p| p.waited.add(SPANS_NS[1], now, waited));
            }
        }
    }
    0
}

#[inline(always)]
fn with_process(process: u32, change: impl FnOnce(&mut Process)) {
    const NEW: Process = Process {
        ran: [Sliding::NONE; 3],
        waited: Sliding::NONE,
    };
    if let Some(known) = PROCESSES.get(&process) {
        return change(known);
    }
    PROCESSES.put(&process, &NEW);
    if let Some(known) = PROCESSES.get(&process) {
        change(known);
    }
}

/// The machine at the other end of a socket, if the daemon watches it.
#[inline(always)]
fn machine(sock: Object) -> Option<&'static mut Machine> {
    let address = if sock.read::<u16>(&SOCK_FAMILY) == AF_INET {
        [0, 0, MAPPED, sock.read(&SOCK_PEER4)]
    } else {
        sock.read(&SOCK_PEER6)
    };
    MACHINES.get(&address)
}

/// `tcp_probe(sk, skb)`: a connection has received a segment.
#[unsafe(no_mangle)]
#[unsafe(link_section = "tp_btf/tcp_probe")]
extern "C" fn received(arguments: &Arguments) -> i32 {
    let (sock, segment) = (arguments.object::<0>(), arguments.object::<1>());
    if let Some(machine) = machine(sock) {
        machine.received_bytes += u64::from(segment.read::<u32>(&SKB_LEN));
        if let Some(tcp) = sock.tcp() {
            // The kernel stores this time in units of 1/8 microsecond.
            machine.round_trip_us = u64::from(tcp.read::<u32>(&TCP_ROUND_TRIP) / 8);
        }
    }
    0
}

/// `tcp_retransmit_skb(sk, skb, err)`: a segment was sent again, because it was lost or late, or could not be sent.
#[unsafe(no_mangle)]
#[unsafe(link_section = "tp_btf/tcp_retransmit_skb")]
extern "C" fn resent(arguments: &Arguments) -> i32 {
    if RESENT_ERROR.is_known() && arguments.number::<2>() != 0 {
        return 0;
    }
    if let Some(machine) = machine(arguments.object::<0>()) {
        machine.resent += 1;
    }
    0
}
