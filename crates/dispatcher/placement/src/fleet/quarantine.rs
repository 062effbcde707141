//! Quarantine of a node that the leader's calls do not reach. The node gets no task until a probe has succeeded.
//!
//! ```text
//! in service ──a start fails, or two queries in a row──▶ quarantined ──a probe succeeds──▶ in service
//! ```
//!
//! A probe is a large request that starts nothing, so it risks no task. A quarantine belongs to one leader and one incarnation of
//! the node, and is not stored.

use std::time::Duration;

use clock::{Backoff, Instant};
use proto::NodeId;
use proto::runner::NodeFault;

use super::Fleet;
use crate::now::Now;

/// Number of consecutive failed queries after which a node is quarantined. The first may only have found a stale connection.
const FAILED_QUERIES_MAX: u32 = 2;

/// Pause before the first probe. Short, so that a single lost call costs little. Doubles with each failed probe and each relapse.
const PAUSE: Duration = Duration::from_millis(500);

/// Upper bound on the interval between probes, and so on the time by which a quarantine outlasts its cause.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(4);

/// Upper bound on the pause before the first probe of a node that passes probes but loses starts. Applies only while another node
/// accepts tasks.
const RELAPSE_PAUSE_MAX: Duration = Duration::from_secs(32);

/// Time after the end of a quarantine within which the next one counts as a relapse.
const RELAPSE_WITHIN: Duration = Duration::from_secs(30);

/// Upper bound on the length of the error that a quarantine quotes, in bytes.
const ERROR_BYTES_MAX: usize = 300;

/// Recent failures of the calls to one runner, and its quarantine if there is one.
#[derive(Debug, Default)]
pub struct Quarantine {
    active: Option<Active>,
    failed_queries: u32,
    /// Number of consecutive quarantines that began soon after the previous one.
    relapses: u32,
    lifted_at: Option<Instant>,
}

#[derive(Debug)]
struct Active {
    fault: NodeFault,
    /// True once a heartbeat has arrived during the quarantine. Until then the node may simply be down.
    alive: bool,
    probes: u32,
    /// Start of the last probe, or of the quarantine.
    paused_at: Instant,
}

impl Quarantine {
    /// Returns true while the node is quarantined.
    pub const fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the description of the quarantine for operators. None unless the node is known to be running.
    pub(super) fn fault(&self) -> Option<&NodeFault> {
        self.active.as_ref().filter(|active| active.alive).map(|active| &active.fault)
    }

    /// Records a heartbeat of the node.
    pub(super) fn record_heartbeat(&mut self) {
        if let Some(active) = &mut self.active {
            active.alive = true;
        }
    }

    /// Returns true if a probe is due. `spare` is true if another node accepts tasks.
    pub(super) fn is_probe_due(&self, now: Instant, spare: impl FnOnce() -> bool) -> bool {
        let Some(active) = &self.active else { return false };
        let failures = self.relapses.saturating_add(active.probes).saturating_add(1);
        let max = if active.probes == 0 && spare() { RELAPSE_PAUSE_MAX } else { PROBE_INTERVAL_MAX };
        now.since(active.paused_at) >= Backoff::new(PAUSE, max).delay_after(failures)
    }

    /// Records that a probe is sent now.
    pub(super) fn probing(&mut self, now: Instant) {
        if let Some(active) = &mut self.active {
            (active.probes, active.paused_at) = (active.probes.saturating_add(1), now);
        }
    }

    /// Begins a quarantine. Returns false if one is active already.
    fn begin(&mut self, now: Instant, fault: NodeFault) -> bool {
        if self.is_active() {
            return false;
        }
        let relapse = self.lifted_at.is_some_and(|at| now.since(at) < RELAPSE_WITHIN);
        self.relapses = if relapse { self.relapses.saturating_add(1) } else { 0 };
        self.active = Some(Active { fault, alive: false, probes: 0, paused_at: now });
        true
    }

