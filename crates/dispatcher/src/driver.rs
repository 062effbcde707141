//! The owner loop, which has exclusive access to the core. It never awaits a call or a commit inline: results return as events.
//! Replies, starts and queries wait until all earlier decisions have committed.

mod admission;
mod batching;
mod bulk;
mod commits;
mod events;
mod feed;
mod output;
mod progress;
mod purging;
mod restore;
mod submitting;
mod webhooks;
mod workers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use coord::log::{BodyRef, Change};
use failpoints::Failpoints;
use futures::FutureExt;
use futures::future::OptionFuture;
use lifecycle::StallDetector;
use notices::FailureLog;
use placement::{MemberInfo, Query, QueryResponse, StartResult};
use proto::api::{ApiError, Submitted};
use proto::change::Changes;
use proto::status::{AbsentNode, LogLimit};
use proto::task::TaskView;
use proto::worker::ResultAccess;
use proto::{AttemptId, FencingToken, NodeId};
use task_engine::{Effect, Now, Rejection, WorkerSync};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;

use self::batching::Batch;
use self::bulk::Bulks;
use self::commits::{Group, Release, first};
use self::events::Submissions;
use self::progress::Progress;
use self::purging::Purging;
use self::submitting::Submitting;
use self::workers::Syncs;
use crate::changes::Journal;
use crate::clients::{Clients, QueryFailure};
use crate::core::Core;
use crate::event::{Reply, SyncReply, WaitReply, not_leading};
use crate::metrics::Metrics;
use crate::storage::{Authority, BodyFailure, Failure, Log};
use crate::watch::Watchers;

pub(crate) use self::admission::{Class, Event};
pub(crate) use self::bulk::BulkRequest;

/// Capacity of the channel for requests. If it is full, callers wait until there is room.
pub(crate) const EVENTS_MAX: usize = 4_096;

/// Maximum number of requests that one turn takes from a channel.
const TURN_MAX: usize = 512;

/// Time after which a turn leaves further requests to the next one. A filtered list can take 15 ms, so a full turn
/// of them would delay heartbeats, and be mistaken for a hang.
const TURN_TIME_MAX: Duration = Duration::from_millis(100);

/// Upper bound on the number of unfinished commits. When it is reached, no further requests are taken.
const COMMITS_MAX: usize = 256;

/// Interval between checks of timers, silent runners and old tasks.
const TICK: Duration = Duration::from_millis(100);

/// Age of an unfinished commit from which no right to run is revoked, because the withdrawal might delay a heartbeat for too long.
const COMMIT_SLOW: Duration = Duration::from_secs(2);

/// Span of committed changes after which the log is measured although its latest purge has not committed, in milliseconds. Each
/// tick purges, so a busy log whose commits take longer than a tick would otherwise never be measured.
const MEASURE_INTERVAL_MS: u64 = 1_000;

/// Time limit for unfinished commits when the dispatcher stops.
const FLUSH: Duration = Duration::from_millis(500);

/// The result of background work, such as a call to a runner or a payload write.
enum Done {
    Bodies(
        Submissions,
        OwnedSemaphorePermit,
        Result<(), BodyFailure>,
        Reply<Result<Vec<Submitted>, ApiError>>,
    ),
    Results(Box<WorkerSync>, SyncReply),
    Restore(Box<crate::event::Restore>, restore::RestoreReply),
    Started(NodeId, Vec<AttemptId>, StartResult),
    Queried(Box<(Query, Result<QueryResponse, QueryFailure>)>),
    BodyDeleted(Result<(), BodyFailure>),
    BodiesCollected(Result<usize, BodyFailure>),
}

/// A call that waits for tasks.
enum Watching {
    Views(Reply<Result<Vec<TaskView>, ApiError>>),
    Results(ResultAccess, WaitReply),
}

