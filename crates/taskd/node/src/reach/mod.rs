//! Measures whether this node could do the work of a leader. Runs the probes that [`reachability`] schedules, and passes the results
//! to the election and to the status.

mod probes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::{Instant, SharedClock};
use coord::LinkState;
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use ordered::CollectMap as _;
use proto::NodeId;
use proto::millis;
use proto::status::{ProbeFailure, Stalls};
use quorum::{Member, Readiness, View};
use reachability::{ClaimCheck, Monitor, Probe, Role, Target};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use self::probes::{CoordinationProbe, MemberProbe};
use crate::guard::{Gate, Mode};
use crate::node_state::StateWatch;
use crate::outage::OutageProbe;
use crate::progress;

/// The number of loop iterations per time unit of [`reachability`].
const TURNS_PER_UNIT: u32 = 4;

/// The interval, in units, at which a candidate reads the members, and the leader of a large cluster reads the heartbeats.
const REFRESH: u32 = 2;

/// Result of work that ran concurrently with the loop.
enum Done {
    Probed(Probe, Result<(), String>),
    /// The probe of the [`ClaimCheck`].
    Checked(Result<(), String>),
    /// The nodes whose heartbeats are missing.
    Silent(Vec<NodeId>),
}

/// The task that measures this node's connections.
#[derive(Debug)]
pub(crate) struct Prober {
    pub(crate) unit: Duration,
    pub(crate) node_state: StateWatch,
    pub(crate) gate: Gate,
    pub(crate) clock: SharedClock,
    pub(crate) members: MemberProbe,
    pub(crate) coordination: CoordinationProbe,
    /// Receives the failures of the probes that this node sends as the leader.
    pub(crate) stalls: watch::Sender<Stalls>,
    pub(crate) progress: progress::Monitor,
    pub(crate) outage: OutageProbe,
}

impl Prober {
    /// Probes until `stop` is cancelled, or the node begins to stop.
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.measure() => {}
            () = self.outage.run() => {}
            () = self.progress.run(&self.node_state) => {}
        }
        self.coordination.close().await;
    }

    async fn measure(&self) {
        let (mut monitor, mut check) = (Monitor::new(self.unit), ClaimCheck::new(self.unit));
        let mut work: FuturesUnordered<BoxFuture<'_, Done>> = FuturesUnordered::new();
        let mut turns = tokio::time::interval(self.unit / TURNS_PER_UNIT);
        let (mut silent, mut refresh_at) = (Vec::new(), Instant::default());
        let mut logged = Stalls::default();
        loop {
            tokio::select! {
                biased;
                Some(done) = work.next() => {
                    match done {
                        Done::Probed(probe, result) => monitor.finished(probe, result),
                        Done::Checked(result) => self.checked(&mut check, result),
                        Done::Silent(nodes) => silent = nodes,
                    }
                    if !work.is_empty() {
                        continue;
                    }
                }
                _ = turns.tick() => turns.reset_after(clock::until_tick(self.clock.now(), turns.period())),
            }
            let (state, now) = (self.node_state.snapshot(), self.clock.now());
            if state.ending.is_some() {
                return;
            }
            let (Some(view), Some(quorum)) = (&state.view, &state.quorum) else { continue };
            let (role, members) = (role(self.progress.impaired_for(&state), view), self.others(view));
            let connected_since = match view.link {
                LinkState::Connected { since, .. } => Some(since),
                LinkState::Disconnected { .. } | LinkState::Ended(_) => None,
            };
            monitor.set_starved(state.starved_since.is_some());
            monitor.observe(role, &members.keys().copied().collect::<Vec<_>>(), connected_since, now);
            check.observe(view.leader.as_ref().map(|leader| leader.epoch.0), now);
            // A probe during an outage of ZooKeeper would delay the election that follows it.
            if matches!(role, Role::Candidate { .. }) && connected_since.is_some() && check.start(now) {
                work.push(self.coordination.run(state.hosts.clone()).map(Done::Checked).boxed());
            }
            quorum.set_slow_link(check.fails());
            if !monitor.is_active() && !check.is_active() {
                self.coordination.close().await;
            }

            if refresh_at <= now {
                refresh_at = now + self.unit * REFRESH;
                match &state.dispatcher {
                    Some((_, dispatcher)) if monitor.is_sampling() => {
                        work.push(self.silent(dispatcher.clone()).boxed());
                    }
                    // Only the leader watches the members.
                    None if monitor.report(now).is_some()
                        || matches!(role, Role::Candidate { leader_round: Some(_) }) =>
                    {
                        quorum.refresh();
                    }
                    _ => silent.clear(),
                }
            }
            let suspects = members.values().filter(|member| silent.contains(&member.node));
            for probe in monitor.due(&suspects.map(|member| member.sequence).collect::<Vec<_>>(), now) {
                let probing = match probe.target {
                    Target::Coordination => self.coordination.run(state.hosts.clone()).boxed(),
                    Target::Member(sequence) => {
                        let member = members.get(&sequence).copied().cloned();
                        async move { self.members.run(&member.ok_or("the node has left the cluster")?).await }
                            .boxed()
                    }
                };
                work.push(probing.map(|result| Done::Probed(probe, result)).boxed());
            }
            quorum.report(monitor.report(now));
            let network = stalls(&monitor, &members, now);
            self.stalls.send_replace(network.clone());
            let stalls = self.progress.stalls(&state, network);
            log_new(&logged, &stalls);
            logged = stalls;
        }
    }

    fn checked(&self, check: &mut ClaimCheck, result: Result<(), String>) {
        if let (Err(error), false) = (&result, check.fails()) {
            tracing::warn!(
                error,
                "large requests to ZooKeeper are failing; this node will delay claiming leadership"
            );
        }
        check.finished(result.is_ok(), self.clock.now());
    }

    /// Returns the other members by their sequence numbers. Leaves out those that are excluded, or that this node denies.
    fn others<'a>(&self, view: &'a Arc<View>) -> BTreeMap<u64, &'a Member> {
        let denied = match &*self.gate.mode() {
            Mode::File(_, rules) => rules.denied_certificates(),
            Mode::Open | Mode::Private => Default::default(),
        };
        let is_excluded =
            |member: &Member| view.exclusions.others.iter().any(|it| it.address == member.address);
        let others = view.members.iter().filter(|member| {
            member.node != view.node
                && !is_excluded(member)
                && !denied.contains(&member.node.as_str().to_ascii_lowercase())
        });
        others.map(|member| (member.sequence, member)).collect_map()
    }

    async fn silent(&self, dispatcher: dispatcher::Handle) -> Done {
        let within = self.unit * REFRESH;
        let runners = tokio::time::timeout(within, dispatcher.capacities()).await.unwrap_or_default();
        let silent =
            runners.into_iter().filter(|runner| runner.last_seen.is_none_or(|last_seen| last_seen > within));
        Done::Silent(silent.map(|runner| runner.node).collect())
    }
}

