//! The gauges of the bounded tables.

use instruments::Table;

use super::snapshot::{Gauge, by, number};
use super::{Counters, Sources};
use crate::node_state::NodeState;

/// Returns the usage and the limit of each table. `led` is set on the leader, which alone reports the tables of
/// the cluster.
pub(super) fn gauges(
    sources: &Sources,
    counters: &Counters,
    published: &NodeState,
    led: Option<&dispatcher::Gauges>,
) -> [Gauge; 2] {
    let mut tables = Vec::new();
    if let Some(runner) = &published.runner {
        let entries = runner.status().borrow().unacknowledged;
        tables.push(Table { name: "outcomes", entries, limit: runner::UNACKNOWLEDGED_MAX });
    }
    if let Some(led) = led {
        tables.extend(&led.tables);
        tables.extend(counters.dispatcher.tables());
        let entries = crate::promising::status(&sources.failsafe, published).roster.len();
        tables.push(Table { name: "roster", entries, limit: promises::ROSTER_MAX });
        let entries = sources.targets.borrow().as_ref().map_or(0, |targets| targets.len());
        tables.push(Table { name: "notify_targets", entries, limit: proto::notify::TARGETS_MAX });
        if let Some(vips) = &published.vips {
            let view = vips.view().borrow().clone();
            let services = view.config.services.len();
            tables.extend([
                Table { name: "vip_services", entries: services, limit: vip::config::SERVICES_MAX },
                Table { name: "vip_drains", entries: view.drained.len(), limit: vip::store::DRAINED_MAX },
            ]);
        }
    }
    let entries = tables.iter().map(|table| (table.name, number(table.entries as u64)));
    let limits = tables.iter().map(|table| (table.name, number(table.limit as u64)));
    [
        by("table_entries", "Number of entries in a bounded table", "table", entries),
        by("table_limit", "Number of entries at which a bounded table is full", "table", limits),
    ]
}