/// The external dependencies of the owner loop: channels, the log, connections and signals.
pub(crate) struct Parts {
    pub(crate) node: NodeId,
    pub(crate) token: FencingToken,
    pub(crate) lease: Arc<dyn Authority>,
    pub(crate) clock: clock::SharedClock,
    pub(crate) log: Arc<dyn Log>,
    pub(crate) append_bytes_max: usize,
    pub(crate) clients: Arc<Clients>,
    pub(crate) output: crate::output::Owner,
    pub(crate) members: watch::Receiver<Arc<Vec<MemberInfo>>>,
    pub(crate) absent: watch::Receiver<Arc<Vec<AbsentNode>>>,
    pub(crate) events: mpsc::Receiver<Event>,
    /// Heartbeats and outcomes from runners. They have a separate channel, because a heartbeat that waited behind many
    /// submissions would be acknowledged too late, and the runner would have to terminate its attempts.
    pub(crate) reports: mpsc::Receiver<Event>,
    pub(crate) failed: watch::Sender<Option<String>>,
    /// See [`Handle::progress_at`](crate::Handle::progress_at).
    pub(crate) progressed: watch::Sender<clock::Instant>,
    /// Cancelled when the dispatcher has to stop accepting and assigning tasks.
    pub(crate) drain: CancellationToken,
    /// Cancelled when the loop has to exit.
    pub(crate) stop: CancellationToken,
    pub(crate) stalls: StallDetector,
    pub(crate) metrics: Metrics,
    pub(crate) failpoints: Failpoints,
}

/// The state of the owner loop, which makes all changes to the dispatcher's state.
pub(crate) struct Driver {
    pub(crate) core: Core,
    pub(crate) parts: Parts,
    log_failure: watch::Receiver<Option<Failure>>,
    /// Changes that have yet to be handed to the log, split into appends.
    unwritten: VecDeque<Vec<Change>>,
    /// Replies and other consequences that have to wait until all changes before them have committed.
    held: Vec<Release>,
    /// Workspaces that are obsolete according to the committed log, and whose nodes have not been notified.
    obsolete: std::collections::BTreeSet<proto::job::WorkspaceId>,
    groups: VecDeque<Group>,
    io: JoinSet<Done>,
    /// Number of bytes that new tasks may still occupy in the log. `None` if the current number must be read from the log.
    room: Option<u64>,
    /// Payloads of the tasks that were read from the log. When the loop starts, it deletes all other stored payloads.
    referenced: Vec<BodyRef>,
    body_batches: usize,
    bodies_named: u64,
    watchers: Watchers<Watching>,
    pub(crate) tracker: live_output::Tracker,
    syncs: Syncs,
    /// The first worker that was due but got no response in the previous turn.
    next_worker: Option<NodeId>,
    postponed: Batch<(Box<WorkerSync>, SyncReply)>,
    bulks: Bulks,
    submitting: VecDeque<Submitting>,
    pub(crate) journal: Journal<Reply<Result<Changes, ApiError>>>,
    failures: FailureLog,
    /// The limit because of which ZooKeeper currently rejects writes, if any. Meanwhile, changes are rejected and reads return
    /// immediately.
    write_limit: Option<LogLimit>,
    /// Wall-clock time of the newest changes that were handed to the log, in milliseconds since 1970. `committed_ms` is the same
    /// for the newest committed changes.
    decided_ms: u64,
    committed_ms: u64,
    /// Wall-clock time of the last purge, in milliseconds since 1970.
    purged_ms: u64,
    /// Wall-clock time at which a tick last measured the log, in milliseconds since 1970.
    measured_ms: u64,
    purging: Purging,
    progress: Progress,
    /// True if work remains, so that the loop continues without waiting for an event.
    behind: bool,
    /// The time at which a rate limit allows another start. Waiting for the next tick would lower a rate per second by a tenth.
    rate_timer: Option<tokio::time::Instant>,
    broken: bool,
}

