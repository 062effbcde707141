//! Schedules the requests without subjects by which a node checks the other nodes on the roster, and evaluates the results. No I/O.
//!
//! The results show whether every node could promise and, while ZooKeeper is unreachable, whether any node still leads.
//!
//! **Invariant:** a node starts checks at a rate that does not depend on the size of the roster, and has at most one pending per node.
//!
//! **Invariant:** a change of one entry makes only that node due, and those whose latest check has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::{Backoff, Instant, Jitter, TokenBucket};
use promises::{Entry, Roster};
use proto::NodeId;
use proto::failsafe::{Denial, Peer, Peers};

/// The time within which a node must respond to a request for promises, including a new connection.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(900);

/// The longest interval between two successful checks of a node in a small cluster.
const INTERVAL: Duration = Duration::from_secs(5);

/// The longest interval between two successful checks of a node in a large cluster, per node on the roster.
const INTERVAL_PER_NODE: Duration = Duration::from_secs(1);

/// The interval between two checks of a node while this node cannot reach ZooKeeper. See also [`Disconnection::interval`].
const DISCONNECTED_INTERVAL: Duration = Duration::from_millis(500);

/// The delays after failed checks of a node.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), INTERVAL);

/// The number of checks that may start together.
const BURST: u32 = 8;

/// The interval between further checks. It spreads the handshakes when many nodes start together.
const SPACING: Duration = Duration::from_millis(160);

/// The duration from which a check indicates overload. This matters only if the roster exceeds a [`BURST`].
const SLOW: Duration = Duration::from_millis(250);

/// The number of extra tokens that a slow check consumes. If all checks are slow, their rate falls below the idle rate.
const SLOW_PENALTY: u32 = 7;

/// Returns the denial that results from a failed request to `node`.
pub(crate) fn not_responding(node: &NodeId, error: &str) -> Denial {
    Denial { reason: format!("{node} is not responding ({error})"), is_superseded: false }
}

/// A check that the caller has to send, and to pass to [`Checks::finish`].
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    sent: Instant,
}

/// The result of a check.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// The node has responded in time. `problem` is the reason why it would not promise.
    Responded { is_serving: bool, problem: Option<String> },
    /// The node has not responded in time, for this reason.
    Silent(String),
}

impl Outcome {
    pub(crate) fn timed_out(node: &NodeId) -> Self {
        Self::Silent(not_responding(node, "timed out").reason)
    }

    fn problem(&self) -> Option<&String> {
        match self {
            Self::Responded { problem, .. } => problem.as_ref(),
            Self::Silent(reason) => Some(reason),
        }
    }

    const fn is_serving(&self) -> bool {
        matches!(self, Self::Responded { is_serving: true, .. })
    }
}

/// The checks of one node.
#[derive(Debug)]
struct Target {
    peer: Peer,
    /// The node's entry in ZooKeeper, to detect a change.
    entry: Option<Entry>,
    /// Not set while a check is pending, unless the node has changed since that check was sent.
    due: Option<Instant>,
    /// The time at which the pending check was sent.
    pending: Option<Instant>,
    /// The latest finished check, with the time at which it was sent.
    latest: Option<(Instant, Outcome)>,
    backoff: Backoff,
    ignores_digests: bool,
}

impl Target {
    /// Returns the latest result. A pending check has failed as soon as its timeout has passed.
    fn outcome(&self, node: &NodeId, now: Instant) -> Option<(Instant, Outcome)> {
        let overdue = self.pending.filter(|sent| now.since(*sent) > TIMEOUT);
        overdue.map(|sent| (sent, Outcome::timed_out(node))).or_else(|| self.latest.clone())
    }

    fn has_failed(&self) -> bool {
        self.latest.as_ref().is_some_and(|(_, outcome)| outcome.problem().is_some())
    }

