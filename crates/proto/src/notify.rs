//! Notifications: the events that operators subscribe to, and the notices that wait in the task log for delivery.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{NodeId, TaskId};

/// The maximum number of notification targets in a cluster.
pub const TARGETS_MAX: usize = 200;

/// The subject of a notice that represents events of different subjects.
pub const VARIOUS: &str = "multiple subjects";

/// The name of the event that a run is waiting for an approval. Its notices have the type [`Event::Late`].
pub const APPROVAL: &str = "approval";

/// The default events of every target except a ping, in addition to [`APPROVAL`].
pub const RUN_EVENTS: [Event; 5] =
    [Event::Failed, Event::Recovered, Event::Missed, Event::Late, Event::Overlong];

/// The type of an event that a target can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A run finished unsuccessfully and was not cancelled.
    Failed,
    /// A run succeeded after the previous run of its schedule or job had failed.
    Recovered,
    /// A run succeeded.
    Succeeded,
    /// A scheduled command succeeded and printed output.
    Output,
    /// A tick of a schedule was skipped, or a successful run has skipped nodes.
    Missed,
    /// A scheduled run has not started in time.
    Late,
    /// A run has exceeded its `warn_after` duration.
    Overlong,
    /// A node stopped responding without a graceful shutdown.
    NodeLost,
    /// A lost node is responding again.
    NodeReturned,
    /// A virtual IP moved to another node, or has no node.
    VipMoved,
}

impl Event {
    /// All events.
    pub const ALL: [Self; 10] = [
        Self::Failed,
        Self::Recovered,
        Self::Succeeded,
        Self::Output,
        Self::Missed,
        Self::Late,
        Self::Overlong,
        Self::NodeLost,
        Self::NodeReturned,
        Self::VipMoved,
    ];

    /// Returns the name of the event, as configured and serialized.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Recovered => "recovered",
            Self::Succeeded => "succeeded",
            Self::Output => "output",
            Self::Missed => "missed",
            Self::Late => "late",
            Self::Overlong => "overlong",
            Self::NodeLost => "node_lost",
            Self::NodeReturned => "node_returned",
            Self::VipMoved => "vip_moved",
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A lasting state that a target can subscribe to. Its notices have the event `Failed` when it begins, and `Recovered` when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The oldest waiting task of a kind is too old.
    Backlog,
    /// Most attempts of a kind fail.
    Failing,
    /// The cluster is degraded.
    Degraded,
}

impl Condition {
    /// All conditions.
    pub const ALL: [Self; 3] = [Self::Backlog, Self::Failing, Self::Degraded];

    /// Returns the name of the event that reports the beginning of the condition.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Backlog => "backlog",
            Self::Failing => "failing",
            Self::Degraded => "degraded",
        }
    }

    /// Returns the configuration key that subscribes to the condition.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Backlog => "backlog_after",
            Self::Failing => "failing_after",
            Self::Degraded => "degraded_after",
        }
    }

    /// Returns the route's threshold in milliseconds, or `None` if the route does not subscribe to the condition.
    pub const fn after_ms(self, route: &Route) -> Option<u64> {
        match self {
            Self::Backlog => route.backlog_after_ms,
            Self::Failing => route.failing_after_ms,
            Self::Degraded => route.degraded_after_ms,
        }
    }

    /// Returns the conditions that a route subscribes to.
    pub fn of(route: &Route) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |condition| condition.after_ms(route).is_some())
    }
}

/// The events that one target receives. A pattern is a name, or a prefix followed by `*`.
///
/// If there are no patterns, the target receives the events of all schedules, jobs and tasks on all nodes. Otherwise it receives
/// those of the tasks that match any pattern. Patterns do not apply to the events of nodes and virtual IPs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The types of events.
    pub events: BTreeSet<Event>,
    /// Patterns for the names of schedules.
    #[serde(default)]
    pub schedules: Vec<String>,
    /// Patterns for the names of jobs.
    #[serde(default)]
    pub jobs: Vec<String>,
    /// Patterns for the kinds of any tasks other than steps.
    #[serde(default)]
    pub kinds: Vec<String>,
    /// The time after which a scheduled run or a step that has not started is late, in milliseconds.
    pub late_after_ms: u64,
    /// Whether notices include the end of the command's output.
    #[serde(default)]
    pub output: bool,
    /// A checksum of the target's delivery settings, by which `config diff` detects a change.
    #[serde(default)]
    pub delivery_checksum: u32,
    /// The age from which the backlog of a kind is reported, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog_after_ms: Option<u64>,
    /// The period over which a kind must mostly fail to be reported, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_after_ms: Option<u64>,
    /// The time after which a degraded cluster is reported, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub degraded_after_ms: Option<u64>,
    /// Whether the target receives [`APPROVAL`], unless that follows from `events`. A default route is thus stored as in release 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<bool>,
}

