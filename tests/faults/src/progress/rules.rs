//! The rules that compare the record of a case with the oracle's expectation. No IO.

use std::fmt;

use super::case::{Case, Mode, Peer};
use super::oracle::{Expectation, Path};
use super::record::{Record, Status, Task};
use super::user::Work;

/// Seconds within which work has to start, and after which a stall has to show in the status.
const PROGRESS_S: f64 = 20.0;
/// The bound for work if half of the leader's packets to or from ZooKeeper are lost. The leader tolerates
/// two suspensions of up to 6 s, and its session may then have to expire.
const LOSSY_PROGRESS_S: f64 = 30.0;
/// Seconds without a commit after which the status reports a stall.
const STALL_S: f64 = 5.0;
/// Seconds after the fence within which a dead node's task has to run again: the expiry of its session, one more session timeout
/// as the leader's margin, the drift, and a handover.
const AFTER_FENCE_S: f64 = 15.0;
/// Handovers without which the case of the dead node shows nothing.
const HANDOVERS_MIN: usize = 2;

/// A guarantee that a case checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// If a working leader is possible, submitted work starts within 20 s, or 30 s under heavy packet loss.
    Progress,
    /// After a stall of 20 s, no node reports `HEALTHY`, unless a leader with a lossy link has just begun.
    Status,
    /// Attempts and terms do not overlap, and acknowledged tasks succeed.
    Safety,
    /// No task is killed on a node that a working leader could reach, or while all nodes reach each other.
    Survival,
    /// The number of leader changes is bounded.
    Stability,
    /// After the fault, the cluster is healthy and every node takes work.
    Recovery,
    /// A dead node's task runs again soon after the fence, however often the leader changes.
    Fence,
    /// A node that the others reject is no candidate and starts no tasks.
    Exclusion,
}

/// A broken rule, with the evidence.
#[derive(Clone, Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}

/// The inputs of the rules.
pub(super) struct Rules<'a> {
    pub(super) case: Case,
    pub(super) expected: &'a Expectation,
    pub(super) record: &'a Record,
    pub(super) fence_s: f64,
    /// Returns the seconds that the machine itself lost between two times.
    pub(super) lost: &'a dyn Fn(f64, f64) -> f64,
}