    fn due(&self, disconnection: Option<Disconnection>) -> Option<Instant> {
        let due = self.due.filter(|_| self.pending.is_none())?;
        let (Some(disconnection), Some((sent, outcome))) = (disconnection, &self.latest) else {
            return Some(due);
        };
        let is_settled = *sent >= disconnection.since && !outcome.is_serving() && !self.has_failed();
        Some(due.min(*sent + if is_settled { disconnection.interval } else { DISCONNECTED_INTERVAL }))
    }
}

/// A period in which this node waits for ZooKeeper.
#[derive(Clone, Copy, Debug)]
struct Disconnection {
    since: Instant,
    /// The interval between two checks of a node that has responded in this period and does not lead. In a large roster, this is the
    /// time for checking every node once, so that a node that requests promises more often sends no checks.
    interval: Duration,
}

/// The schedule and the results of a node's checks.
#[derive(Debug)]
pub(crate) struct Checks {
    /// The other nodes in the copy of the roster.
    targets: BTreeMap<NodeId, Target>,
    starts: TokenBucket,
    jitter: Jitter,
    disconnected_since: Option<Instant>,
    /// The last node that has responded as the leader.
    leader: Option<NodeId>,
}

impl Checks {
    pub(crate) fn new(jitter: Jitter) -> Self {
        let starts = TokenBucket::new(BURST, SPACING);
        Self { targets: BTreeMap::new(), starts, jitter, disconnected_since: None, leader: None }
    }

    /// Sets the nodes to check from the copy of the roster (`others`), and records their entries in ZooKeeper.
    pub(crate) fn update(&mut self, others: &Peers, roster: &Roster, now: Instant) {
        self.targets.retain(|node, target| others.get(node) == Some(&target.peer));
        for (node, peer) in others {
            let target = self.targets.entry(node.clone()).or_insert_with(|| Target {
                peer: peer.clone(),
                entry: None,
                // Nodes that start together must not all begin with the same target.
                due: Some(now - self.jitter.up_to(SPACING)),
                pending: None,
                latest: None,
                backoff: BACKOFF,
                ignores_digests: false,
            });
            target.ignores_digests &= target.entry.as_ref() == roster.get(node);
            if target.has_failed() || target.entry.as_ref() != roster.get(node) {
                target.entry = roster.get(node).cloned();
                target.due = Some(target.due.map_or(now, |due| due.min(now)));
                target.backoff.reset();
            }
        }
    }

    /// Records whether this node is waiting for ZooKeeper. Returns true if that has changed.
    pub(crate) fn set_disconnected(&mut self, is_disconnected: bool, now: Instant) -> bool {
        let previous = self.disconnected_since;
        self.disconnected_since = is_disconnected.then(|| previous.unwrap_or(now));
        self.disconnected_since != previous
    }

    fn size(&self) -> u32 {
        u32::try_from(self.targets.len()).unwrap_or(u32::MAX)
    }

    fn disconnection(&self) -> Option<Disconnection> {
        let interval = if self.size() > BURST { SPACING * self.size() } else { DISCONNECTED_INTERVAL };
        self.disconnected_since.map(|since| Disconnection { since, interval })
    }

    /// Returns the time at which [`start`](Self::start) returns the next check.
    pub(crate) fn due_at(&self) -> Option<Instant> {
        let disconnection = self.disconnection();
        let due = self.targets.values().filter_map(|target| target.due(disconnection));
        Some(due.min()?.max(self.starts.available_at()))
    }

    /// Starts the most urgent check that is due: that of the leader, or else the one that has waited longest.
    pub(crate) fn start(&mut self, now: Instant) -> Option<Check> {
        let disconnection = self.disconnection();
        let due = self.targets.iter_mut().filter_map(|(node, target)| {
            let due = target.due(disconnection).filter(|due| *due <= now)?;
            let is_serving = target.latest.as_ref().is_some_and(|(_, outcome)| outcome.is_serving());
            Some(((!is_serving, due), node, target))
        });
        let (_, node, target) = due.min_by_key(|(urgency, ..)| *urgency).filter(|_| self.starts.take(now))?;
        (target.due, target.pending) = (None, Some(now));
        Some(Check { node: node.clone(), address: target.peer.address.clone(), sent: now })
    }

