//! Identifiers, and the data that a [`Client`](crate::client::Client) sends and receives.
//!
//! Later releases may add fields to these structs. Construct them with struct update syntax, as in
//! `ListFilter { name, ..ListFilter::default() }`, and match them with `..`.

pub use ::proto::{
    AttemptId, BATCH_BYTES_MAX, BATCH_TASKS_MAX, ClusterId, DEFAULT_PORT, Epoch, FencingToken, Grant,
    Incarnation, InvalidId, NodeId, PAYLOAD_BYTES_MAX, ScheduleId, TaskId,
};

include!("frozen/proto/root.rs");

/// Submissions, task listings, and the errors that a node returns.
pub mod api {
    pub use ::proto::api::{
        ApiError, ApiErrorCode, ApiErrorKind, ListFilter, Outdated, Submission, Submitted, TaskPage, Why,
    };

    include!("frozen/proto/api.rs");
}

/// The state of the archive, as the cluster's status reports it.
pub mod archive {
    pub use ::proto::archive::{ArchiveStatus, Gap, Predecessor};
}

/// The audit log: changes and rejected requests, with their callers.
pub mod audit {
    pub use ::proto::audit::{AuditAnswer, AuditEntry, AuditFilter, AuditGap, AuditPage, ENTRIES_MAX};
}

/// Requests that cancel or retry all tasks that match a filter.
pub mod bulk {
    pub use ::proto::bulk::{BulkAction, BulkDone, BulkOrder, BulkRefused, REFUSED_MAX};
}

/// The cluster's change feed.
pub mod change {
    pub use ::proto::change::{CHANGES_MAX, Change, Changes, Subject};
}

/// Changes to the cluster configuration.
pub mod config {
    pub use ::proto::config::ConfigChange;

    include!("frozen/proto/config.rs");
}

/// A task's history of state changes.
pub mod history {
    pub use ::proto::history::{Step, Steps};
}

/// The rules of tasks that run a job, run on all nodes, or are steps of such a run.
pub mod job {
    pub use ::proto::job::{FanOut, JobName, StepOf};
}

/// Administrative commands and their results: drains, pauses, quotas, upgrades and rollbacks.
pub mod operate {
    pub use ::proto::level::UpgradeFinished;
    pub use ::proto::operate::{
        Annotation as Said, DEADLINE_MS_MAX, Drain, NodeReleased, NodeState, NodeView, OperateDone,
        OperateOrder, Operations, Quota, QuotaView, REASON_BYTES_MAX, SETTINGS_MAX,
    };
    pub use ::proto::rollback::{AcceptRollback, RollbackAccepted};
    pub use ::proto::runner::NodeFault;

    include!("frozen/proto/operate.rs");
}

/// Rules that restrict the nodes on which a task may run.
pub mod placing {
    pub use ::proto::placement::{NODE_LABEL, NoTerm, Placing, Term};
}

/// Progress reports and checkpoints of an attempt.
pub mod progress {
    pub use ::proto::progress::{
        CHECKPOINT_BYTES_MAX, Checkpoint, CheckpointTooLarge, MESSAGE_BYTES_MAX, Progress,
    };

    include!("frozen/proto/progress.rs");
}

/// Schedules: tasks that repeat according to a cron expression.
pub mod schedule {
    pub use ::proto::backfill::Backfill;
    pub use ::proto::schedule::{
        InvalidSchedule, Misfire, NominalTime, Origin, Overlap, RECENT_MAX, RecentRun, Run, SCHEDULES_MAX,
        ScheduleDone, ScheduleName, ScheduleOrder, ScheduleSpec, ScheduleView, SchedulesAhead, Tick,
        TickCounts, TickEnd,
    };

    include!("frozen/proto/schedule.rs");
}

/// The cluster's status, as `taskd cluster status` reports it.
pub mod status {
    pub use ::proto::ensemble::{BlockedPath, EnsembleServer, EnsembleStatus, ServerHealth};
    pub use ::proto::failsafe::FailsafeStatus;
    pub use ::proto::finding::{Finding, StalledWork};
    pub use ::proto::status::{
        AbsentNode, AccessStatus, ClusterStatus, Condition, ConditionKind, CoordinationKind,
        CoordinationService, CoordinationStatus, EncryptionStatus, FenceStatus, Health, LeaderStatus,
        LogLimit, LogStatus, MachineStatus, MemberStatus, ProbeFailure, RemedyCommand, ServerState,
        ServerStatus, Slots, Stalls,
    };
}

/// Tasks: specifications, payloads of the built-in kinds, states, attempts and output.
pub mod task {
    pub use ::proto::runner::OutputChunk;
    pub use ::proto::task::{
        Attempt, AttemptEnd, Capability as Ability, Condition, Dependency, ExecPayload, InvalidSpec,
        Leftovers, Limit, LostPolicy, PidNamespace, QueueKeys, Rate, ResourceLimits, Retries, Rules,
        SleepPayload, TaskLimits, TaskSpec, TaskState, TaskView, Usage,
    };
    pub use ::proto::worker::TaskError;

    include!("frozen/proto/task.rs");
}

/// Virtual IPs, and revisions of the cluster configuration.
pub mod vip {
    pub use ::proto::vip::{
        Applied, Backend, ConfigEntry, ConfigText, Conflict, Drained, LocalPhase, LocalService, NodeReport,
        ServiceName, ServiceState, ServiceView, VipEvent, VipOrder, VipPage, VipView, VipWhy,
    };
}
