//! The table of the features that require a level.

use super::Levels;
use crate::api::ApiError;

/// Declares [`Feature`] from rows of the form `Variant = level, "description";`.
macro_rules! features {
    ($($(#[$doc:meta])* $name:ident = $level:literal, $description:literal;)*) => {
        /// A feature that earlier releases lack. It is neither stored nor sent: nodes exchange only levels.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(test, derive(strum::VariantArray))]
        pub enum Feature {
            $(
                #[doc = concat!("Level ", $level, ": ", $description, ".")]
                $(#[$doc])*
                $name,
            )*
        }

        impl Feature {
            /// Returns the lowest level at which the feature is available.
            pub const fn level(self) -> u32 {
                match self {
                    $(Self::$name => $level,)*
                }
            }

            /// Returns the feature's name in messages, as a plural such as "backfills".
            pub const fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $description,)*
                }
            }
        }
    };
}

features! {
    AccessRules = 2, "access rules";
    /// See [`Capability`](crate::task::Capability) and [`secret`](crate::task::secret).
    Capabilities = 2, "secrets (--secret), --pid-namespace never and task-wide limits (such as --task-memory-max)";
    FailureHooks = 2, "failure hooks (--on-failure)";
    /// Earlier releases do not record a graceful shutdown, so it would look like a crash.
    NodeDepartures = 2, "records of absent nodes";
    /// Earlier releases reject a configuration with these sections, and would keep their previous virtual IPs.
    Workload = 2, "schedules and quotas in the cluster configuration";
    /// Members of earlier releases do not report whether they have any.
    ZooKeeperCredentials = 2, "credentials for ZooKeeper";

    AddressLabels = 3, "address labels";
    AddressesWithoutPrefix = 3, "addresses without a prefix length";
    AllNodes = 3, "tasks on all nodes";
    Archive = 3, "history and trends";
    ChecksOnSelectedNodes = 3, "checks on selected nodes";
    CronExtensions = 3, "@every and @reboot";
    DisconnectTolerance = 3, "disconnect tolerances";
    FailbackDelays = 3, "failback delays";
    Failsafe = 3, "failsafe promises";
    FenceRevocations = 3, "revocations of fences";
    FinalStates = 3, "stored final states of purged tasks";
    FinishedInHeartbeats = 3, "heartbeats that list finished attempts";
    HookInheritance = 3, "stored settings that failure hooks inherit";
    Jobs = 3, "jobs";
    Notifications = 3, "notifications and acknowledgments";
    OutputTails = 3, "stored output tails of failed tasks";
    QueueKeys = 3, "rate limits, fairness keys and unique tasks";
    ReachabilityProbes = 3, "reachability probes";
    RemovedSchedules = 3, "records of removed schedules";
    /// A runner of an earlier release accepts the start of an attempt that has already finished there, without running it.
    ReusedIds = 3, "reused task IDs";
    /// Release 0.2.0 rejects these keys and spellings in a schedule, even with their default values.
    ScheduleKeys = 3, "the keys worker, all_nodes and stop_on_failure, the singular keys label, lock, limit and secret, \
        and a numeric task_cpu_quota";
    ServiceHooks = 3, "service hooks";
    ServicePriorities = 3, "service priorities";
    ServiceRoutes = 3, "service routes";
    TimingOptions = 3, "the options jitter, stop_grace and warn_after";
    WeightedChecks = 3, "weighted checks";
    Workers = 3, "workers";

    Aliases = 4, "aliases of merged submissions";
    AllowedFailures = 4, "allowed failures (allow_failure)";
    ApprovalNotifications = 4, "notifications of approvals";
    ArchivedRetries = 4, "retries of archived tasks";
    Backfills = 4, "backfills";
    CapturedResults = 4, "results from standard output (capture)";
    CleanupSteps = 4, "cleanup steps (undoes)";
    ConditionNotifications = 4, "the keys backlog_after, failing_after and degraded_after";
    ConditionalSteps = 4, "conditional steps (when)";
    CorruptionWarnings = 4, "warnings about corrupt archive files in task lists";
    FailureCallbacks = 4, "failure callbacks (on_failure_kind)";
    Gates = 4, "sleeps and signals";
    HttpTargetOptions = 4, "the keys body, headers, proxy and user of HTTP notification targets";
    /// Release 0.3.0 rejects these keys even with their default values.
    JobKeys = 4, "the keys allow_failure, node_by_node, workflow and workspace, and locks of jobs";
    JobLocks = 4, "locks of jobs";
    LastResults = 4, "stored summaries of purged runs";
    LostResultRetries = 4, "retries of tasks that failed because of a lost result";
    NodeByNode = 4, "jobs that run node by node";
    RepeatedRuns = 4, "runs that repeat the scheduled time of another run";
    RetainedIds = 4, "reports of how long task IDs are retained";
    RunOptions = 4, "the options for cancelling and resuming runs";
    SelectorPlaceholders = 4, "placeholders in labels, locks and limits";
    SuccessOrSkipped = 4, "dependencies with the condition success_or_skipped";
    UnavailableNodes = 4, "checks of nodes (unavailable_nodes)";
    Workflows = 4, "workflows";
    Workspaces = 4, "workspaces";

    ConnectionResets = 5, "connection resets (reset_connections)";
    CancelPreviews = 5, "previews of cancellations";
    ChildWorkflows = 5, "child workflows";
    ForcedRetries = 5, "forced retries of workflows";
    IncrementalHistories = 5, "incremental histories of workflows";
    LargeWorkflowPayloads = 5, "payloads above 16 KiB in workflows";
    /// A node of an earlier release stays on the failsafe roster during its maintenance.
    LeavingTheRoster = 5, "nodes that leave the failsafe roster";
    Messages = 5, "messages for workflows";
    Outboxes = 5, "records of outboxes";
    PipelineKeys = 5, "the keys max_failures, on, once, reboot and survives_reboot, and parallel nodes of jobs";
    PublishedValues = 5, "published values of workflows";
    Restarts = 5, "restarts of workflows";
    ServiceTrials = 5, "trials of proposed services";
    SetupGuarantees = 5, "the protection of setups from drains, reboots and full nodes";
    StarvationReports = 5, "reports of starved nodes";
    TokenUsage = 5, "reports of token usage";
    WorkerTolerance = 5, "disconnect tolerances of worker tasks";

    /// Earlier releases would neither read nor delete these files.
    BulkAuditFiles = 6, "bulk files of audit entries";
    /// Earlier releases would run a `@reboot` schedule again on a node whose record was deleted.
    CompactBoots = 6, "compaction of the recorded boots";
    CompressedSegments = 6, "compressed segments of the task log";
    DiscardedArguments = 6, "steps that discard their arguments";
    Fifo = 6, "fifo tasks";
    InheritedCleanups = 6, "cleanups of a workflow's predecessor and children";
    QuorumGuard = 6, "checks of the ZooKeeper quorum before a maintenance";
    SearchFilters = 6, "filters by argument or error";
    SendOrStart = 6, "messages that start a workflow";
    /// An earlier release would drop the time, so that it would change between replays.
    WorkflowStartTimes = 6, "recorded start times of workflows";

    /// An earlier release would drop the time, so that the wait would never end.
    AbsoluteDeadlines = 7, "sleeps and timeouts that end at a point in time";
    ClockMajorities = 7, "comparisons of the nodes' clocks";
    /// An earlier release would assign the command to a node without the file, and its runner rejects it.
    EnvFiles = 7, "files of variables (env_file)";
    /// Earlier releases reject the key, and would keep their previous virtual IPs.
    DateParameters = 7, "parameters with the key from";
    /// An earlier release would pass a reference to a handler, and would not protect its value.
    LargeValues = 7, "payloads and results above 256 KiB";
    /// An earlier release would drop the sizes of the output, so that readers could not detect a gap.
    LiveOutput = 7, "live logs and streams of handlers";
    /// An earlier release would drop the options, so that the first check would fail the task.
    Polling = 7, "commands that poll (poll_timeout)";
    QuorumPortProbes = 7, "probes of ZooKeeper's quorum and election ports";
    RepeatedTriggers = 7, "triggers that repeat a run (--again)";
    /// Earlier releases reject the key, and would keep their previous virtual IPs.
    RetriedHooks = 7, "hooks with the key retry";
    /// An earlier release would drop the suspicion, so that a crashing task would keep its retries.
    Suspects = 7, "suspects of crashed workers";
    /// An earlier release would not stop the removed steps before it repeats them.
    SuspendedRetries = 7, "forced retries of suspended workflows";
    /// An earlier release would drop the reason for the pause, so that a rollback would not end it.
    UndeclaredSchedules = 7, "pauses of undeclared schedules";
    /// An earlier release would not pass the delivery to the steps.
    Webhooks = 7, "incoming webhooks";
}