impl Route {
    /// Returns true if the target receives [`APPROVAL`].
    pub fn wants_approvals(&self) -> bool {
        self.approval.unwrap_or_else(|| RUN_EVENTS.iter().all(|event| self.events.contains(event)))
    }
}

/// An event that has yet to be delivered to one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// A number that identifies the notice, also when its delivery is repeated. It increases with time.
    pub id: u64,
    /// The type of the event.
    pub event: Event,
    /// The time of the event according to the leader's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// The number of events that the notice represents. If it is above 1, the other fields describe the latest one.
    pub count: u64,
    /// The affected object, such as `schedule nightly`, `job backup`, `task NAME`, `node n2` or `virtual IP web`.
    pub subject: String,
    /// The cause or a description, as a sentence without a final period. It can contain text from users.
    pub reason: String,
    /// The affected task or run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// The affected schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The affected job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The affected virtual IP service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The affected node, the node of the failed attempt, or the new holder of the virtual IP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The end of the command's output, if the target requests it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// The condition whose beginning the notice reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<Condition>,
    /// Checksums of the mail recipients that have yet to receive the notice, if others have received it. Release 0.3 ignores
    /// this field and repeats the mail for all recipients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deferred: Vec<u32>,
    /// The ID that the latest merged event would have had as a notice of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merged_id: Option<u64>,
    /// Whether the notice reports that a run is waiting for an approval.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_approval: bool,
}

impl Notice {
    /// Returns the position of the latest event among those of the target. Unlike `at_ms`, it depends on no clock.
    pub fn order(&self) -> u64 {
        self.merged_id.unwrap_or(self.id)
    }

    /// Returns the name of the event in messages.
    pub fn name(&self) -> &'static str {
        if self.is_approval {
            APPROVAL
        } else {
            self.condition.map_or(self.event.as_str(), Condition::as_str)
        }
    }

    /// Removes the output, and records that in the reason.
    pub fn omit_output(&mut self) {
        if self.output.take().is_some() {
            self.reason.push_str(" [output omitted]");
        }
    }
}

/// The time before a certificate's expiry at which warnings begin, in milliseconds (14 days).
pub const EXPIRY_WARNING_MS: u64 = 14 * 86_400_000;

/// The expiry of a certificate chain that is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// The name of the certificate in messages, such as `certificate of n1`.
    pub subject: String,
    /// The time of the expiry, in Unix milliseconds.
    pub expires_ms: u64,
    /// Instructions for the renewal.
    pub hint: String,
}

/// The error of a target's latest delivery or test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryError {
    /// The [`Route::delivery_checksum`] of the settings that have failed.
    pub checksum: u32,
    /// A description without credentials.
    pub message: String,
    /// The reason without names and addresses, which readers may see.
    pub summary: Option<String>,
    /// The time since which deliveries have been failing, in Unix milliseconds.
    pub since_ms: Option<u64>,
    /// A description of the recipients that the mail server has rejected permanently.
    pub rejection: Option<String>,
}

/// The state of a target in the task log, which outlasts the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetState {
    /// The number of undelivered notices, which are stored separately.
    #[serde(skip)]
    pub pending: u64,
    /// The error, unless a later delivery or test has succeeded.
    pub error: Option<DeliveryError>,
    /// The number of events that were discarded before all recipients had received them.
    pub discarded: u64,
    /// The time at which the latest of them was discarded, in Unix milliseconds.
    pub discarded_ms: Option<u64>,
}

/// The delivery state of a notification target, as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetStatus {
    /// The name of the target.
    pub name: String,
    /// The delivery method, such as `webhook`, `slack`, `ping` or `email`.
    pub method: String,
    /// The names of the events that the target receives.
    pub events: Vec<String>,
    /// The number of notices that have yet to be delivered.
    pub pending: u64,
    /// The time of the current leader's latest successful delivery, in Unix milliseconds.
    #[serde(default)]
    pub delivered_ms: Option<u64>,
    /// The error of the latest delivery, if that failed.
    #[serde(default)]
    pub error: Option<String>,
    /// The reason for the error as a fixed phrase, which contains no names or addresses and appears in the cluster's status.
    #[serde(default)]
    pub error_summary: Option<String>,
    /// The time since which deliveries have been failing, in Unix milliseconds.
    #[serde(default)]
    pub failing_since_ms: Option<u64>,
    /// The number of events that were discarded before all recipients had received them.
    #[serde(default)]
    pub discarded: u64,
    /// The time at which the latest of them was discarded, in Unix milliseconds.
    #[serde(default)]
    pub discarded_ms: Option<u64>,
}