impl Rules<'_> {
    /// Returns the first violation of each rule, with the number of further ones.
    pub(super) fn check(&self) -> Vec<Violation> {
        let found = [
            (Rule::Progress, self.progress()),
            (Rule::Status, self.status()),
            (Rule::Safety, self.record.unsafe_events.clone()),
            (Rule::Survival, self.survival()),
            (Rule::Stability, self.stability()),
            (Rule::Fence, self.fence()),
            (Rule::Exclusion, self.exclusion()),
        ];
        let first = |(rule, texts): (Rule, Vec<String>)| {
            let more =
                if texts.len() > 1 { format!(" (and {} more)", texts.len() - 1) } else { String::new() };
            Some(Violation { rule, text: format!("{}{more}", texts.first()?) })
        };
        found.into_iter().filter_map(first).collect()
    }

    /// Returns whether more than `limit_s` of the fault passed between two times, beyond what the machine lost.
    fn exceeds(&self, from: f64, to: f64, limit_s: f64) -> bool {
        let to = to.min(self.record.healed);
        to - from > limit_s && to - from > limit_s + (self.lost)(from, to)
    }

    /// Returns whether the link between a node and ZooKeeper loses half of its packets.
    fn is_lossy(&self, node: Peer) -> bool {
        let links = [(node, Peer::ZooKeeper), (Peer::ZooKeeper, node)];
        matches!(self.case, Case::Network(_, _, Mode::Loss))
            && links.iter().any(|link| self.case.flows().contains(link))
    }

    fn progress(&self) -> Vec<String> {
        let stall_s = if self.is_lossy(Peer::Leader) { LOSSY_PROGRESS_S } else { PROGRESS_S };
        let late = self.record.stream().filter(|_| !self.expected.leaders.is_empty()).filter_map(|task| {
            let limit_s = stall_s + if self.awaits_fence(task) { self.fence_s } else { 0.0 };
            if self.exceeds(task.submitted, self.record.resumed(task), stall_s) {
                Some(format!("no task of this size started within {stall_s} s of {task}"))
            } else {
                self.exceeds(task.submitted, task.started(), limit_s)
                    .then(|| format!("no start within {limit_s} s of {task}"))
            }
        });
        late.collect()
    }

    /// Returns whether the task was assigned to a node that may have started it and cannot report that. Placing it elsewhere
    /// before the fence would risk an overlap. A node that is silent throughout has to be avoided after 20 s.
    fn awaits_fence(&self, task: &Task) -> bool {
        Peer::NODES.into_iter().zip(self.expected.heartbeats).any(|(node, heartbeats)| {
            let is_excused =
                heartbeats == Path::Unreliable || heartbeats == Path::Broken && task.submitted < PROGRESS_S;
            is_excused && task.attempts.iter().any(|(assigned, _)| assigned == node.name())
        })
    }

    fn status(&self) -> Vec<String> {
        let healthy = self.record.statuses.iter().filter(|status| status.is_healthy);
        let wrong = healthy.filter(|status| !self.follows_opening(status)).filter_map(|status| {
            let stalled = self.record.stream().find(|task| {
                self.record.resumed(task) > status.received
                    && self.exceeds(task.submitted, status.requested, PROGRESS_S)
            })?;
            Some(format!(
                "{} reported HEALTHY at {:.1} s, although no task of this size had started since {stalled}",
                status.node, status.requested
            ))
        });
        wrong.collect()
    }

    /// Returns whether a new leader had just opened the task log over a lossy link. That is a commit, and the
    /// leader cannot know yet that the next ones will fail.
    fn follows_opening(&self, status: &Status) -> bool {
        let follows = |opened: f64| opened <= status.received && status.requested < opened + STALL_S;
        self.record.openings.iter().any(|(node, opened)| self.is_lossy(*node) && follows(*opened))
    }

    fn long_tasks(&self) -> impl Iterator<Item = &Task> {
        self.record.tasks.iter().filter(|task| task.work == Work::Long)
    }

    fn survival(&self) -> Vec<String> {
        let is_reached = |name: &str| {
            self.expected.is_connected || self.expected.reached.iter().any(|node| node.name() == name)
        };
        let killed = self
            .record
            .tasks
            .iter()
            .filter(|task| task.runs.iter().any(|run| !run.finished && is_reached(&run.node)));
        killed.map(|task| format!("a task was killed on a reachable node: {task}")).collect()
    }

    fn stability(&self) -> Vec<String> {
        let (count, changes) = (self.record.changes.len(), self.record.successions());
        match self.expected.changes_max {
            Some(max) if count > max => {
                vec![format!("{count} leader changes, at most {max} allowed: {changes}")]
            }
            None if count < HANDOVERS_MIN => vec![format!("only {count} requested handovers took place")],
            _ => Vec::new(),
        }
    }

    fn fence(&self) -> Vec<String> {
        let limit_s = self.fence_s + AFTER_FENCE_S;
        let orphans = self.long_tasks().filter(|task| self.case == Case::Dead && task.node == Peer::Follower);
        let late = orphans.filter(|task| {
            self.exceeds(0.0, task.runs.get(1).map_or(f64::INFINITY, |run| run.started), limit_s)
        });
        late.map(|task| format!("the dead node's task did not run again within {limit_s} s: {task}"))
            .collect()
    }

    fn exclusion(&self) -> Vec<String> {
        if !matches!(self.case, Case::Denied | Case::NoCertificate) {
            return Vec::new();
        }
        let rejected = Peer::Leader.name();
        let is_late = |at: f64| at < self.record.healed && self.exceeds(0.0, at, PROGRESS_S);
        let statuses = self.record.statuses.iter().filter(|status| is_late(status.requested));
        let electable =
            statuses.filter(|status| status.electable.iter().any(|node| node == rejected)).map(|status| {
                format!(
                    "{rejected} is the leader or a candidate at {:.1} s, according to {}",
                    status.requested, status.node
                )
            });
        let tasks = self.record.tasks.iter();
        let started =
            tasks.filter(|task| task.runs.iter().any(|run| run.node == rejected && is_late(run.started)));
        electable.chain(started.map(|task| format!("{rejected} still starts tasks: {task}"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::oracle::expect;
    use super::super::record::Run;
    use super::*;

    fn task(work: Work, node: Peer, submitted: f64, started: f64) -> Task {
        let run = Run { node: "n3".to_owned(), started, last_seen: started, finished: true };
        let attempts = vec![(node.name().to_owned(), String::new())];
        Task {
            name: String::new(),
            work,
            node,
            via: node,
            submitted,
            acknowledged: Ok(0.0),
            runs: vec![run],
            attempts,
        }
    }

    fn status(at: f64, electable: &str) -> Status {
        let (node, electable) = ("n2".to_owned(), vec![electable.to_owned()]);
        Status { node, requested: at, received: at, is_healthy: true, electable, summary: String::new() }
    }

    fn broken(name: &str, record: Record, lost_s: f64) -> Vec<Rule> {
        let (case, record) = (Case::named(name).unwrap(), Record { healed: 50.0, ..record });
        let rules =
            Rules { case, expected: &expect(case), record: &record, fence_s: 30.0, lost: &|_, _| lost_s };
        rules.check().iter().map(|violation| violation.rule).collect()
    }

    fn of(tasks: &[Task]) -> Record {
        Record { tasks: tasks.to_vec(), ..Record::default() }
    }

    #[test]
    fn a_stall_is_a_violation_unless_the_machine_was_paused_or_no_leader_is_possible() {
        let stalled =
            of(&[task(Work::Large, Peer::Third, 1.0, 23.0), task(Work::Small, Peer::Third, 2.0, 2.0)]);
        assert_eq!(broken("leader-zookeeper/out/mtu", stalled.clone(), 1.0), [Rule::Progress]);
        assert_eq!(broken("leader-zookeeper/out/mtu", stalled.clone(), 3.0), []);
        for (at, expected) in [(20.0, &[][..]), (22.0, &[Rule::Status]), (24.0, &[])] {
            let record = Record { statuses: vec![status(at, "n1")], ..stalled.clone() };
            assert_eq!(broken("nodes-zookeeper/out/mtu", record, 0.0), expected, "{at}");
        }
    }

    #[test]
    fn heavy_loss_extends_the_bound_and_excuses_the_start_of_a_term() {
        let stalled = |until| of(&[task(Work::Large, Peer::Third, 1.0, until)]);
        assert_eq!(broken("leader-host/out/loss", stalled(30.0), 0.0), []);
        assert_eq!(broken("leader-host/out/loss", stalled(32.0), 0.0), [Rule::Progress]);
        assert_eq!(broken("follower-follower/both/loss", stalled(30.0), 0.0), [Rule::Progress]);
        let wrong = &[Rule::Status][..];
        for (case, at, expected) in [
            ("nodes-zookeeper/in/loss", 24.0, wrong),
            ("nodes-zookeeper/in/loss", 29.0, &[]),
            ("nodes-zookeeper/in/loss", 30.5, wrong),
            ("nodes-zookeeper/in/drop", 29.0, wrong),
            ("leader-zookeeper/in/loss", 29.0, wrong),
        ] {
            let (statuses, openings) = (vec![status(at, "n1")], vec![(Peer::Follower, 25.0)]);
            assert_eq!(
                broken(case, Record { statuses, openings, ..stalled(31.0) }, 0.0),
                expected,
                "{case} {at}"
            );
        }
    }

    #[test]
    fn only_an_early_start_on_a_silent_node_may_wait_for_the_fence() {
        let waits = |at| {
            of(&[task(Work::Small, Peer::Follower, at, at + 25.0), task(Work::Small, Peer::Third, at, at)])
        };
        assert_eq!(broken("follower-nodes/both/drop", waits(1.0), 0.0), []);
        assert_eq!(broken("follower-nodes/both/drop", waits(21.0), 0.0), [Rule::Progress]);
        assert_eq!(broken("follower-nodes/in/firewall", waits(1.0), 0.0), [Rule::Progress]);
    }

    #[test]
    fn kills_and_leader_changes_are_compared_with_the_oracle() {
        let mut killed = task(Work::Long, Peer::Follower, -1.0, -1.0);
        killed.runs[0] = Run { node: "n2".to_owned(), started: -1.0, last_seen: 30.0, finished: false };
        let record =
            |changes| Record { changes: vec![("n3".to_owned(), 9.0); changes], ..of(&[killed.clone()]) };
        assert_eq!(broken("leader-follower/both/drop", record(2), 0.0), [Rule::Survival]);
        assert_eq!(broken("leader-follower/both/drop", record(3), 0.0), [Rule::Survival, Rule::Stability]);
        assert_eq!(broken("nodes-zookeeper/both/drop", record(1), 0.0), [Rule::Survival]);
        assert_eq!(broken("follower-nodes/both/drop", record(0), 0.0), []);
        assert_eq!(broken("follower-nodes/both/drop", record(1), 0.0), [Rule::Stability]);
        assert_eq!(broken("power/follower/handovers", record(5), 0.0), [Rule::Fence]);
    }

    #[test]
    fn a_denied_node_has_to_withdraw() {
        for (at, electable, expected) in
            [(5.0, "n1", &[][..]), (25.0, "n2", &[]), (25.0, "n1", &[Rule::Exclusion])]
        {
            let record = Record { statuses: vec![status(at, electable)], ..Record::default() };
            assert_eq!(broken("tls/leader/denied", record, 0.0), expected);
        }
    }
}
