//! The gauges at one point in time.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use coord::LinkState;
use dispatcher::{Gauges, NodeGauge, StallCause};
use instruments::OTHER;
use ordered::CollectMap as _;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use proto::NodeId;
use proto::operate::NodeState as State;
use proto::status::{AbsentNode, LogStatus, Stalls, is_serving};
use proto::vip::LocalPhase;
use quorum::Role;
use vip::impact::Fleet;

use super::{Counters, ListenerKind, Sources, archive, ensemble, tables, workers};
use crate::guard::Mode;
use crate::node_state::NodeState;

/// Upper bound on waiting for the dispatcher. A scrape usually has ten seconds.
const DISPATCHER_WITHIN: Duration = Duration::from_secs(1);

/// States of nodes, as they are exported.
const STATES: [State; 6] =
    [State::Ready, State::Draining, State::Drained, State::Stopping, State::Silent, State::Gone];

/// A metric's name, help text and values. Each value has a label, unless the metric has a single value.
#[derive(Clone, Debug)]
pub(super) struct Gauge {
    pub(super) name: &'static str,
    help: &'static str,
    label: &'static str,
    pub(super) values: Vec<(String, f64)>,
}

/// The gauges that are read on each scrape.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    /// True if this node leads and dispatches tasks.
    pub(super) dispatches: bool,
    pub(super) gauges: Vec<Gauge>,
    /// The schedules whose runs do not start, each with the cause. `None` unless this node leads.
    stalled_schedules: Option<Vec<(String, StallCause)>>,
}

/// Builds a metric with a single value, or with no sample if `value` is `None`.
pub(super) fn one(name: &'static str, help: &'static str, value: Option<f64>) -> Gauge {
    Gauge { name, help, label: "", values: value.map(|value| (String::new(), value)).into_iter().collect() }
}

/// Builds a metric with a value for each value of `label`.
pub(super) fn by<N: ToString>(
    name: &'static str,
    help: &'static str,
    label: &'static str,
    values: impl IntoIterator<Item = (N, f64)>,
) -> Gauge {
    let values = values.into_iter().map(|(name, value)| (name.to_string(), value)).collect();
    Gauge { name, help, label, values }
}

pub(super) fn yes(value: bool) -> f64 {
    f64::from(u8::from(value))
}

#[expect(clippy::cast_precision_loss, reason = "every number is exported as a float")]
pub(super) fn number(value: u64) -> f64 {
    value as f64
}

impl Snapshot {
    /// Reads the node's state, and queries its dispatcher if it has one.
    pub(super) async fn take(sources: &Sources, counters: &Counters) -> Self {
        let published = sources.node_state.snapshot();
        let dispatcher = published.dispatcher.as_ref().map(|(_, handle)| handle.clone());
        let (led, notices, sample) = match &dispatcher {
            Some(dispatcher) => {
                tokio::join!(
                    dispatcher.gauges(DISPATCHER_WITHIN),
                    of_notices(sources, dispatcher),
                    sources.progress.sample(&published, DISPATCHER_WITHIN)
                )
            }
            None => (None, None, None),
        };
        let stalled_schedules = led.as_ref().map(|led| led.stalled_schedules.clone());
        let mut gauges = of_node(sources, &published);
        gauges.extend(tables::gauges(sources, counters, &published, led.as_ref()));
        gauges.extend(
            sources.archive.iter().flat_map(|it| archive::gauges(&it.status(), dispatcher.is_some())),
        );
        if dispatcher.is_some() {
            let absent = published.view.as_ref().map_or(&[][..], |view| view.absent.as_slice());
            gauges.extend(led.iter().flat_map(|led| workers::gauges(&led.workers)));
            gauges.extend(led.into_iter().flat_map(|led| of_leader(&led, absent)));
            gauges.extend(notices);
            gauges.extend(ensemble::gauges(&sources.zookeeper.status().unwrap_or_default()));
            let leader_stalls = sources.leader_stalls.borrow().clone();
            let stalls = sources.progress.stalls(&published, leader_stalls);
            gauges.extend(of_stalls(&stalls, sample.as_ref().map(|sample| &sample.log)));
        }
        Self { dispatches: dispatcher.is_some(), gauges, stalled_schedules }
    }
}

/// Returns the number of undelivered notices of each target, or `None` if the dispatcher does not respond.
async fn of_notices(sources: &Sources, dispatcher: &dispatcher::Handle) -> Option<Gauge> {
    let pending = tokio::time::timeout(DISPATCHER_WITHIN, dispatcher.pending_notices()).await.ok()?.ok()?;
    let targets = sources.targets.borrow().clone().unwrap_or_default();
    let values = targets.keys().map(|name| (name, number(pending.get(name).copied().unwrap_or(0))));
    Some(by(
        "notify_pending",
        "Events that have yet to be delivered to a notification target",
        "target",
        values,
    ))
}

