// SPDX-License-Identifier: MIT OR Apache-2.0

//! Loads the eBPF programs of `ebpf/` for as long as this daemon runs, and reads their counters on request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, OnceLock, PoisonError};

use aya::maps::{HashMap, Map, MapData, MapError, PerCpuArray};
use aya::programs::{BtfTracePoint, ProgramError};
use aya::{Btf, BtfError, Ebpf, EbpfError, EbpfLoader};
use unum_ebpf::record::{BUCKETS, Machine, Process, Processor};

use super::btf::Types;

/// The compiled programs. `vm/ebpf` builds them; without them this is empty.
static OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/load.bpf.o"));
/// The kernel's description of its types.
const TYPES: &str = "/sys/kernel/btf/vmlinux";
/// Each program, and the trace point to which it is attached.
const PROGRAMS: [(&str, &str); 3] = [
    ("switched", "sched_switch"),
    ("received", "tcp_probe"),
    ("resent", "tcp_retransmit_skb"),
];
/// The offsets that the programs need: name of the program's variable, structure of the kernel, and field.
const FIELDS: [(&str, &str, &str); 9] = [
    ("TASK_PID", "task_struct", "pid"),
    ("TASK_TGID", "task_struct", "tgid"),
    ("TASK_ARRIVED", "task_struct", "sched_info.last_arrival"),
    ("TASK_QUEUED", "task_struct", "sched_info.last_queued"),
    ("SOCK_FAMILY", "sock", "__sk_common.skc_family"),
    ("SOCK_PEER4", "sock", "__sk_common.skc_daddr"),
    ("SOCK_PEER6", "sock", "__sk_common.skc_v6_daddr"),
    ("TCP_ROUND_TRIP", "tcp_sock", "srtt_us"),
    ("SKB_LEN", "sk_buff", "len"),
];