    /// Records a successful query, which included a probe if `probed` is true. Returns true if that ends a quarantine.
    fn reached(&mut self, now: Instant, probed: bool) -> bool {
        self.failed_queries = 0;
        let lifted = self.active.take_if(|_| probed).is_some();
        if lifted {
            self.lifted_at = Some(now);
        }
        lifted
    }
}

impl Fleet {
    /// Quarantines a node because a call to it has failed with `error`.
    pub fn quarantine(&mut self, node: &NodeId, error: &str, now: Now) {
        let begun = self.change(node, now.at, |runner| {
            let address = &runner.address;
            let error = text::shorten(error, ERROR_BYTES_MAX);
            let fault = NodeFault {
                words: format!(
                    "is quarantined because requests from the leader to {address} are failing: {error}"
                ),
                remedy: format!("check firewalls, routes and MTU between the leader and {address}"),
                since_ms: now.wall_ms,
            };
            runner.quarantine.begin(now.at, fault)
        });
        if begun == Some(true) {
            tracing::warn!(target: "dispatcher::fleet::quarantine", %node, error, "node quarantined; it receives no tasks until a probe succeeds");
            self.query_due.insert(node.clone());
        }
    }

    /// Counts a failed query to a node that sends heartbeats. Returns true if the node has to be quarantined.
    pub fn count_failed_query(&mut self, node: &NodeId, now: Instant) -> bool {
        let fresh = self.fresh;
        let failed = self.change(node, now, |runner| {
            let alive = runner.acknowledged.is_some_and(|at| now.since(at) <= fresh);
            let failed = &mut runner.quarantine.failed_queries;
            *failed = if alive { failed.saturating_add(1) } else { 0 };
            *failed
        });
        failed.is_some_and(|failed| failed >= FAILED_QUERIES_MAX)
    }

    /// Records a successful query to a node. If it included a probe, the node's quarantine ends.
    pub fn reached(&mut self, node: &NodeId, probed: bool, now: Instant) {
        if self.change(node, now, |runner| runner.quarantine.reached(now, probed)) == Some(true) {
            tracing::info!(target: "dispatcher::fleet::quarantine", %node, "probe succeeded; node released from quarantine");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn begin(quarantine: &mut Quarantine, ms: u64) {
        assert!(
            quarantine.begin(at(ms), NodeFault { words: String::new(), remedy: String::new(), since_ms: ms })
        );
    }

    /// Sends the next probe as soon as it is due, and returns the pause before it.
    fn probe(quarantine: &mut Quarantine, ms: &mut u64, spare: bool) -> u64 {
        let due = |pause: &u64| quarantine.is_probe_due(at(*ms + pause), || spare);
        let pause = (0..100_000).step_by(100).find(due).expect("a probe is due");
        *ms += pause;
        quarantine.probing(at(*ms));
        pause
    }

    #[test]
    fn failed_probes_back_off_and_only_a_probe_ends_a_quarantine() {
        let (mut quarantine, mut ms) = (Quarantine::default(), 0);
        begin(&mut quarantine, ms);
        let pauses = [(); 6].map(|()| probe(&mut quarantine, &mut ms, true));
        assert_eq!(pauses, [500, 1_000, 2_000, 4_000, 4_000, 4_000]);
        assert!(!quarantine.reached(at(ms), false) && quarantine.is_active());
        assert!(quarantine.reached(at(ms), true) && !quarantine.is_active());
    }

    #[test]
    fn relapses_back_off_further_while_another_node_accepts_tasks() {
        for (spare, longest) in [(true, [8_000, 16_000, 32_000, 32_000]), (false, [4_000; 4])] {
            let (mut quarantine, mut ms) = (Quarantine::default(), 0);
            let mut relapse_after = |gap: u64| {
                ms += gap;
                begin(&mut quarantine, ms);
                let pause = probe(&mut quarantine, &mut ms, spare);
                assert!(quarantine.reached(at(ms), true));
                pause
            };
            assert_eq!([5_000; 4].map(&mut relapse_after), [500, 1_000, 2_000, 4_000]);
            assert_eq!([5_000; 4].map(&mut relapse_after), longest);
            assert_eq!(relapse_after(30_000), 500);
        }
    }
}
