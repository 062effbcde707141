//! Transitions between the dispatcher's phases.

use std::sync::Arc;
use std::time::Duration;

use attempts::{Fence, millis};
use failpoints::Bug;
use lifecycle::{Ended, OwnerLoop, Progress};
use ordered::CollectMap as _;
use placement::MemberInfo;
use proto::{Epoch, ScheduleId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use task_engine::{FRESH_HEARTBEATS, Now, Settings};
use task_store::Database;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::clients::{Clients, Runners};
use crate::config::Config;
use crate::core::Core;
use crate::driver::{Driver, EVENTS_MAX, Parts};
use crate::handle::{Handle, SUBMISSIONS_KIB_MAX};
use crate::storage::{Authority, Opened, Storage};

/// Time after which a stage of a turn leaves its remaining work to the next turn.
const TIME_SLICE: Duration = Duration::from_millis(50);

/// Time for which a new leader waits for the members' inventories. Later responses are handled after it has begun to serve.
const SURVEY: Duration = Duration::from_millis(500);

/// Time limit for the first commit of a new leader.
const FIRST_COMMIT: Duration = Duration::from_secs(5);

/// Time limit for closing the storage after the dispatcher could not start.
const UNWIND: Duration = Duration::from_secs(1);

/// Reason why the dispatcher could not start. Everything that it had opened has been closed again.
#[derive(Debug, thiserror::Error)]
pub enum RecoverFailure {
    /// The caller cancelled the start.
    #[error("recovery was cancelled")]
    Cancelled,
    /// The task log could not be opened.
    #[error("cannot open the task log: {0}")]
    Log(String),
    /// The log holds a damaged record.
    #[error("cannot read the task log: {0}")]
    Unreadable(String),
    /// The log holds a record that was written by a later release.
    #[error("cannot read the task log: {0}")]
    Newer(String),
}

/// Result of stopping the dispatcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Descriptions of everything that could not be stopped or closed properly. Empty if there was no problem.
    pub problems: Vec<String>,
}

/// The inputs for one term of leadership, besides the configuration and the storage.
#[derive(Debug)]
pub(crate) struct Inputs {
    pub(crate) token: proto::FencingToken,
    pub(crate) lease: Arc<dyn Authority>,
    pub(crate) claimed: clock::Instant,
    pub(crate) members: watch::Receiver<Arc<Vec<MemberInfo>>>,
    pub(crate) runners: Arc<dyn Runners>,
    pub(crate) progress: Progress,
}

/// The running owner loop, with the signals that make it drain and stop.
#[derive(Debug)]
pub(crate) struct Loop {
    pub(crate) epoch: proto::Epoch,
    pub(crate) handle: Handle,
    pub(crate) owner: OwnerLoop<()>,
    pub(crate) drain: CancellationToken,
    pub(crate) stop: CancellationToken,
    pub(crate) config: Config,
}

/// Reads the log, commits the first record of the new term, queries the runners for their attempts, and starts the loop.
pub(crate) async fn recover(
    config: &Config,
    storage: &mut dyn Storage,
    inputs: Inputs,
    cancel: CancellationToken,
) -> Result<Loop, RecoverFailure> {
    let work = begin(config, storage, inputs, cancel.clone());
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RecoverFailure::Cancelled),
        result = work => result,
    }
}

/// Injects a bug for tests: the last tasks that schedules have created are created again under other IDs.
fn repeat_last_ticks(db: &mut Database, epoch: Epoch) {
    for key in db.schedule_keys() {
        db.change_schedule(key, |schedule| {
            schedule.id = ScheduleId::from_u128(schedule.id.as_u128() ^ u128::from(epoch.0));
            schedule.progress.until_ms = schedule.progress.until_ms.saturating_sub(3_000);
        });
    }
}

/// Injects a bug for tests: the fences of silent runners start again.
fn prune_revocations(db: &mut Database) {
    let extended = db.meta().extended().map(|(node, right)| (node.clone(), millis(right))).collect_map();
    db.set_fences(millis(db.meta().usual()), extended, Vec::new());
}