/// Returns the gauges that every node has.
fn of_node(sources: &Sources, published: &NodeState) -> Vec<Gauge> {
    let now = sources.clock.now();
    let view = published.view.as_deref();
    let leads = |view: &quorum::View| matches!(&view.role, Role::Elected(term) if term.lease.holds());
    let connected =
        |view: &quorum::View| view.sessionless.is_none() && matches!(view.link, LinkState::Connected { .. });
    let epoch = view.and_then(|view| view.seen_token).map(|token| number(token.epoch.0));
    let runner = published.runner.as_ref();
    let status = runner.map(|runner| runner.status().borrow().clone());
    let status = status.as_ref();
    let right =
        runner.map(|runner| runner.may_run_until().map_or(0.0, |until| until.since(now).as_secs_f64()));
    let listeners =
        ListenerKind::ALL.map(|entrance| (entrance.into_str(), number(sources.connections.count(entrance))));
    let stalls = sources.stalls.all();
    let stalls = stalls.map(|stalls| (stalls.component(), stalls.take_longest().as_secs_f64()));
    let vips = published.vips.as_ref().map(|vips| Arc::clone(&vips.view().borrow()));
    let held = vips.iter().flat_map(|view| {
        // A disabled service is not supposed to have a holder.
        let enabled = |service| view.config.services.get(service).is_some_and(|service| service.enabled);
        let services = view.own.services.iter().filter(move |(service, _)| enabled(service));
        services.map(|(service, local)| (service.as_str().to_owned(), yes(local.phase == LocalPhase::Held)))
    });
    let standbys = vips.iter().filter(|view| view.leads).flat_map(|view| {
        let fleet = Fleet { config: &view.config, reports: &view.reports, drained: &view.drained };
        view.config
            .services
            .keys()
            .filter_map(move |service| Some((service, number(fleet.standbys(service)? as u64))))
    });
    // Only the leader has a current list of the members.
    let members = view.filter(|view| leads(view)).into_iter().flat_map(|view| &view.members);
    let members: Vec<_> = members.map(|member| &member.node).collect();
    let failsafe =
        diagnosis::failsafe_status(crate::promising::status(&sources.failsafe, published), &members, true);
    vec![
        by("build_info", "Version of the running taskd binary", "version", [(client::net::VERSION, 1.0)]),
        one(
            "leader",
            "1 if this node is the leader and its lease is valid",
            Some(yes(view.is_some_and(leads))),
        ),
        one("epoch", "Latest epoch known to this node", epoch),
        one(
            "coordination_connected",
            "1 if this node is connected to the coordination service and has a session",
            Some(yes(view.is_some_and(connected))),
        ),
        one(
            "rollback_pending",
            "1 from the detection of a cluster state rollback until the cluster resumes",
            Some(yes(view.is_some_and(|view| view.rollback.is_some()))),
        ),
        one(
            "failsafe_active",
            "1 while this node makes or uses promises that keep virtual IPs or tasks without a leader",
            Some(yes(failsafe.active)),
        ),
        one("failsafe_enabled", "1 if failsafe mode is enabled on this node", Some(yes(failsafe.enabled))),
        one(
            "failsafe_ready",
            "1 if this node's virtual IPs, tasks and workers would survive an outage of ZooKeeper",
            Some(yes(failsafe.enabled && failsafe.problem.is_none())),
        ),
        one(
            "right_to_run_seconds",
            "Time until this node terminates its attempts if no leader responds",
            right,
        ),
        one(
            "slots",
            "Maximum number of concurrent attempts on this node",
            status.map(|it| f64::from(it.slots)),
        ),
        one("slots_used", "Number of attempts running on this node", status.map(|it| f64::from(it.running))),
        one(
            "outcomes_spooled",
            "Number of attempt results not yet acknowledged by a leader",
            status.map(|it| number(it.unacknowledged as u64)),
        ),
        one(
            "output_bytes",
            "Size of the output of finished attempts stored on this node",
            status.map(|it| number(it.output_bytes)),
        ),
        by("connections", "Number of open connections", "listener", listeners),
        by(
            "stall_seconds_max",
            "Longest time that a component blocked a thread since the last scrape",
            "component",
            stalls,
        ),
        by(
            "component_stalled_seconds",
            "Time for which the main loop of a component has not run",
            "component",
            sources.progress.components().map(|(name, stall)| (name, stall.as_secs_f64())),
        ),
        by(
            "certificate_expiry_timestamp_seconds",
            "Expiration time of the certificate",
            "use",
            [("node", sources.encryption.expires_ms()), ("http", sources.encryption.http_expires_ms())]
                .into_iter()
                .filter_map(|(used_for, ms)| Some((used_for, number(ms? / 1_000)))),
        ),
        one(
            "access_open",
            "1 if any client that can reach this node has full access",
            Some(yes(*sources.gate.mode() == Mode::Open)),
        ),
        by("vip_held", "1 if this node holds the addresses of the service", "service", held),
        by(
            "vip_standbys",
            "Number of healthy nodes that could take over a held service",
            "service",
            standbys,
        ),
        by(
            "token_expiry_timestamp_seconds",
            "Earliest expiration time among the secrets of the token that clients use on this node",
            "token",
            token_expiries(sources),
        ),
    ]
}