impl Driver {
    pub(crate) fn new(mut core: Core, parts: Parts) -> Self {
        core.engine.set_limiting_disk(parts.log.limiting_disk());
        core.engine.measure(parts.log.status(), parts.log.reserve());
        let log_failure = parts.log.failure();
        // Taken from the log as it was read: changes of this term may never commit, and the next term then needs these payloads.
        let referenced = core.db().iter_for_recovery().flat_map(|task| task.bodies().cloned()).collect();
        let journal = Journal::new(parts.token.epoch, core.initial_feed());
        Self {
            progress: Progress::new(parts.clock.now()),
            tracker: live_output::Tracker::new(parts.clock.now()),
            core,
            parts,
            log_failure,
            unwritten: VecDeque::new(),
            held: Vec::new(),
            obsolete: Default::default(),
            groups: VecDeque::new(),
            io: JoinSet::new(),
            room: None,
            referenced,
            body_batches: 0,
            bodies_named: 0,
            watchers: Watchers::default(),
            syncs: Syncs::new(),
            next_worker: None,
            postponed: Batch::new(),
            bulks: Bulks::default(),
            submitting: VecDeque::new(),
            journal,
            failures: FailureLog::default(),
            write_limit: None,
            decided_ms: 0,
            committed_ms: 0,
            purged_ms: 0,
            measured_ms: 0,
            purging: Purging::default(),
            behind: false,
            rate_timer: None,
            broken: false,
        }
    }

    /// Queries all members of the cluster for their running attempts, and waits at most `timeout` for the responses. The loop
    /// handles later responses.
    ///
    /// # Cancel safety
    /// A cancelled call loses the responses.
    pub(crate) async fn survey(&mut self, timeout: Duration) {
        let until = tokio::time::Instant::now() + timeout;
        self.update_members();
        let now = self.now();
        self.send_queries(now);
        while let Ok(Some(done)) = tokio::time::timeout_at(until, self.io.join_next()).await {
            let now = self.now();
            self.done(now, done);
            self.send_queries(now);
        }
    }

