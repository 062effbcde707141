//! Measures whether the dispatcher serves requests and commits, and whether the loops of other components run.
//!
//! **Invariant:** a stall of the dispatcher is the age of its latest success, computed when it is read. Measurements that stop,
//! for whatever reason, therefore appear as a stall.

mod heartbeats;

use std::sync::Arc;
use std::time::Duration;

use clock::{Instant, SharedClock};
use dispatcher::RunnerSeen;
use failpoints::{Bug, Failpoints};
use proto::level::Feature;
use proto::millis;
use proto::operate::Operations;
use proto::status::{FenceStatus, LogStatus, Stalls};
use proto::task::TaskState;
use proto::{Epoch, NodeId};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

pub(crate) use self::heartbeats::Heartbeats;
use crate::node_state::{NodeState, StateWatch};

/// The interval between requests to the dispatcher, in units of [`reachability`].
const REQUEST_INTERVAL_UNITS: u32 = 2;

/// The minimum interval between empty commits, in units. Each one adds a small segment to the log.
const COMMIT_INTERVAL_UNITS: u32 = 5;

/// The same interval with the embedded keeper. No network can fail there, and lease probes test the disk.
const EMBEDDED_COMMIT_INTERVAL_UNITS: u32 = 60;

/// The time without a response that counts as a stall, in units. By default, this is when the requests of clients time out.
const STALLED_UNITS: u32 = 10;

/// The time without a response after which the leader offers to hand over, in units. It is long because a failover adds to the
/// load of a leader that is only overloaded.
const IMPAIRED_UNITS: u32 = 20;

/// The dispatcher's responses to one round of status requests.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    epoch: Epoch,
    at: Instant,
    pub(crate) log: LogStatus,
    pub(crate) tasks: Vec<(TaskState, u64)>,
    pub(crate) runners: Vec<RunnerSeen>,
    pub(crate) fences: Vec<FenceStatus>,
    pub(crate) operations: Operations,
}

/// The measurements of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Monitor {
    node: NodeId,
    unit: Duration,
    commit_interval: Duration,
    clock: SharedClock,
    failpoints: Failpoints,
    heartbeats: Heartbeats,
    latest: Arc<watch::Sender<Option<Sample>>>,
}

impl Monitor {
    pub(crate) fn new(
        node: NodeId,
        unit: Duration,
        is_embedded: bool,
        clock: SharedClock,
        heartbeats: Heartbeats,
        failpoints: Failpoints,
    ) -> Self {
        let units = if is_embedded { EMBEDDED_COMMIT_INTERVAL_UNITS } else { COMMIT_INTERVAL_UNITS };
        Self {
            node,
            unit,
            commit_interval: unit * units,
            clock,
            failpoints,
            heartbeats,
            latest: Arc::default(),
        }
    }

    /// Takes measurements until the future is dropped.
    pub(crate) async fn run(&self, state: &StateWatch) {
        let requests = async {
            let mut tick = interval(self.unit * REQUEST_INTERVAL_UNITS);
            tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                tick.tick().await;
                let term = state.0.borrow().dispatcher.clone();
                if let Some((epoch, dispatcher)) = term {
                    dispatcher.probe_log(self.commit_interval);
                    self.request(epoch, &dispatcher).await;
                }
            }
        };
        tokio::join!(requests, self.heartbeats.watch(state));
    }

    /// Sends requests through the channel that clients use. Like theirs, the response to `operations` waits until all earlier
    /// changes have committed. The handle applies the deadline.
    async fn request(&self, epoch: Epoch, dispatcher: &dispatcher::Handle) {
        let responses = tokio::join!(
            dispatcher.stats(),
            dispatcher.capacities(),
            dispatcher.fences(),
            dispatcher.operations()
        );
        let (Some((log, tasks)), runners, fences, Ok(operations)) = responses else { return };
        self.latest.send_modify(|latest| {
            if latest.as_ref().is_none_or(|latest| latest.epoch <= epoch) {
                *latest =
                    Some(Sample { epoch, at: self.clock.now(), log, tasks, runners, fences, operations });
            }
        });
    }

    /// Returns a new sample, or the previous one if the dispatcher is too busy to respond `within` that time. Returns `None` if
    /// this node does not lead, or if its dispatcher has never responded or has stopped responding.
    pub(crate) async fn sample(&self, state: &NodeState, within: Duration) -> Option<Sample> {
        let (epoch, dispatcher) = state.dispatcher.as_ref()?;
        let _ = timeout(within, self.request(*epoch, dispatcher)).await;
        if self.stalls(state, Stalls::default()).requests_ms.is_some() {
            return None;
        }
        self.latest.borrow().clone().filter(|sample| sample.epoch == *epoch)
    }

    /// Returns the failures of the `network` probes together with the stalls of this node's components.
    pub(crate) fn stalls(&self, state: &NodeState, network: Stalls) -> Stalls {
        if self.failpoints.injects(Bug::HideStall) {
            return Stalls::default();
        }
        let mut stalls = network;
        let beyond = |span, units: u32| (span >= self.unit * units).then(|| millis(span));
        if let Some((uncommitted, unresponsive_for)) = self.ages(state) {
            stalls.commit_ms = beyond(uncommitted, reachability::FAILS_AFTER);
            stalls.requests_ms = beyond(unresponsive_for, STALLED_UNITS);
        }
        let level = state.view.as_ref().map(|view| view.level);
        let starved = starvation(state.starved_since.map(|since| self.clock.now().since(since)), level);
        for (component, span) in self.components().chain(starved).filter(|(_, span)| !span.is_zero()) {
            stalls
                .components
                .entry(self.node.clone())
                .or_default()
                .insert(component.to_owned(), millis(span));
        }
        stalls
    }

    /// Returns the components that have a heartbeat, each with the duration of its stall, or zero.
    pub(crate) fn components(&self) -> impl Iterator<Item = (&'static str, Duration)> {
        self.heartbeats.stalls()
    }

    /// Returns the time without progress that counts toward a handover, or `None` if this node does not lead.
    pub(crate) fn impaired_for(&self, state: &NodeState) -> Option<Duration> {
        let (uncommitted, unresponsive_for) = self.ages(state)?;
        Some(if unresponsive_for >= self.unit * IMPAIRED_UNITS { unresponsive_for } else { uncommitted })
    }

    /// Returns the time since the log last made progress, and the time since the dispatcher last responded.
    fn ages(&self, state: &NodeState) -> Option<(Duration, Duration)> {
        let ((epoch, dispatcher), now) = (state.dispatcher.as_ref()?, self.clock.now());
        let responded = self.latest.borrow().as_ref().filter(|it| it.epoch == *epoch).map(|it| it.at);
        Some((now.since(dispatcher.progress_at()), now.since(responded.unwrap_or(state.dispatching_since))))
    }
}

/// Returns the status entry for starvation. Earlier releases would report it as a stalled component and recommend a restart, so
/// the cluster's `level` must be known to exclude them.
fn starvation(starved_for: Option<Duration>, level: Option<u32>) -> Option<(&'static str, Duration)> {
    let is_supported = level.is_some_and(|level| Feature::StarvationReports.is_available_at(level));
    starved_for.filter(|_| is_supported).map(|span| (diagnosis::STARVED_COMPONENT, span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starvation_appears_in_the_status_only_from_level_5() {
        let span = Duration::from_secs(3);
        let entry = Some((diagnosis::STARVED_COMPONENT, span));
        for (level, expected) in [(None, None), (Some(4), None), (Some(5), entry)] {
            assert_eq!(starvation(Some(span), level), expected, "{level:?}");
        }
    }
}