/// Returns the earliest expiry among the secrets of each token that are in use, in Unix seconds.
fn token_expiries(sources: &Sources) -> BTreeMap<String, f64> {
    let (mut expiries, now_ms) = (BTreeMap::new(), sources.clock.wall().0);
    for secret in sources.gate.secrets().into_iter().filter(|secret| proto::token::is_in_use(secret, now_ms))
    {
        let Some(seconds) = secret.expires_ms.map(|ms| number(ms / 1_000)) else { continue };
        let earliest = expiries.entry(secret.token).or_insert(seconds);
        *earliest = seconds.min(*earliest);
    }
    expiries
}

/// Returns the gauges that only the leader has.
fn of_leader(led: &Gauges, absent: &[AbsentNode]) -> Vec<Gauge> {
    let states = states(&led.nodes, absent);
    let nodes = STATES.map(|state| {
        let count = states.values().filter(|known| **known == state).count();
        (state.as_str(), number(count as u64))
    });
    let since_success = led.since_success.iter();
    let since_success = since_success.map(|(name, ticks)| (name.as_deref().unwrap_or(OTHER), number(*ticks)));
    vec![
        by(
            "tasks",
            "Number of tasks in the cluster",
            "state",
            led.tasks.iter().map(|(state, count)| (state, number(*count))),
        ),
        one(
            "queue_oldest_seconds",
            "Wait time of the oldest task that is waiting for a slot or an eligible node",
            Some(led.queue_oldest.as_secs_f64()),
        ),
        one(
            "tasks_without_node",
            "Number of queued tasks that no available node can run",
            Some(number(led.tasks_without_node)),
        ),
        one(
            "workflows_suspended",
            "Number of workflows whose decisions keep failing",
            Some(number(led.suspended_workflows)),
        ),
        one("log_live_bytes", "Size of the live records in the task log", Some(number(led.log.live_bytes))),
        one("log_budget_bytes", "Maximum size of the task log", Some(number(led.log.budget_bytes))),
        by("nodes", "Number of nodes in the cluster", "state", nodes),
        by(
            "node_unfit",
            "1 if the node sends heartbeats but receives no tasks because it has a fault or is \
             quarantined",
            "node",
            led.nodes.iter().map(|node| (&node.node, yes(node.unhealthy))),
        ),
        one("paused", "1 if an operator has paused the cluster", Some(yes(led.paused))),
        by(
            "schedule_ticks_since_success",
            "Number of failed, skipped or stalled ticks since the last successful run",
            "schedule",
            since_success,
        ),
    ]
}

/// Returns the gauges for the leader's failures. They do not depend on a response from its dispatcher, which may be what is stalled.
pub(super) fn of_stalls(stalls: &Stalls, log: Option<&LogStatus>) -> Vec<Gauge> {
    let coordination_ms = stalls.coordination.as_ref().map(|failure| failure.for_ms);
    vec![
        one(
            "dispatcher_serving",
            "1 if the dispatcher responds to requests and commits changes",
            Some(yes(is_serving(log, Some(stalls)))),
        ),
        one(
            "log_stalled_seconds",
            "Time for which the task log has not committed, or large requests to the coordination \
             service have been failing",
            Some(number(stalls.commit_ms.max(coordination_ms).unwrap_or(0)) / 1_000.0),
        ),
        one(
            "members_unreachable",
            "Number of members that the leader cannot reach, or that cannot reach the leader",
            Some(number(stalls.members.len() as u64)),
        ),
    ]
}

/// Returns the state of each node. A node that disappeared without being stopped counts as silent, like an unresponsive member,
/// because the coordination service soon drops a crashed member.
pub(super) fn states(known: &[NodeGauge], absent: &[AbsentNode]) -> BTreeMap<NodeId, State> {
    let of_absent = |stopped| if stopped { State::Gone } else { State::Silent };
    let mut states: BTreeMap<NodeId, State> =
        absent.iter().map(|absent| (absent.node.clone(), of_absent(absent.stopped))).collect_map();
    for NodeGauge { node, state, drained, attempts, .. } in known {
        let state = match state {
            // The operator drained the node, so its absence is expected.
            State::Gone if *drained => State::Gone,
            State::Gone => match states.get(node) {
                Some(state) => *state,
                None => of_absent(*attempts == 0),
            },
            state => *state,
        };
        states.insert(node.clone(), state);
    }
    states
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Gauge { name, help, label, values } in &self.gauges {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (value_of_label, value) in values {
                if label.is_empty() {
                    metric.encode_gauge(value)?;
                } else {
                    metric.encode_family(&[(*label, value_of_label.as_str())])?.encode_gauge(value)?;
                }
            }
        }
        if let Some(stalled) = &self.stalled_schedules {
            let help = "1 if the schedule is stalled";
            let mut metric = encoder.encode_descriptor("schedule_stalled", help, None, MetricType::Gauge)?;
            for (name, cause) in stalled {
                metric
                    .encode_family(&[("schedule", name.as_str()), ("cause", <&str>::from(cause))])?
                    .encode_gauge(&1.0)?;
            }
        }
        Ok(())
    }
}