impl Feature {
    /// Returns true if a cluster or a member at `level` supports the feature.
    pub const fn is_available_at(self, level: u32) -> bool {
        level >= self.level()
    }

    /// Checks that the cluster has reached the feature's level.
    ///
    /// # Errors
    /// The cluster's level is too low; see [`Levels::require`].
    pub fn require(self, levels: &Levels) -> Result<(), ApiError> {
        levels.require(self.level(), self.description())
    }
}

#[cfg(test)]
mod tests {
    use strum::VariantArray as _;

    use super::Feature::*;
    use super::{Feature, Levels};

    /// The level of a released feature never changes, because the nodes of that release rely on it.
    #[rustfmt::skip]
    const LEVELS: [(u32, &[Feature]); 6] = [
        (2, &[
            AccessRules, Capabilities, FailureHooks, NodeDepartures, Workload, ZooKeeperCredentials,
        ]),
        (3, &[
            AddressLabels, AddressesWithoutPrefix, AllNodes, Archive, ChecksOnSelectedNodes, CronExtensions,
            DisconnectTolerance, FailbackDelays, Failsafe, FenceRevocations, FinalStates,
            FinishedInHeartbeats, HookInheritance, Jobs, Notifications, OutputTails, QueueKeys,
            ReachabilityProbes, RemovedSchedules, ReusedIds, ScheduleKeys, ServiceHooks, ServicePriorities,
            ServiceRoutes, TimingOptions, WeightedChecks, Workers,
        ]),
        (4, &[
            Aliases, AllowedFailures, ApprovalNotifications, ArchivedRetries, Backfills, CapturedResults,
            CleanupSteps, ConditionNotifications, ConditionalSteps, CorruptionWarnings, FailureCallbacks,
            Gates, HttpTargetOptions, JobKeys, JobLocks, LastResults, LostResultRetries, NodeByNode,
            RepeatedRuns, RetainedIds, RunOptions, SelectorPlaceholders, SuccessOrSkipped, UnavailableNodes,
            Workflows, Workspaces,
        ]),
        (5, &[
            CancelPreviews, ChildWorkflows, ConnectionResets, ForcedRetries, IncrementalHistories,
            LargeWorkflowPayloads, LeavingTheRoster, Messages, Outboxes, PipelineKeys, PublishedValues,
            Restarts, ServiceTrials, SetupGuarantees, StarvationReports, TokenUsage, WorkerTolerance,
        ]),
        (6, &[BulkAuditFiles, CompactBoots, CompressedSegments, DiscardedArguments, Fifo, InheritedCleanups, QuorumGuard, SearchFilters, SendOrStart, WorkflowStartTimes]),
        (7, &[AbsoluteDeadlines, ClockMajorities, EnvFiles, DateParameters, LargeValues, LiveOutput, Polling, QuorumPortProbes, RepeatedTriggers, RetriedHooks, Suspects, SuspendedRetries, UndeclaredSchedules, Webhooks]),
    ];

    #[test]
    fn each_feature_has_the_level_of_its_release() {
        for feature in Feature::VARIANTS {
            let row = LEVELS.iter().find(|(_, features)| features.contains(feature));
            assert_eq!(Some(feature.level()), row.map(|(level, _)| *level), "{feature:?}");
        }
    }

    #[test]
    fn a_feature_is_rejected_only_below_its_level() {
        let rejection = "backfills require feature level 4, but the cluster is at level 3; run `taskd cluster \
                         finish-upgrade`";
        for (cluster, expected) in [(3, Some(rejection)), (4, None), (5, None)] {
            let error = Backfills.require(&Levels { cluster, members: Vec::new() }).err();
            assert_eq!(error.as_ref().map(|error| error.message.as_str()), expected);
            assert_eq!(Backfills.is_available_at(cluster), expected.is_none());
        }
    }
}