    /// Records the result of a check.
    pub(crate) fn finish(&mut self, check: &Check, outcome: Outcome, now: Instant) {
        let nodes = self.size();
        let Some(target) = self.targets.get_mut(&check.node).filter(|it| it.pending == Some(check.sent))
        else {
            return;
        };
        if now.since(check.sent) >= SLOW && nodes > BURST {
            for _ in 0..SLOW_PENALTY {
                self.starts.take(now.max(self.starts.available_at()));
            }
        }
        let outcome = if now.since(check.sent) > TIMEOUT { Outcome::timed_out(&check.node) } else { outcome };
        let delay = if outcome.problem().is_some() {
            target.backoff.next_delay()
        } else {
            target.backoff.reset();
            INTERVAL.max(INTERVAL_PER_NODE * nodes)
        };
        if outcome.is_serving() {
            self.leader = Some(check.node.clone());
        }
        target.due.get_or_insert(now + self.jitter.shorten(delay));
        (target.pending, target.latest) = (None, Some((check.sent, outcome)));
    }

    /// Records that `node` has the same roster, according to its response to a request for promises. This replaces a check.
    pub(crate) fn confirm(&mut self, node: &NodeId, is_serving: bool, sent: Instant) {
        let is_newer = |target: &&mut Target| target.latest.as_ref().is_none_or(|(at, _)| *at <= sent);
        let Some(target) = self.targets.get_mut(node).filter(is_newer) else { return };
        target.latest = Some((sent, Outcome::Responded { is_serving, problem: None }));
        if is_serving {
            self.leader = Some(node.clone());
        }
    }

    /// Returns true if `node` is known to run a release before 0.5.0, which needs the list of nodes in each request.
    pub(crate) fn ignores_digests(&self, node: &NodeId) -> bool {
        self.targets.get(node).is_some_and(|target| target.ignores_digests)
    }

    /// Records that `node` ignores digests. This applies until its entry changes, as it does after an upgrade.
    pub(crate) fn set_ignores_digests(&mut self, node: &NodeId) {
        if let Some(target) = self.targets.get_mut(node) {
            target.ignores_digests = true;
        }
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.targets.values().any(Target::has_failed)
    }

    /// Returns the reason why one of `others` may be unable to promise.
    pub(crate) fn problem(&self, others: &Peers, now: Instant) -> Option<String> {
        let mut is_confirmed = true;
        for (node, peer) in others {
            let target = self.targets.get(node).filter(|target| target.peer == *peer);
            match target.and_then(|target| target.outcome(node, now)) {
                Some((_, outcome)) if outcome.problem().is_some() => return outcome.problem().cloned(),
                Some(_) => {}
                None => is_confirmed = false,
            }
        }
        (!is_confirmed).then(|| "the other nodes have not confirmed the roster yet".to_owned())
    }

    /// Returns true if most of the nodes that were checked since this node lost ZooKeeper respond, and no node is known to lead. A
    /// sample of a large roster suffices if it includes the last leader.
    pub(crate) fn is_outage(&self, now: Instant) -> bool {
        let Some(since) = self.disconnected_since else { return false };
        let (mut checked, mut responding) = (0_usize, 0_usize);
        let mut needed = self.targets.len();
        for (node, target) in &self.targets {
            let Some((sent, outcome)) = target.outcome(node, now) else { continue };
            if sent >= since && self.leader.as_ref() == Some(node) {
                needed = needed.min(BURST as usize);
            }
            if outcome.is_serving() {
                return false;
            }
            checked += usize::from(sent >= since);
            responding += usize::from(sent >= since && matches!(outcome, Outcome::Responded { .. }));
        }
        // This node counts toward the majority.
        checked >= needed && 2 * (responding + 1) > checked + 1
    }
}

#[cfg(test)]
mod tests;
