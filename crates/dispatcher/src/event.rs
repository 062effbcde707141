//! Requests to the owner loop, and the errors of requests that were not taken.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind, ListFilter, Submission, Submitted, TaskPage, Why};
use proto::archive::{Backlog, Batch, BatchId};
use proto::bulk::{BulkDone, BulkOrder};
use proto::change::Changes;
use proto::config::Workload;
use proto::failures::{FailureList, GroupScope};
use proto::job::{JobList, JobName, RunQuery, RunView};
use proto::leader::{Heartbeat, HeartbeatReply, NotLeading, OutcomeReport};
use proto::notify::Notice;
use proto::operate::{NodeReleased, OperateDone, OperateOrder, Operations, Said};
use proto::permit::Permit;
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use proto::status::{FenceStatus, LogLimit, LogStatus};
use proto::task::{TaskState, TaskView};
use proto::worker::{ResultAccess, SyncResponse, WaitResponse, WorkerList};
use proto::{AttemptId, NodeId, TaskId};
use task_engine::{InStart, InView, Incomplete, RestoreOptions, Unmet, WorkerSync};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::bodies::InBatch;
use crate::core::{Configuration, Examined, Gauges, Located, RunnerSeen, Step};

pub(crate) type Reply<T> = oneshot::Sender<T>;
pub(crate) type SyncReply = Reply<Result<Incomplete<SyncResponse, InStart>, ApiError>>;
pub(crate) type WaitReply = Reply<Result<Incomplete<WaitResponse, usize>, ApiError>>;

/// A request to retry archived tasks.
#[derive(Debug)]
pub(crate) struct Restore {
    pub(crate) tasks: Vec<task_store::Task>,
    pub(crate) options: RestoreOptions,
    pub(crate) permit: Option<Arc<Permit>>,
    /// The result so far.
    pub(crate) done: BulkDone,
    /// Excludes other such requests until this one has been applied, even if its caller disconnects.
    pub(crate) _lock: OwnedSemaphorePermit,
}

/// Requests that a [`Handle`](crate::Handle) sends.
#[derive(Debug)]
pub(crate) enum Event {
    /// Submits tasks. The permit limits how many bytes of submissions wait at the same time.
    Submit(Vec<Submission>, OwnedSemaphorePermit, Reply<Result<Vec<Submitted>, ApiError>>),
    /// Compares submitted tasks with the existing tasks that have these IDs.
    Compare(Vec<(TaskId, task_store::Fingerprint)>, Reply<Result<Vec<Option<bool>>, ApiError>>),
    Show(String, Reply<Result<Incomplete<TaskView, InView>, ApiError>>),
    List(ListFilter, Reply<Result<TaskPage, ApiError>>),
    Why(String, Reply<Result<Why, ApiError>>),
    Cancel(String, Reply<Result<TaskView, ApiError>>),
    Retry(String, Option<Arc<Permit>>, Reply<Result<TaskView, ApiError>>),
    Requeue {
        id: String,
        with_dependents: bool,
        unmet: Unmet,
        permit: Option<Arc<Permit>>,
        reply: Reply<Result<Vec<TaskId>, ApiError>>,
    },
    /// Cancels or retries all tasks that match a filter, or only counts them.
    Bulk(
        Box<BulkOrder>,
        Unmet,
        Option<Box<GroupScope>>,
        Option<Arc<Permit>>,
        Reply<Result<BulkDone, ApiError>>,
    ),
    Watch(Vec<(TaskId, u64)>, Duration, Reply<Result<Vec<TaskView>, ApiError>>),
    /// Returns the changes after the given one, or waits for the next.
    Changes(Option<String>, Duration, Reply<Result<Changes, ApiError>>),
    /// A virtual IP has moved: the time, the node that has it now, and a sentence.
    VipMoved(u64, NodeId, String),
    /// Changes a schedule. The semaphore limits how many bytes of submissions wait at the same time.
    ScheduleOrder(
        ScheduleOrder,
        Option<Arc<Permit>>,
        OwnedSemaphorePermit,
        Reply<Result<ScheduleDone, ApiError>>,
    ),
    Schedule(ScheduleName, Reply<Result<ScheduleView, ApiError>>),
    Schedules(Option<ScheduleName>, Reply<Result<SchedulePage, ApiError>>),
    Operate(Box<OperateOrder>, Reply<Result<OperateDone, ApiError>>),
    /// Gives up the attempts on a node that an operator has powered off.
    ReleaseNode(NodeId, Reply<Result<NodeReleased, ApiError>>),
    /// Compares the workload of a configuration with what exists.
    Examine(Box<Workload>, Reply<Result<Examined, ApiError>>),
    /// Brings the workload in line with a revision of the configuration.
    Configure(Box<Configuration>, Reply<Result<Step, ApiError>>),
    Operations(Reply<Result<Operations, ApiError>>),
    Locate(String, u32, Reply<Result<Located, ApiError>>),
    Heartbeat(Heartbeat, Reply<Result<HeartbeatReply, NotLeading>>),
    Outcomes(OutcomeReport, Reply<Result<Vec<AttemptId>, NotLeading>>),
    Sync(Box<WorkerSync>, SyncReply),
    /// The separately stored payload of an attempt on a worker no longer exists.
    PayloadMissing(AttemptId),
    Wait(Vec<TaskId>, Duration, ResultAccess, WaitReply),
    Workers(Reply<Result<WorkerList, ApiError>>),
    PauseKind(String, Option<Box<Said>>, Reply<Result<OperateDone, ApiError>>),
    Failures(Option<String>, Reply<Result<FailureList, ApiError>>),
    Jobs(Option<JobName>, Reply<Result<JobList, ApiError>>),
    Run(String, RunQuery, Reply<Result<RunView, ApiError>>),
    Acknowledge(String, Box<Said>, Reply<Result<TaskView, ApiError>>),
    PendingNotices(Reply<Result<BTreeMap<String, u64>, ApiError>>),
    Notices(String, Reply<Result<Vec<Notice>, ApiError>>),
    /// Deletes notices of a target, each given by its ID and its count.
    Delivered(String, Vec<(u64, u64)>, Reply<Result<(), ApiError>>),
    /// Records the holder of a virtual IP: the service, the holder, and the reason.
    VipObserved(Box<(String, Option<NodeId>, String)>, Reply<Result<(), ApiError>>),
    ArchiveBacklog(Reply<Result<Backlog, ApiError>>),
    ArchiveBatch(Reply<Result<Option<Incomplete<Batch, InBatch>>, ApiError>>),
    BatchArchived(BatchId, Reply<Result<(), ApiError>>),
    Restore(Box<Restore>, Reply<Result<BulkDone, ApiError>>),
    Retained(Vec<TaskId>, Reply<Result<Vec<bool>, ApiError>>),
    /// Tests the log with an empty commit, at most once per this interval.
    ProbeLog(Duration),
    Stats(Reply<(LogStatus, Vec<(TaskState, u64)>)>),
    Capacities(Reply<Vec<RunnerSeen>>),
    Fences(Reply<Vec<FenceStatus>>),
    Gauges(Reply<Gauges>),
}

/// Returns the error for a request to a node that is not the leader.
pub(crate) fn not_leading(node: &NodeId) -> ApiError {
    ApiError::new(ApiErrorKind::NoLeader, format!("node {node} is not currently dispatching tasks"))
}

/// Returns the error for a requested change while ZooKeeper takes no writes.
pub(crate) fn refused(limit: LogLimit) -> ApiError {
    ApiError::new(
        ApiErrorKind::Full,
        format!("{limit}; nothing was changed. Follow the hint in taskd cluster status, then try again"),
    )
}
