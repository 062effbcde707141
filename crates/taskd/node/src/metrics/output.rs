//! The metrics of live output. A node that has handed over its leadership can still hold logs.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::snapshot::number;

/// Reads the usage of the node's buffers on each scrape.
#[derive(Debug)]
pub(super) struct Buffers(pub(super) dispatcher::LiveOutput);

impl Collector for Buffers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let usage = self.0.usage();
        let help = "Memory that the buffers for the logs and streams of handlers occupy";
        let mut buffered = encoder.encode_descriptor("live_output_bytes", help, None, MetricType::Gauge)?;
        buffered.encode_gauge(&number(usage.buffered_bytes))?;
        let help = "Bytes of logs and streams that were dropped because a buffer was full";
        let mut dropped =
            encoder.encode_descriptor("live_output_dropped_bytes", help, None, MetricType::Counter)?;
        dropped.encode_counter::<NoLabelSet, _, u64>(&usage.dropped_bytes, None)
    }
}
