//! Metrics of the sessions with the coordination service.

use instruments::{Durations, Registry};

/// Bounds of the buckets for a call to the coordination service, in seconds.
const CALL: &[f64] = &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5];

/// Metrics of sessions with the coordination service. Clones share their counters. The default value is not exported.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub(crate) lease_probe: Durations,
}

impl Default for Metrics {
    fn default() -> Self {
        Self { lease_probe: Durations::new(CALL) }
    }
}

impl Metrics {
    /// Exports the measurements.
    pub fn register(&self, registry: &mut Registry) {
        let help = "Time for the coordination service to commit a lease probe from this node";
        registry.register("lease_probe_seconds", help, self.lease_probe.clone());
    }
}
