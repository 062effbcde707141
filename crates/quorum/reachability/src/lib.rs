//! Decides which members a node probes, and what it reports about its connections. Does no I/O: the node runs the probes and
//! passes in their results and the time.
//!
//! ```text
//!  leader      probes always ──► impaired for 5 units ──► report ──┐
//!                                                                  ▼ ZooKeeper
//!  candidate   idle ──► probes while the leader has a report ──► report ──► the leader's election compares
//! ```
//!
//! **Invariant:** inconclusive results favor the current leader. A leader counts a target as unreachable only after every probe
//! has failed for 5 units. A candidate counts it as reachable only after 3 consecutive successes, or 10 after a failure. A target
//! that works intermittently, or fails for both nodes, therefore gives no candidate an advantage.
//!
//! **Invariant:** an impaired node continues to probe and to report until it has recovered, so it is not elected again meanwhile.

mod claim_check;
mod history;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use clock::{Instant, TokenBucket};
use election::Reach;

pub use crate::claim_check::ClaimCheck;
use crate::history::History;

/// Units without a successful probe, or without a commit, after which a leader is impaired.
pub const FAILS_AFTER: u32 = 5;

/// Consecutive successful probes, one unit apart, after which a candidate counts a target as reachable.
const PROVEN_AFTER: u32 = 3;

/// Units between two probes of a target that works.
const ROUTINE: u32 = 2;

/// Units for which a candidate continues to probe after the leader has recovered, so that it retains evidence of intermittent
/// failures.
const LINGER: u32 = 30;

/// Upper bound on the routine probes per unit. In a large cluster, each member is therefore probed less often.
const ROUTINE_RATE_MAX: u32 = 8;

/// Upper bound on all probes of members per unit. Each costs two handshakes, so slow members must not multiply them.
const RATE_MAX: u32 = 32;

/// Replaces `RATE_MAX` while this node is starved of CPU time. Its probes then time out for local reasons, and add to its load.
const STARVED_RATE_MAX: u32 = 4;

/// Upper bounds on pending routine probes, and on pending retries. They are separate, so that neither kind can starve the other.
const PENDING_MAX: [usize; 2] = [64, 128];

/// Returns the unit of all intervals. A handover takes about 13 units, and must complete before tasks reach their fence.
pub fn unit(fence_after: Duration) -> Duration {
    (fence_after / 30).clamp(Duration::from_millis(500), Duration::from_secs(1))
}

/// Destination of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// ZooKeeper.
    Coordination,
    /// The member with this sequence number.
    Member(u64),
}

/// A probe that the caller has to run, and to pass to [`Monitor::finished`] exactly once.
#[derive(Debug, PartialEq, Eq)]
pub struct Probe {
    /// Destination of the probe.
    pub target: Target,
    started: Instant,
    is_retry: bool,
}

/// This node's role in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node is the leader.
    Leader {
        /// Time for which its task log has had outstanding changes without committing any, or its dispatcher has been unresponsive.
        uncommitted_for: Duration,
    },
    /// The node is eligible to lead.
    Candidate {
        /// The [round](Reach::round) of the leader's report, while the leader is impaired.
        leader_round: Option<u64>,
    },
    /// The node cannot lead, so it has nothing to measure.
    Bystander,
}

/// Schedule and results of a node's probes.
#[derive(Debug)]
pub struct Monitor {
    unit: Duration,
    role: Role,
    targets: BTreeMap<Target, History>,
    /// Numbers of pending routine probes, and of pending retries.
    pending: [usize; 2],
    starts: TokenBucket,
    is_starved: bool,
    /// Time until which this node stops probing without the `LINGER` delay, because starvation caused the failures, not an
    /// intermittent fault.
    linger_from: Instant,
    /// Round of the last report of a leader.
    round: u64,
    /// Start of the measurement, and the time at which it stops unless it is still needed. `None` while the node is idle.
    active: Option<(Instant, Instant)>,
    /// Start of the current connection to ZooKeeper. `None` while the node is disconnected.
    connected_since: Option<Instant>,
}

