//! The metrics of a node's virtual IPs.

use instruments::{ByName, Counter, Registry};
use proto::vip::ServiceName;

use crate::config::SERVICES_MAX;

/// Counters of a node's virtual IPs. Clones share the counters, which are exported only after they are registered.
#[derive(Clone, Debug)]
pub struct Metrics {
    conflicts: ByName<Counter>,
}

impl Default for Metrics {
    fn default() -> Self {
        // Services can be renamed, so the limit is twice the number that can exist at a time.
        Self { conflicts: ByName::new("service", [], 2 * SERVICES_MAX, Counter::default) }
    }
}

impl Metrics {
    /// Exports the counters.
    pub fn register(&self, registry: &mut Registry) {
        let help = "Address conflicts detected for virtual IPs that this node held or was acquiring";
        registry.register("vip_conflicts", help, self.conflicts.clone());
    }

    /// Prepares the counter of a service, so that its first conflict is an increase.
    pub(crate) fn know(&self, service: &ServiceName) {
        self.conflicts.of(service.as_str());
    }

    pub(crate) fn conflict(&self, service: &ServiceName) {
        self.conflicts.of(service.as_str()).inc();
    }
}