/// Logs the failures that are new.
fn log_new(before: &Stalls, stalls: &Stalls) {
    for (node, failure) in stalls.members.iter().filter(|(node, _)| !before.members.contains_key(*node)) {
        tracing::warn!(%node, error = failure.error, "the leader cannot reach a member");
    }
    if let (None, Some(failure)) = (&before.coordination, &stalls.coordination) {
        tracing::warn!(error = failure.error, "large requests to the coordination service are failing");
    }
    if before.commit_ms.is_none() && stalls.commit_ms.is_some() {
        tracing::warn!("task log commits are stalled");
    }
    if before.requests_ms.is_none() && stalls.requests_ms.is_some() {
        tracing::warn!("the dispatcher is not responding to requests");
    }
}

fn role(impaired_for: Option<Duration>, view: &View) -> Role {
    if let Some(uncommitted_for) = impaired_for {
        Role::Leader { uncommitted_for }
    } else if view.obstacle.is_some() || view.readiness != Readiness::Ready {
        Role::Bystander
    } else {
        // A former leader is briefly not a candidate after its handover, but must retain its report.
        let leader = view
            .leader
            .as_ref()
            .filter(|leader| leader.node != view.node)
            .and_then(|leader| view.reports.get(&leader.node));
        let leader_round =
            leader.filter(|report| report.is_impaired() && view.candidates.contains(&view.node));
        Role::Candidate { leader_round: leader_round.map(|report| report.round) }
    }
}

fn stalls(monitor: &Monitor, members: &BTreeMap<u64, &Member>, now: Instant) -> Stalls {
    let mut stalls = Stalls::default();
    for (target, span, error) in monitor.failures(now) {
        let mut failure = ProbeFailure::default();
        (failure.for_ms, failure.error) = (millis(span), error.to_owned());
        match target {
            Target::Coordination => stalls.coordination = Some(failure),
            Target::Member(sequence) => {
                stalls.members.extend(members.get(&sequence).map(|member| (member.node.clone(), failure)));
            }
        }
    }
    stalls
}
