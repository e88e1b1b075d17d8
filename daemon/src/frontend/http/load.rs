// SPDX-License-Identifier: MIT OR Apache-2.0

//! Exports the load of this node for Prometheus.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use unum_ebpf::record::{Machine, Processor};

use crate::cluster::Cluster;
use crate::load::{measure, part, probes};
use crate::transport::messages::load::Load;

/// All values of one moment.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    load: Load,
    /// Empty without eBPF.
    processors: Vec<Processor>,
    /// Counters of the connections to the other nodes, with the names of the nodes. Empty without eBPF.
    machines: Vec<(String, Machine)>,
}

impl Loaded {
    /// Reads the current values.
    pub(super) fn now(cluster: Option<&Cluster>) -> Self {
        probes::want();
        let machines = cluster.map_or_else(Vec::new, |c| c.loads.heard_of_peers());
        Self {
            load: measure::now(),
            processors: probes::get().map_or_else(Vec::new, |p| p.processors()),
            machines: machines
                .into_iter()
                .map(|(node, machine)| (node.to_string(), machine))
                .collect(),
        }
    }
}

fn seconds(ns: u64) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "exact to a second for ages")]
    let ns = ns as f64;
    ns / 1e9
}

/// One value for each node or processor, with its label.
type Labelled<T> = Vec<([(&'static str, String); 1], T)>;

fn labelled<T: EncodeMetric>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    kind: MetricType,
    values: &Labelled<T>,
) -> fmt::Result {
    let mut encoder = encoder.encode_descriptor(name, help, None, kind)?;
    for (labels, value) in values {
        value.encode(encoder.encode_family(labels)?)?;
    }
    Ok(())
}

impl Collector for Loaded {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let l = &self.load;
        let forecasts = [
            (
                "load_expected_tasks",
                "Forecast of the tasks that run or wait for a CPU in the next hour",
                l.expected_demand.map(part),
            ),
            (
                "load_expected_available_bytes",
                "Forecast of the available memory in the next hour",
                l.expected_available_bytes.map(|bytes| bytes as f64),
            ),
        ];
        let forecasts = forecasts
            .into_iter()
            .filter_map(|(name, help, value)| Some((name, help, value?)));
        let measured = [
            (
                "load_tasks",
                "Number of tasks that run or wait for a CPU",
                part(l.demand),
            ),
            (
                "load_wait_seconds",
                "Mean time for which a runnable task waits for a CPU",
                f64::from(l.wait_us) / 1e6,
            ),
            (
                "load_processor_stall",
                "Fraction of time in which some task waited for a CPU (PSI)",
                part(l.processor_stall),
            ),
            (
                "load_memory_stall",
                "Fraction of time in which some task waited for memory (PSI)",
                part(l.memory_stall),
            ),
            (
                "load_io_stall",
                "Fraction of time in which some task waited for I/O (PSI)",
                part(l.io_stall),
            ),
            (
                "load_anomalies",
                "Number of things that slow this node down more than usual",
                f64::from(u32::try_from(l.anomalies.len()).unwrap_or(u32::MAX)),
            ),
            (
                "load_ebpf",
                "1 if this node measures its load with eBPF, else 0",
                f64::from(u8::from(l.is_probed)),
            ),
            (
                "load_stolen",
                "Fraction of CPU time that a hypervisor took away",
                part(l.stolen),
            ),
            (
                "hardware_failing",
                "1 if the hardware shows signs of failure, else 0",
                f64::from(u8::from(l.is_failing)),
            ),
        ];
        for (name, help, value) in measured.into_iter().chain(forecasts) {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        if !l.is_probed {
            return Ok(());
        }

        let waits = probes::waits(&self.processors);
        let buckets: Vec<(f64, u64)> = (0..)
            .zip(waits)
            .map(|(n, count)| {
                let last = n + 1 == waits.len();
                let below = if last {
                    f64::INFINITY
                } else {
                    seconds(1000 << n)
                };
                (below, count)
            })
            .collect();
        let waited = self.processors.iter().map(|p| p.waited_ns).sum();
        let help = "Time for which tasks waited for a CPU";
        encoder
            .encode_descriptor("processor_wait_seconds", help, None, MetricType::Histogram)?
            .encode_histogram::<NoLabelSet>(seconds(waited), waits.iter().sum(), &buckets, None)?;

        let busy = self.processors.iter().enumerate();
        let busy = busy.map(|(n, p)| {
            let labels = [("processor", n.to_string())];
            (labels, ConstCounter::new(seconds(p.busy_ns)))
        });
        labelled(
            &mut encoder,
            "processor_busy_seconds",
            "Time for which tasks ran on the CPU",
            MetricType::Counter,
            &busy.collect(),
        )?;

        let of_nodes = |value: fn(&Machine) -> u64| {
            let all = self.machines.iter();
            let all = all.map(|(node, m)| ([("peer", node.clone())], ConstCounter::new(value(m))));
            all.collect::<Labelled<_>>()
        };
        labelled(
            &mut encoder,
            "peer_received_bytes",
            "Bytes that programs on this node received from the peer over TCP",
            MetricType::Counter,
            &of_nodes(|m| m.received_bytes),
        )?;
        labelled(
            &mut encoder,
            "peer_resent_segments",
            "TCP segments that had to be sent to the peer again",
            MetricType::Counter,
            &of_nodes(|m| m.resent),
        )?;
        let round_trips = self.machines.iter().map(|(node, m)| {
            let seconds = seconds(m.round_trip_us.saturating_mul(1000));
            ([("peer", node.clone())], ConstGauge::new(seconds))
        });
        labelled(
            &mut encoder,
            "peer_round_trip_seconds",
            "Time from sending a TCP segment to the peer until it is acknowledged",
            MetricType::Gauge,
            &round_trips.collect(),
        )
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;
    use unum_ebpf::record::BUCKETS;

    fn text(loaded: Loaded) -> String {
        let mut registry = Registry::with_prefix("unum");
        registry.register_collector(Box::new(loaded));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        text
    }

    /// The load of a node that measures with eBPF.
    pub(in crate::frontend::http) fn measured() -> Loaded {
        let mut waits = [0; BUCKETS];
        waits[10] = 3;
        let processor = Processor {
            since_ns: 0,
            ahead_ns: 0,
            process: 0,
            busy_ns: 1_500_000_000,
            waited_ns: 3_000_000,
            waits,
        };
        let machine = Machine {
            received_bytes: 7,
            resent: 1,
            round_trip_us: 250,
        };
        Loaded {
            load: Load {
                is_probed: true,
                demand: 2500,
                expected_demand: Some(500),
                expected_available_bytes: Some(4096),
                ..Load::default()
            },
            processors: vec![processor; 2],
            machines: vec![("n2".to_owned(), machine)],
        }
    }

    #[test]
    fn what_is_measured_is_told() {
        let text = text(measured());
        for line in [
            "unum_load_tasks 2.5",
            "unum_load_expected_tasks 0.5",
            "unum_processor_wait_seconds_count 6",
            "unum_processor_wait_seconds_bucket{le=\"0.000512\"} 0",
            "unum_processor_wait_seconds_bucket{le=\"0.001024\"} 6",
            "unum_processor_wait_seconds_bucket{le=\"+Inf\"} 6",
            "unum_processor_busy_seconds_total{processor=\"1\"} 1.5",
            "unum_peer_received_bytes_total{peer=\"n2\"} 7",
            "unum_peer_round_trip_seconds{peer=\"n2\"} 0.00025",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}: {text}");
        }
    }

    #[test]
    fn without_ebpf_there_is_less() {
        let text = text(Loaded::default());
        assert!(text.contains("unum_load_ebpf 0"), "{text}");
        assert!(!text.contains("busy"), "{text}");
        assert!(!text.contains("expected"), "{text}");
    }
}