impl Monitor {
    /// Creates an idle monitor with the given [`unit`](unit()).
    pub fn new(unit: Duration) -> Self {
        let targets = BTreeMap::new();
        Self {
            unit,
            role: Role::Bystander,
            targets,
            pending: [0; 2],
            starts: TokenBucket::new(RATE_MAX, unit / RATE_MAX),
            is_starved: false,
            linger_from: Instant::default(),
            round: 0,
            active: None,
            connected_since: None,
        }
    }

    /// Updates the node's role, the sequence numbers of the other members, and the start of its connection to ZooKeeper.
    pub fn observe(&mut self, role: Role, members: &[u64], connected_since: Option<Instant>, now: Instant) {
        let needed = match role {
            Role::Leader { .. } | Role::Candidate { leader_round: Some(_) } => true,
            Role::Candidate { .. } => self.report(now).is_some_and(|report| report.is_impaired()),
            Role::Bystander => false,
        };
        if let Role::Candidate { leader_round: Some(round) } = role
            && std::mem::replace(&mut self.round, round) != round
        {
            self.targets.values_mut().for_each(History::outdate);
        }
        (self.role, self.connected_since) = (role, connected_since);
        if needed {
            self.active = Some((self.active.map_or(now, |(since, _)| since), now + self.unit * LINGER));
        }
        if self.is_starved {
            self.linger_from = now + self.unit * LINGER;
        }
        // A new measurement has no report yet, and must be able to find a lasting fault.
        let is_measuring = self.active.is_some_and(|(since, _)| now.since(since) < self.unit * PROVEN_AFTER);
        if !needed && !is_measuring && now < self.linger_from {
            self.active = None;
        }
        // A node that is alone has no member to reach, and no candidate to compare itself with.
        self.active = self.active.filter(|(_, until)| now < *until && !members.is_empty());
        let mut known = std::mem::take(&mut self.targets);
        if self.active.is_some() {
            let targets = members.iter().copied().map(Target::Member).chain([Target::Coordination]);
            self.targets =
                targets.map(|target| (target, known.remove(&target).unwrap_or_default())).collect();
        }
    }

    /// Records whether this node is starved of CPU time. When that ends, the results are discarded, because they describe the
    /// starvation instead of the network. Call this before [`observe`](Self::observe).
    pub fn set_starved(&mut self, is_starved: bool) {
        if std::mem::replace(&mut self.is_starved, is_starved) == is_starved {
            return;
        }
        let rate = if is_starved { STARVED_RATE_MAX } else { RATE_MAX };
        self.starts = TokenBucket::new(rate, self.unit / rate);
        if !is_starved {
            self.active = None;
            self.targets.clear();
        }
    }

    /// Returns whether the node is currently probing.
    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns whether the cluster is so large that routine probes alone would find a broken link too late.
    pub fn is_sampling(&self) -> bool {
        self.routine() > self.unit * ROUTINE
    }

    fn routine(&self) -> Duration {
        let count = u32::try_from(self.targets.len()).unwrap_or(u32::MAX);
        self.unit.saturating_mul(ROUTINE.max(count / ROUTINE_RATE_MAX))
    }