async fn begin(
    config: &Config,
    storage: &mut dyn Storage,
    inputs: Inputs,
    cancel: CancellationToken,
) -> Result<Loop, RecoverFailure> {
    let Inputs { token, lease, claimed, members, runners, progress } = inputs;
    let Opened { log, live, standby, session_timeout } =
        storage.open(cancel).await.map_err(|error| RecoverFailure::Log(error.to_string()))?;
    config.failpoints.hold("dispatcher.recover").await;
    let warm = standby.is_some();
    let read = progress.clone();
    let replayed = run_blocking(move || match standby {
        Some(standby) => standby.finish(),
        None => Database::replay(live.into_iter().inspect(|_| read.step())),
    });
    let replayed = replayed.await?;
    let mut db = replayed.map_err(|error| {
        let why = text::with_causes(&error);
        if error.is_newer() { RecoverFailure::Newer(why) } else { RecoverFailure::Unreadable(why) }
    })?;
    if config.failpoints.injects(Bug::TickTwice) {
        repeat_last_ticks(&mut db, token.epoch);
    }
    if config.failpoints.injects(Bug::RestartFence) {
        prune_revocations(&mut db);
    }
    db.report_to(lifecycle::LongPoll::loop_progress(&config.stalls));
    db.granted(config.fence_after);
    if db.is_dirty() {
        // No heartbeat may be acknowledged before the log contains the longest right to run.
        let commit = log.append(db.take_changes()).map_err(|error| RecoverFailure::Log(error.to_string()))?;
        match tokio::time::timeout(FIRST_COMMIT, commit).await {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => return Err(RecoverFailure::Log(failure.to_string())),
            Err(_) => {
                return Err(RecoverFailure::Log(format!(
                    "timed out after {FIRST_COMMIT:?} waiting for the first commit"
                )));
            }
        }
    }
    let granted = db.meta().usual();
    let fence = Fence::new(claimed, session_timeout, granted, config.drift);
    let absent = Arc::clone(&config.absent.borrow());
    let settings = Settings {
        token,
        fence_after: config.fence_after,
        disconnect_tolerance_max: config.disconnect_tolerance_max,
        ledger: config.ledger.clone(),
        retention: config.retention,
        archive_backlog_bytes: config.archive_backlog_bytes,
        values: config.values,
        queue_tasks_max: config.queue_tasks_max,
        payload_inline_max: config.payload_inline_max,
        priority_ageing: config.priority_ageing,
        priority_overtakes_max: config.priority_overtakes_max,
        on_failure: config.on_failure.clone(),
        levels: config.levels.clone().into(),
        absent,
        guards_reboots: config.guards_reboots,
        verified_clock: config.verified_clock.clone(),
        time_slices: lifecycle::TimeSlices::new(Arc::clone(&config.clock), TIME_SLICE),
        failpoints: config.failpoints.clone(),
    };
    let now = Now { at: config.clock.now(), wall_ms: config.clock.wall().0 };
    let rng = StdRng::seed_from_u64(config.rng_seed ^ token.epoch.0);
    let fresh = config.heartbeat * FRESH_HEARTBEATS;
    tracing::debug!("task database loaded");
    let core = run_blocking(move || Core::recover(settings, db, fence, fresh, rng, now, &progress)).await?;
    let ((open, queued), level) = (core.load(), config.levels.borrow().cluster);
    tracing::info!(epoch = %token.epoch, warm, open, queued, level, "task log replayed");

    let clients = Arc::new(Clients::new(runners));
    let (events_in, events) = mpsc::channel(EVENTS_MAX);
    let (reports_in, reports) = mpsc::channel(EVENTS_MAX);
    let (failed, failures) = watch::channel(None);
    let (progressed, progress_at) = watch::channel(config.clock.now());
    let (drain, stop) = (CancellationToken::new(), CancellationToken::new());
    let bodies = Arc::downgrade(&log);
    let archives = config.archive_backlog_bytes.is_some();
    let output = config.output.begin_term(Arc::clone(&config.clock), archives);
    let weak_lease = Arc::downgrade(&lease);
    let output_term = Arc::clone(&output.0);
    let parts = Parts {
        node: config.node.clone(),
        token,
        lease,
        clock: Arc::clone(&config.clock),
        log,
        append_bytes_max: config.append_bytes_max,
        clients: Arc::clone(&clients),
        output,
        members,
        absent: config.absent.clone(),
        events,
        reports,
        failed,
        progressed,
        drain: drain.clone(),
        stop: stop.clone(),
        stalls: config.stalls.clone(),
        metrics: config.metrics.clone(),
        failpoints: config.failpoints.clone(),
    };
    let mut driver = Driver::new(core, parts);
    driver.survey(SURVEY).await;
    config.failpoints.record(config.clock.now(), || format!("open dispatcher id={}", token.epoch.0));
    let owner = OwnerLoop::start(config.stalls.clone(), Arc::clone(&config.clock), driver.run());
    let handle = Handle {
        node: config.node.clone(),
        events: events_in,
        reports: reports_in,
        submissions: Arc::new(Semaphore::new(SUBMISSIONS_KIB_MAX as usize)),
        failed: failures,
        progress_at,
        clients,
        log: bodies,
        lease: weak_lease,
        output: output_term,
        permit: None,
        restoring: Arc::new(Semaphore::new(1)),
        searching: Arc::new(Semaphore::new(1)),
    };
    Ok(Loop { epoch: token.epoch, handle, owner, drain, stop, config: config.clone() })
}

/// Runs slow work on a separate thread, so that the dispatcher is not reported as hanging; with a million tasks the work takes
/// seconds. If the future is dropped, the result is lost, but the work still runs to completion.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RecoverFailure> {
    let done = lifecycle::spawn_blocking(work).await;
    done.map_err(|error| RecoverFailure::Unreadable(format!("replay crashed: {error}")))
}

/// Stops the loop and closes the storage. Both together take at most `within`.
pub(crate) async fn stop(mut work: Loop, storage: Box<dyn Storage>, within: Duration) -> Report {
    let until = tokio::time::Instant::now() + within;
    let mut problems = Vec::new();
    work.config.failpoints.hold("dispatcher.stop").await;
    tracing::debug!("stopping the dispatcher");
    work.stop.cancel();
    // The loop gets half of the time, the storage the rest.
    match work.owner.end(until - within / 2).await {
        Ended::Reported(()) => {}
        Ended::Crashed(error) => {
            problems.push(format!("the dispatcher loop exited unexpectedly: {error}"));
        }
        Ended::Overdue => {
            problems
                .push(format!("the dispatcher loop did not stop within {:?} and was aborted", within / 2));
            // A term ends only when nothing can act on its behalf anymore.
            work.owner.gone().await;
        }
    }
    tracing::debug!("dispatcher loop stopped");
    let left = until.saturating_duration_since(tokio::time::Instant::now());
    if let Err(error) = storage.close(left).await {
        problems.push(error.to_string());
    }
    let Loop { epoch, config, .. } = &work;
    config.failpoints.record(config.clock.now(), || format!("close dispatcher id={}", epoch.0));
    Report { problems }
}

/// Closes the storage after the dispatcher could not start.
pub(crate) async fn unwind(storage: Box<dyn Storage>) {
    if let Err(error) = storage.close(UNWIND).await {
        tracing::warn!(problem = error.to_string(), "cannot close the task log after a failed recovery");
    }
}
