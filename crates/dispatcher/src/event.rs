//! Requests to the owner loop, and the errors of requests that were not taken.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind, ListFilter, Submission, Submitted, TaskPage, Why};
use proto::bulk::{BulkDone, BulkOrder};
use proto::change::Changes;
use proto::config::Workload;
use proto::leader::{Heartbeat, HeartbeatReply, NotLeading, OutcomeReport};
use proto::operate::{OperateDone, OperateOrder, Operations};
use proto::runner::NodeFault;
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use proto::status::{FenceStatus, LogLimit, LogStatus, Slots};
use proto::task::{TaskState, TaskView};
use proto::{AttemptId, NodeId, TaskId};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::configure::{Configuration, Examined, Step};
use crate::gauges::Gauges;
use crate::requeue::Unmet;

pub(crate) type Reply<T> = oneshot::Sender<T>;

/// Requests that a [`Handle`](crate::Handle) sends.
#[derive(Debug)]
pub(crate) enum Event {
    /// Submits tasks. The permit limits how many bytes of submissions wait at the same time.
    Submit(Vec<Submission>, OwnedSemaphorePermit, Reply<Result<Vec<Submitted>, ApiError>>),
    Show(String, Reply<Result<TaskView, ApiError>>),
    List(ListFilter, Reply<Result<TaskPage, ApiError>>),
    Why(String, Reply<Result<Why, ApiError>>),
    Cancel(String, Reply<Result<TaskView, ApiError>>),
    Retry(String, Reply<Result<TaskView, ApiError>>),
    Requeue {
        id: String,
        with_dependents: bool,
        unmet: Unmet,
        reply: Reply<Result<Vec<TaskId>, ApiError>>,
    },
    /// Cancels or retries all tasks that match a filter, or only counts them.
    Bulk(Box<BulkOrder>, Unmet, Reply<Result<BulkDone, ApiError>>),
    Watch(Vec<(TaskId, u64)>, Duration, Reply<Result<Vec<TaskView>, ApiError>>),
    /// Returns the changes after the given one, or waits for the next.
    Changes(Option<String>, Duration, Reply<Result<Changes, ApiError>>),
    /// A virtual IP has moved: the time, the node that has it now, and a sentence.
    VipMoved(u64, NodeId, String),
    /// Changes a schedule. The permit limits how many bytes of submissions wait at the same time.
    ScheduleOrder(ScheduleOrder, OwnedSemaphorePermit, Reply<Result<ScheduleDone, ApiError>>),
    Schedule(ScheduleName, Reply<Result<ScheduleView, ApiError>>),
    Schedules(Option<ScheduleName>, Reply<Result<SchedulePage, ApiError>>),
    Operate(Box<OperateOrder>, Reply<Result<OperateDone, ApiError>>),
    /// Compares schedules and quotas of a configuration with what exists.
    Examine(Box<Workload>, Reply<Result<Examined, ApiError>>),
    /// Brings schedules and quotas in line with a revision of the configuration.
    Configure(Box<Configuration>, Reply<Result<Step, ApiError>>),
    Operations(Reply<Result<Operations, ApiError>>),
    Locate(String, u32, Reply<Result<Located, ApiError>>),
    Heartbeat(Heartbeat, Reply<Result<HeartbeatReply, NotLeading>>),
    Outcomes(OutcomeReport, Reply<Result<Vec<AttemptId>, NotLeading>>),
    Stats(Reply<(LogStatus, Vec<(TaskState, u64)>)>),
    Capacities(Reply<Vec<RunnerSeen>>),
    Fences(Reply<Vec<FenceStatus>>),
    Gauges(Reply<Gauges>),
}

/// Node from which the output of an attempt can be read.
#[derive(Debug)]
pub(crate) struct Located {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) attempt: AttemptId,
}

/// State of a node's runner, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunnerSeen {
    /// The runner's node.
    pub node: NodeId,
    /// Number of slots that the node has, and how many of these are free according to the leader.
    pub slots: Slots,
    /// Time since the runner's last answered heartbeat. None if this leader has not answered one yet.
    pub heard: Option<Duration>,
    /// Fault because of which the node can run no tasks; none if it has no fault.
    pub fault: Option<NodeFault>,
}

/// Returns the error for a request to a node that is not the leader.
pub(crate) fn not_leading(node: &NodeId) -> ApiError {
    ApiError::new(ApiErrorKind::NoLeader, format!("node {node} does not dispatch at the moment"))
}

/// Returns the error for a requested change while ZooKeeper takes no writes.
pub(crate) fn refused(limit: LogLimit) -> ApiError {
    ApiError::new(
        ApiErrorKind::Full,
        format!("{limit}: nothing was done; taskd cluster status says what to change there, then try again"),
    )
}

/// Returns the error for a submission when the task log has no room left.
pub(crate) fn full() -> ApiError {
    ApiError::new(
        ApiErrorKind::Full,
        "the task log's budget is used up: nothing was queued; let tasks finish, cancel some or raise \
         tasks.log_bytes_budget, then submit it again",
    )
}
