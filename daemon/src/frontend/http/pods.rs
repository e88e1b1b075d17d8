// SPDX-License-Identifier: MIT OR Apache-2.0

//! The metrics of Deployments and Services.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use unum_api::pods::Metric;

#[derive(Debug)]
pub(super) struct OfPods(pub Vec<Metric>);

impl Collector for OfPods {
    fn encode(&self, mut encoder: DescriptorEncoder) -> std::fmt::Result {
        for metric in &self.0 {
            let kind = if metric.is_counter {
                MetricType::Counter
            } else {
                MetricType::Gauge
            };
            let mut family = encoder.encode_descriptor(&metric.name, &metric.help, None, kind)?;
            for (labels, value) in &metric.samples {
                let sample = family.encode_family(labels)?;
                match metric.is_counter {
                    true => ConstCounter::new(*value).encode(sample)?,
                    false => ConstGauge::new(*value).encode(sample)?,
                }
            }
        }
        Ok(())
    }
}
