//! The times at which a node renews the promises for its attempts.

use std::time::Duration;

use proto::NodeId;
use proto::failsafe::Peers;

/// The interval between renewals grows by one heartbeat interval for every this many nodes on the roster.
const NODES_PER_HEARTBEAT: usize = 4;

/// The minimum number of renewals per promise duration, so that one failed renewal does not terminate the attempts.
const RENEWALS_MIN: u32 = 4;

/// The longest interval. Nodes report failsafe mode as inactive after 10 s without a request.
const INTERVAL_MAX: Duration = Duration::from_millis(7_500);

/// A node's schedule of renewals. Every node with attempts sends requests to every other node, so large clusters use longer,
/// staggered intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The time between two requests.
    pub interval: Duration,
    /// The delay of the first request, which staggers the requests of the nodes.
    pub offset: Duration,
}

impl Renewal {
    /// Returns the schedule of `node`. `authority` is the duration of its latest grant or promise.
    pub fn of(node: &NodeId, roster: Option<&Peers>, heartbeat: Duration, authority: Duration) -> Self {
        let nodes = roster.map_or(0, Peers::len);
        let earlier = roster.map_or(0, |peers| peers.range(..node).count());
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let wanted = heartbeat.saturating_mul(number(nodes / NODES_PER_HEARTBEAT));
        let interval = wanted.min(authority / RENEWALS_MIN).min(INTERVAL_MAX).max(heartbeat);
        Self { interval, offset: (interval - heartbeat) / number(nodes.max(1)) * number(earlier) }
    }
}

#[cfg(test)]
mod tests {
    use proto::failsafe::Peer;

    use super::*;

    #[test]
    fn large_rosters_renew_less_often_and_in_turns() {
        // (nodes, authority in seconds, interval and offset of the last node in milliseconds)
        let rows = [
            (3, 30, 1_000, 0),
            (7, 30, 1_000, 0),
            (20, 30, 5_000, 3_800),
            (100, 600, 7_500, 6_435),
            (100, 8, 2_000, 990),
            (100, 0, 1_000, 0),
        ];
        for (nodes, authority, interval_ms, offset_ms) in rows {
            let peer = |identity| {
                (format!("n{identity:03}").parse().unwrap(), Peer { address: String::new(), identity })
            };
            let roster: Peers = (0..nodes).map(peer).collect();
            let last = roster.keys().next_back().unwrap();
            let renewal =
                Renewal::of(last, Some(&roster), Duration::from_secs(1), Duration::from_secs(authority));
            assert_eq!(
                (renewal.interval.as_millis(), renewal.offset.as_millis()),
                (interval_ms, offset_ms),
                "{nodes} nodes"
            );
        }
    }
}