    /// Runs until `stop` is cancelled: takes requests, decides, and writes changes to the log.
    pub(crate) async fn run(mut self) {
        let log = Arc::clone(&self.parts.log);
        let referenced = std::mem::take(&mut self.referenced);
        self.spawn("payload garbage collection", async move {
            Done::BodiesCollected(log.collect_bodies(referenced).await)
        });
        self.start_output_jobs();
        let mut tick = tokio::time::interval(TICK);
        let (mut reported, mut taken) = (Vec::with_capacity(TURN_MAX), Vec::with_capacity(TURN_MAX));
        let (stop, drain) = (self.parts.stop.clone(), self.parts.drain.clone());
        let mut members_open = true;
        let mut failure_open = true;
        let (mut drained, mut gone) = (false, false);
        loop {
            self.parts.failpoints.hold("dispatcher.run").await;
            let has_leftovers = !taken.is_empty();
            let accepting = self.accepting() && !has_leftovers;
            let mut ticked = false;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = drain.cancelled(), if !drained => drained = true,
                _ = tick.tick() => {
                    tick.reset_after(clock::until_tick(self.parts.clock.now(), TICK));
                    ticked = true;
                    self.tick();
                }
                result = first(&mut self.groups), if !self.groups.is_empty() => self.committed(result),
                Some(done) = self.io.join_next(), if !self.io.is_empty() => {
                    let now = self.now();
                    self.done(now, done);
                }
                changed = self.parts.members.changed(), if members_open => {
                    members_open = changed.is_ok();
                    self.update_members();
                }
                changed = self.log_failure.changed(), if failure_open => {
                    failure_open = changed.is_ok();
                    let failure = self.log_failure.borrow_and_update().clone();
                    if let Some(failure) = failure {
                        self.fail(failure.to_string());
                    }
                }
                count = self.parts.reports.recv_many(&mut reported, TURN_MAX) => gone = count == 0,
                count = self.parts.events.recv_many(&mut taken, TURN_MAX), if accepting => gone = count == 0,
                () = std::future::ready(()), if self.behind || has_leftovers => {}
                Some(()) = OptionFuture::from(self.rate_timer.map(sleep_until)) => {}
                Some(()) = OptionFuture::from(self.postponed.deadline().map(sleep_until)) => {}
            }
            if gone {
                // All handles have been dropped, but the loop exits only when its owner stops it.
                stop.cancelled().await;
                break;
            }
            if self.parts.absent.has_changed().unwrap_or(false) {
                self.update_members();
            }
            self.catch_up(&mut reported, &mut taken);
            self.turn();
            // During a long job the next tick or commit is always ready, so its batches would otherwise block the thread as one.
            if ticked || self.behind || !taken.is_empty() {
                tokio::task::yield_now().await;
            }
        }
        taken.into_iter().for_each(|event| event.reject(not_leading(&self.parts.node)));
        self.finish().await;
    }

    fn update_members(&mut self) {
        // The node publishes these in the opposite order.
        let absent = self.parts.absent.borrow_and_update().clone();
        let members = self.parts.members.borrow_and_update().clone();
        let now = self.now();
        self.parts.clients.retain(|node| members.iter().any(|member| member.node == *node));
        self.core.engine.members(now, &members, absent);
    }

    fn spawn(&mut self, what: &'static str, work: impl Future<Output = Done> + Send + 'static) {
        self.io.spawn(self.parts.stalls.watch(what, lifecycle::boxed(work)));
    }

    fn now(&mut self) -> Now {
        let now = Now { at: self.parts.clock.now(), wall_ms: self.parts.clock.wall().0 };
        self.core.engine.set_wall(now.wall_ms);
        now
    }

    /// Handles the commits, call results, reports and requests that are ready, so that a busy channel cannot
    /// starve the others. Requests for which the turn has no time remain in `taken`.
    fn catch_up(&mut self, reported: &mut Vec<Event>, taken: &mut Vec<Event>) {
        self.write_limit = self.parts.log.status().limit.filter(|limit| limit.refuses());
        while !self.groups.is_empty()
            && let Some(result) = first(&mut self.groups).now_or_never()
        {
            self.committed(result);
        }
        // The remaining results wake the loop again.
        let mut slice = self.core.engine.settings().time_slices.start(usize::MAX);
        while !slice.is_over()
            && let Some(done) = self.io.try_join_next()
        {
            let now = self.now();
            self.done(now, done);
            slice.spend(1);
        }
        more(&mut self.parts.reports, reported);
        if self.accepting() {
            more(&mut self.parts.events, taken);
        }
        let now = self.now();
        let has_outcomes = reported.iter().any(|event| event.class == Class::Outcomes);
        // Like a tick, the purge precedes the events, so that it sees no task that they finish.
        if has_outcomes && !self.broken && self.parts.lease.holds() && self.purging.report() {
            self.purged_ms = now.wall_ms;
            self.core.purge(now);
        }
        for event in reported.drain(..) {
            self.event(now, event);
        }
        for event in taken.extract_if(.., |_| true) {
            self.event(now, event);
            if self.parts.clock.now().since(now.at) >= TURN_TIME_MAX {
                break;
            }
        }
        self.resume_syncs(now);
    }

    /// Returns true if the loop may take further requests, because the log keeps up with the changes. Also true while ZooKeeper
    /// rejects writes, because requests for changes are then rejected immediately.
    fn accepting(&self) -> bool {
        if self.progress.ignores_requests() {
            return false;
        }
        self.write_limit.is_some() || (self.unwritten.is_empty() && self.groups.len() < COMMITS_MAX)
    }

    /// Assigns waiting tasks, calls runners, and hands changes to the log.
    fn turn(&mut self) {
        if self.broken {
            return;
        }
        let now = self.now();
        (self.behind, self.rate_timer) = (false, None);
        let effective = self.parts.lease.holds();
        let decides = effective && !self.parts.drain.is_cancelled();
        if self.parts.drain.is_cancelled() {
            self.abort_requests("the leader is shutting down");
        } else if self.write_limit.is_some() {
            self.abort_requests("ZooKeeper is rejecting writes");
        }
        if decides && self.unwritten.is_empty() {
            self.behind = self.advance_submissions(now);
            if self.core.controllers_are_due(now) {
                self.with_room(|core, room| core.run_controllers(now, room));
            }
            self.behind |= self.advance_bulk(now);
            self.behind |= self.core.dispatch(now);
            let timer = self.core.engine.start_conditions().next_rate_timer();
            let left = timer.map(|at| at.since(now.at)).filter(|left| *left < TICK);
            self.rate_timer = left.map(|left| tokio::time::Instant::now() + left);
        }
        if effective {
            self.send(now);
            self.send_queries(now);
        }
        self.respond_to_workers(now);
        self.behind |= self.tracker.scan(self.core.db(), now);
        self.write();
        // Tasks may just have finished, so that their hooks are due or their runs can continue.
        self.behind |= decides && self.unwritten.is_empty() && self.core.has_follow_ups(now);
        self.publish_feed(now);
    }

    /// Aborts the requests that take several turns. `why` begins their error messages.
    fn abort_requests(&mut self, why: &str) {
        self.abort_bulks(why);
        self.abort_submissions(why);
    }

    fn tick(&mut self) {
        if self.broken {
            return;
        }
        let now = self.now();
        self.measure_progress(now.at);
        self.failures.count_rest(now.at);
        // Without the lease, no heartbeat is acknowledged and no attempt may be abandoned: a newer leader may exist.
        if self.parts.lease.holds() {
            // Until a purge has committed, the log may still count its bytes, and more tasks would be purged for them.
            let due_ms = self.purged_ms.min(self.measured_ms + MEASURE_INTERVAL_MS);
            // The clock may have been set back.
            self.measured_ms = self.measured_ms.min(now.wall_ms);
            self.core.engine.set_limiting_disk(self.parts.log.limiting_disk());
            if self.committed_ms >= due_ms || self.groups.is_empty() && self.unwritten.is_empty() {
                self.measured_ms = now.wall_ms;
                self.core.engine.measure(self.parts.log.status(), self.parts.log.reserve());
            }
            // A submission makes no progress while the log is stalled.
            self.submitting.iter().for_each(|request| request.hold_tasks(&mut self.core.engine));
            let purges = self.purging.tick();
            if purges {
                self.purged_ms = now.wall_ms;
            }
            self.core.tick_with(now, purges);
        }
        let slow = self.groups.front().is_some_and(|group| now.at.since(group.since) >= COMMIT_SLOW);
        if !self.parts.lease.holds() || self.write_limit.is_some() || slow {
            self.core.engine.suspend_fences(now);
        } else if self.unwritten.is_empty() {
            self.core.engine.maintain_fences(now);
        }
        self.expire_followers(now);
        self.tracker.expire(now.at);
        self.drop_closed_syncs(now);
        for (tasks, watching) in self.watchers.expire(now.at) {
            self.respond_to_watcher(&tasks, watching);
        }
    }

    fn done(&mut self, now: Now, done: Result<Done, tokio::task::JoinError>) {
        let done = match done {
            Ok(done) => done,
            Err(error) => {
                return self.fail(format!("a dispatcher operation terminated unexpectedly: {error}"));
            }
        };
        match done {
            Done::Bodies(tasks, room, result, reply) => {
                self.body_batches -= 1;
                if result.is_ok() && !self.broken && !self.parts.drain.is_cancelled() {
                    return self.accept(now, tasks, room, reply);
                }
                let full = matches!(result, Err(BodyFailure::Full));
                self.parts
                    .metrics
                    .count_rejected(if full { Rejection::Log } else { Rejection::Busy }, tasks.len());
                let bodies = tasks.into_iter().filter_map(|(_, body)| body);
                let orphans: Vec<Release> =
                    bodies.map(|body| Release::Effect(Effect::DeleteBody(body))).collect();
                self.held.extend(orphans);
                let error = match result {
                    Err(BodyFailure::Full) => self.core.engine.log_space().full_error(),
                    Err(BodyFailure::Rejected(why)) => ApiError::new(
                        proto::api::ApiErrorKind::Full,
                        format!("cannot store the payload: {why}; nothing was queued"),
                    ),
                    Err(error) => ApiError::new(
                        proto::api::ApiErrorKind::NoLeader,
                        format!("cannot store the payload: {error}; nothing was queued"),
                    ),
                    Ok(()) => not_leading(&self.parts.node),
                };
                let _ = reply.send(Err(error));
            }
            Done::Results(sync, reply) => {
                self.body_batches -= 1;
                self.open_sync(now, sync, reply);
            }
            Done::Restore(request, reply) => self.finish_restore(now, *request, reply),
            Done::Started(node, attempts, result) => {
                if let Err(seen) = self.core.engine.started(now, &node, attempts, result) {
                    self.fail(format!("node {node} reported a newer leader (epoch {seen})"));
                }
            }
            Done::Queried(queried) => match *queried {
                (query, Err(QueryFailure::Stale(seen))) => {
                    self.fail(format!("node {} reported a newer leader (epoch {seen})", query.node));
                }
                (query, Err(QueryFailure::Other(reason))) => {
                    self.core.engine.query_finished(now, query, Err(reason))
                }
                (query, Ok(response)) => self.core.engine.query_finished(now, query, Ok(response)),
            },
            Done::BodyDeleted(Err(error)) | Done::BodiesCollected(Err(error)) => {
                tracing::warn!(%error, "cannot remove unreferenced payloads from the task log; the next leader will retry");
            }
            Done::BodyDeleted(Ok(())) => {}
            Done::BodiesCollected(Ok(count)) => {
                tracing::debug!(count, "removed unreferenced payloads left by earlier leaders")
            }
        }
    }

    /// Sends start requests for the attempts whose assignment has committed.
    fn send(&mut self, now: Now) {
        for batch in self.core.next_batches(now) {
            let (clients, log) = (Arc::clone(&self.parts.clients), Arc::clone(&self.parts.log));
            let (lease, token) = (Arc::clone(&self.parts.lease), self.parts.token);
            let node = batch.node.clone();
            let probe = self.core.engine.reuses_outcomes(&node);
            let attempts = batch.starts.iter().map(|(start, _)| start.attempt).collect();
            self.spawn("a start request", async move {
                let result = clients.start(token, &*lease, &*log, batch, probe).await;
                Done::Started(node, attempts, result)
            });
        }
    }

    /// Sends the queries that are due to the runners.
    fn send_queries(&mut self, now: Now) {
        for query in self.core.engine.next_queries(now) {
            let (clients, token) = (Arc::clone(&self.parts.clients), self.parts.token);
            self.spawn("a runner query", async move {
                let response = clients.query(token, &query).await;
                Done::Queried(Box::new((query, response)))
            });
        }
    }

    /// Shuts the loop down: rejects waiting requests, writes the last changes, and responds to the requests whose changes commit
    /// in time.
    async fn finish(mut self) {
        self.dismiss_followers();
        self.dismiss_workers();
        self.abort_requests("the leader is shutting down");
        for line in [&mut self.parts.reports, &mut self.parts.events] {
            line.close();
            while let Ok(event) = line.try_recv() {
                event.reject(not_leading(&self.parts.node));
            }
        }
        if !self.broken {
            let now = self.now();
            self.core.engine.save_fences(now);
            self.write();
        }
        let until = tokio::time::Instant::now() + FLUSH;
        while !self.groups.is_empty()
            && let Ok(result) = tokio::time::timeout_at(until, first(&mut self.groups)).await
        {
            self.committed(result);
            if !self.broken {
                self.write();
            }
        }
        self.failures.close();
        self.io.shutdown().await;
    }
}

/// Takes waiting events from a channel until `taken` holds [`TURN_MAX`] of them.
fn more(line: &mut mpsc::Receiver<Event>, taken: &mut Vec<Event>) {
    while taken.len() < TURN_MAX
        && let Ok(event) = line.try_recv()
    {
        taken.push(event);
    }
}
