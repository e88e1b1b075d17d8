// SPDX-License-Identifier: MIT OR Apache-2.0

//! The load of a node, as it is reported to the other nodes.

/// Load of a node over the last few seconds. Numbers with a fraction are in thousandths.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Load {
    /// Number of processors.
    #[prost(uint32, tag = "1")]
    pub processors: u32,
    /// Mean number of tasks that ran or waited for a processor at the same time, in thousandths.
    #[prost(uint32, tag = "2")]
    pub demand: u32,
    /// Mean time that a runnable task waited for a processor, in microseconds.
    #[prost(uint32, tag = "3")]
    pub wait_us: u32,
    /// Size of the memory in bytes.
    #[prost(uint64, tag = "4")]
    pub memory_bytes: u64,
    /// Memory that is still available to programs, in bytes.
    #[prost(uint64, tag = "5")]
    pub available_bytes: u64,
    /// Fraction of the time in which at least one task was stalled because it had no processor (pressure stall
    /// information), in thousandths.
    #[prost(uint32, tag = "6")]
    pub processor_stall: u32,
    /// Fraction of the time in which at least one task was stalled for lack of memory, in thousandths.
    #[prost(uint32, tag = "7")]
    pub memory_stall: u32,
    /// Fraction of the time in which at least one task was stalled by input or output, in thousandths.
    #[prost(uint32, tag = "8")]
    pub io_stall: u32,
    /// Number of TCP connections.
    #[prost(uint32, tag = "9")]
    pub connections: u32,
    /// Whether the node measures with eBPF programs. Without them, the next two fields are 0.
    #[prost(bool, tag = "10")]
    pub is_probed: bool,
    /// 99th percentile of the time that a task waited for a processor, in microseconds.
    #[prost(uint32, tag = "11")]
    pub slow_wait_us: u32,
    /// Number of TCP segments per second that were sent to other nodes again.
    #[prost(uint32, tag = "12")]
    pub resent: u32,
    /// What slows the node down more than usual.
    #[prost(message, repeated, tag = "13")]
    pub anomalies: Vec<Anomaly>,
    /// A number that changes with the accounts of the node: [`crate::base::accounts::version`].
    #[prost(fixed64, tag = "14")]
    pub accounts: u64,
    /// Forecast of the mean `demand` in the next hour. `None` unless such forecasts have beaten "as now". Since protocol 14.
    #[prost(uint32, optional, tag = "15")]
    pub expected_demand: Option<u32>,
    /// The same for `available_bytes`.
    #[prost(uint64, optional, tag = "16")]
    pub expected_available_bytes: Option<u64>,
    /// Fraction of the time of all processors that a hypervisor took away, in thousandths. Since protocol 14.
    #[prost(uint32, tag = "17")]
    pub stolen: u32,
    /// Whether the hardware shows signs of failure. Since protocol 14.
    #[prost(bool, tag = "18")]
    pub is_failing: bool,
}

/// Upper limit for plausible values of [`Load::demand`].
pub(crate) const MAX_DEMAND: u32 = 100_000_000;
/// Upper limit for plausible values of [`Load::processors`].
const MAX_PROCESSORS: u32 = 8192;
/// Maximum number of anomalies in a report. There are fewer measures than this.
const MAX_ANOMALIES: usize = 16;

impl Load {
    /// Whether a node can have this load at all. Impossible reports are ignored.
    pub fn is_possible(&self) -> bool {
        let parts = [
            self.processor_stall,
            self.memory_stall,
            self.io_stall,
            self.stolen,
        ];
        (1..=MAX_PROCESSORS).contains(&self.processors)
            && self.demand <= MAX_DEMAND
            && self.memory_bytes > 0
            && self.available_bytes <= self.memory_bytes
            && self
                .expected_demand
                .is_none_or(|demand| demand <= MAX_DEMAND)
            && self
                .expected_available_bytes
                .is_none_or(|bytes| bytes <= self.memory_bytes)
            && parts.iter().all(|part| *part <= 1000)
            && self.anomalies.len() <= MAX_ANOMALIES
    }
}

/// A measure of what slows the programs of a node down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Measure {
    /// Fraction of the time in which tasks waited for a processor, in thousandths.
    Processors = 0,
    /// Fraction of the time in which tasks waited for memory, in thousandths.
    Memory = 1,
    /// Fraction of the time in which tasks waited for input or output, in thousandths.
    Io = 2,
    /// 99th percentile of the time that a task waited for a processor, in microseconds.
    Wait = 3,
    /// Number of TCP segments per second that were sent to other nodes again.
    Resent = 4,
}

/// A measure with an unusual value.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Anomaly {
    /// The measure.
    #[prost(enumeration = "Measure", tag = "1")]
    pub measure: i32,
    /// Current value.
    #[prost(uint32, tag = "2")]
    pub value: u32,
    /// Usual value on this node.
    #[prost(uint32, tag = "3")]
    pub usual: u32,
}

impl std::fmt::Display for Anomaly {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (value, usual) = (self.value, self.usual);
        let mut part = |what| {
            let (value, usual) = (value / 10, usual / 10);
            write!(
                f,
                "tasks wait for {what} {value} % of the time, usually {usual} %"
            )
        };
        match self.measure() {
            Measure::Processors => part("a CPU"),
            Measure::Memory => part("memory"),
            Measure::Io => part("input or output"),
            Measure::Wait => write!(
                f,
                "one wait for a CPU in a hundred takes {} ms or more, usually {} ms",
                value / 1000,
                usual / 1000
            ),
            Measure::Resent => write!(
                f,
                "{value} segments a second are sent to other nodes again, usually {usual}"
            ),
        }
    }
}