/// Why nothing is measured by eBPF.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The daemon was built without the eBPF programs.
    #[error("this daemon was built without its eBPF programs")]
    NotBuilt,
    /// The kernel does not describe its structures.
    #[error("the kernel does not describe its types in {TYPES}")]
    NoTypes,
    /// A structure of the kernel has no such field.
    #[error("this kernel has no {0}.{1}")]
    NoField(&'static str, &'static str),
    /// The kernel's description of its types cannot be parsed.
    #[error(transparent)]
    Types(#[from] BtfError),
    /// The kernel rejects the programs or their maps.
    #[error(transparent)]
    Load(#[from] EbpfError),
    /// The kernel rejects one program.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// A map has another type or size than expected.
    #[error(transparent)]
    Map(#[from] MapError),
}

/// The loaded programs and their maps. The kernel unloads them when this value is dropped.
pub struct Probes {
    _programs: Ebpf,
    processes: HashMap<MapData, u32, [u64; Process::WORDS]>,
    processors: PerCpuArray<MapData, [u64; Processor::WORDS]>,
    machines: Mutex<HashMap<MapData, [u32; 4], [u64; Machine::WORDS]>>,
}

static PROBES: OnceLock<Probes> = OnceLock::new();

static WANTED: tokio::sync::Notify = tokio::sync::Notify::const_new();

/// Somebody reads the measurements: a cluster, or a collector of metrics. Before that, they would only slow each fork down.
pub fn want() {
    WANTED.notify_one();
}

/// Waits for [`want`].
pub async fn wanted() {
    WANTED.notified().await;
}

/// The probes of this daemon, once they are loaded.
pub fn get() -> Option<&'static Probes> {
    PROBES.get()
}

/// Loads the programs and starts to measure. This needs some processor time.
///
/// # Errors
/// When the programs cannot be loaded. Measurements without eBPF continue.
pub fn start() -> Result<(), Error> {
    crate::sys::limit_free_memory();
    let probes = Probes::load();
    crate::sys::release_free_memory();
    drop(PROBES.set(probes?));
    Ok(())
}

/// An address in the format of the programs' map.
fn key(addr: IpAddr) -> [u32; 4] {
    let octets = match addr {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    };
    let (words, _) = octets.as_chunks::<4>();
    std::array::from_fn(|n| words.get(n).map_or(0, |w| u32::from_ne_bytes(*w)))
}

impl Probes {
    fn load() -> Result<Self, Error> {
        if OBJECT.is_empty() {
            return Err(Error::NotBuilt);
        }
        let mut loader = EbpfLoader::new();
        // The loader has parsed the kernel's types for itself. Each copy takes 20 MiB.
        loader.btf(None);
        let bytes = std::fs::read(TYPES).map_err(|_| Error::NoTypes)?;
        let types = Types::read(&bytes).ok_or(Error::NoTypes)?;
        let offsets = FIELDS.map(|(_, structure, field)| types.offset(structure, field));
        for ((name, structure, field), offset) in FIELDS.into_iter().zip(&offsets) {
            let offset = offset.as_ref().ok_or(Error::NoField(structure, field))?;
            loader.override_global(name, offset, true);
        }
        let error = types.offset("trace_event_raw_tcp_retransmit_skb", "err");
        if let Some(offset) = &error {
            loader.override_global("RESENT_ERROR", offset, true);
        }
        let types = Btf::parse(&bytes, aya::Endianness::default())?;
        let mut programs = loader.btf(Some(&types)).load(OBJECT)?;
        for (name, point) in PROGRAMS {
            let program = programs.program_mut(name).ok_or(Error::NotBuilt)?;
            let program: &mut BtfTracePoint = program.try_into()?;
            program.load(point, &types)?;
            program.attach()?;
        }
        let mut map = |name| programs.take_map(name).ok_or(Error::NotBuilt);
        let map: [Map; 3] = [map("PROCESSES")?, map("PROCESSORS")?, map("MACHINES")?];
        let [processes, processors, machines] = map;
        Ok(Self {
            processes: processes.try_into()?,
            processors: processors.try_into()?,
            machines: Mutex::new(machines.try_into()?),
            _programs: programs,
        })
    }

    /// The counters of each processor. Those of processors that are off are 0.
    pub fn processors(&self) -> Vec<Processor> {
        let all = self.processors.get(&0, 0);
        all.map_or_else(
            |_| Vec::new(),
            |all| all.iter().map(Processor::read).collect(),
        )
    }

    /// The processes that ran recently, by process number.
    pub fn processes(&self) -> BTreeMap<u32, Process> {
        let all = self.processes.iter().filter_map(Result::ok);
        all.map(|(pid, words)| (pid, Process::read(&words)))
            .collect()
    }

    /// Sets the machines whose TCP connections are counted.
    pub fn watch(&self, addrs: &[IpAddr]) {
        let mut machines = self.machines.lock().unwrap_or_else(PoisonError::into_inner);
        let wanted: Vec<_> = addrs.iter().copied().map(key).collect();
        let known: Vec<_> = machines.keys().filter_map(Result::ok).collect();
        for gone in known.iter().filter(|k| !wanted.contains(k)) {
            drop(machines.remove(gone));
        }
        for new in wanted.iter().filter(|k| !known.contains(k)) {
            if let Err(e) = machines.insert(new, [0; Machine::WORDS], 0) {
                tracing::debug!("a machine is not watched: {e}");
            }
        }
    }

    /// The counters of the connections to a machine, if it is watched.
    pub fn machine(&self, addr: IpAddr) -> Option<Machine> {
        let machines = self.machines.lock().unwrap_or_else(PoisonError::into_inner);
        machines.get(&key(addr), 0).ok().map(|w| Machine::read(&w))
    }
}

impl std::fmt::Debug for Probes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Probes").finish_non_exhaustive()
    }
}

/// Sums the histograms of the waits over all processors.
pub fn waits(processors: &[Processor]) -> [u64; BUCKETS] {
    std::array::from_fn(|n| processors.iter().map(|p| p.waits[n]).sum())
}

/// The 99th percentile of the waits between two samples, in microseconds; 0 if there were none.
pub fn slow_wait_us(before: &[u64; BUCKETS], after: &[u64; BUCKETS]) -> u32 {
    let counts: Vec<u64> = after
        .iter()
        .zip(before)
        .map(|(a, b)| a.saturating_sub(*b))
        .collect();
    let all: u64 = counts.iter().sum();
    let mut longer = all / 100;
    for (n, count) in counts.iter().enumerate().rev() {
        if *count > longer {
            return 1 << n;
        }
        longer -= count;
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slow_waits_of_a_time_are_found() {
        let (mut before, mut after) = ([0; BUCKETS], [0; BUCKETS]);
        assert_eq!(slow_wait_us(&before, &after), 0);
        after[3] = 990;
        after[10] = 10;
        assert_eq!(slow_wait_us(&before, &after), 8, "10 of 1000 do not count");
        after[10] = 11;
        assert_eq!(slow_wait_us(&before, &after), 1024);
        before[10] = 11;
        assert_eq!(slow_wait_us(&before, &after), 8);
    }

    #[test]
    fn addresses_are_as_in_the_kernel() {
        let v4 = key([10, 77, 0, 1].into());
        assert_eq!(v4[..3], [0, 0, 0xffff_0000]);
        assert_eq!(v4[3].to_ne_bytes(), [10, 77, 0, 1]);
    }
}