    fn leads(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// Starts the probes that are due. The members in `suspects`, whose heartbeats are missing, are probed at the highest rate.
    pub fn due(&mut self, suspects: &[u64], now: Instant) -> Vec<Probe> {
        let (unit, routine, sampling, leads) = (self.unit, self.routine(), self.is_sampling(), self.leads());
        let mut probes = Vec::new();
        let mut targets: Vec<_> = self.targets.iter_mut().collect();
        // If the rate limit does not allow all probes, the least recently probed members go first.
        targets.sort_by_key(|(_, history)| history.last_start());
        for (target, history) in targets {
            let after = |span| history.last_start().is_none_or(|last| last + span <= now);
            let has_room = |is_retry: bool| {
                *target == Target::Coordination
                    || self.pending[usize::from(is_retry)] < PENDING_MAX[usize::from(is_retry)]
            };
            let is_retry = history.is_doubted() && has_room(true);
            let is_due = match target {
                _ if is_retry || !(leads || history.is_doubted() || history.is_proven(unit, now)) => {
                    after(unit)
                }
                Target::Member(sequence)
                    if sampling && (history.is_doubted() || !suspects.contains(sequence)) =>
                {
                    // Each member has its own phase, so that a fault of this node is detected immediately and not after a whole
                    // round.
                    let phase = (unit / ROUTINE_RATE_MAX).as_nanos() * u128::from(*sequence);
                    let turn = |at: Instant| (u128::from(at.as_nanos()) + phase) / routine.as_nanos().max(1);
                    history.last_start().is_none_or(|last| turn(last) < turn(now))
                }
                Target::Member(_) | Target::Coordination => after(unit * ROUTINE),
            };
            if is_due && has_room(is_retry) && (*target == Target::Coordination || self.starts.take(now)) {
                history.start(now);
                self.pending[usize::from(is_retry)] += 1;
                probes.push(Probe { target: *target, started: now, is_retry });
            }
        }
        probes
    }

    /// Records the result of a probe.
    pub fn finished(&mut self, probe: Probe, result: Result<(), String>) {
        let pending = &mut self.pending[usize::from(probe.is_retry)];
        *pending = pending.saturating_sub(1);
        if let Some(history) = self.targets.get_mut(&probe.target) {
            history.finish(probe.started, result);
        }
    }

    /// Returns the targets that this leader cannot reach, each with the duration of the failure and the last error.
    pub fn failures(&self, now: Instant) -> impl Iterator<Item = (Target, Duration, &str)> {
        let targets = self.targets.iter().filter(|_| self.leads());
        targets.filter_map(move |(target, history)| {
            let (span, error) = history.failure(self.unit, now)?;
            Some((*target, span, error))
        })
    }

    /// Returns the time for which this leader's log has not committed, if that is long enough to count as a stall.
    pub fn stall(&self) -> Option<Duration> {
        let Role::Leader { uncommitted_for } = self.role else { return None };
        Some(uncommitted_for).filter(|span| *span >= self.unit * FAILS_AFTER)
    }

    fn round(&self, now: Instant) -> u64 {
        if !self.leads() {
            return self.round;
        }
        let mut missed = DefaultHasher::new();
        self.failures(now).for_each(|(target, ..)| target.hash(&mut missed));
        // In a small cluster, probes are so frequent that no result predates the failure that the leader reports.
        if self.is_sampling() { missed.finish() } else { 0 }
    }

    /// Returns the report that this node has to publish, if any.
    pub fn report(&self, now: Instant) -> Option<Reach> {
        let (since, _) = self.active?;
        let works = |history: &History| {
            if self.leads() {
                history.failure(self.unit, now).is_none()
            } else {
                history.is_proven(self.unit, now)
            }
        };
        let mut report =
            Reach { stalled: self.stall().is_some(), round: self.round(now), ..Reach::default() };
        for (target, history) in &self.targets {
            match target {
                Target::Coordination => report.coordination_fails = !works(history),
                Target::Member(_) if works(history) => report.reached += 1,
                Target::Member(_) => report.unreachable += 1,
            }
        }
        match self.role {
            Role::Leader { .. } => {
                // An outage of ZooKeeper is no fault of the leader, whose other sessions may reconnect after those of a candidate.
                if self.connected_since.is_none_or(|since| now.since(since) < self.unit * FAILS_AFTER) {
                    (report.coordination_fails, report.stalled) = (false, false);
                }
                report.is_impaired().then_some(report)
            }
            // A candidate that has just started probing would appear impaired.
            Role::Candidate { .. } if report.is_impaired() => {
                (now.since(since) >= self.unit * PROVEN_AFTER).then_some(report)
            }
            Role::Candidate { leader_round } => leader_round.map(|_| report),
            Role::Bystander => None,
        }
    }
}
