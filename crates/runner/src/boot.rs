//! Runner startup: takes over the runner's directory and cleans up after an earlier daemon that may have crashed.
//!
//! A canceled boot still awaits its current step, so that nothing continues in the background after the failure.

use std::fs;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use atomic_file::if_exists;
use futures::future::join_all;
use ordered::OrderByKey as _;
use proto::runner::{Boot, Outcome};
use proto::task::AttemptEnd;
use proto::{AttemptId, Incarnation};
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::adopt::Adopted;
use crate::attempt::plain_outcome;
use crate::blocking::blocking;
use crate::cgroup::Parent;
use crate::error::BootFailure;
use crate::incarnations::{Incarnations, remove_unfinished};
use crate::ledger::Ledger;
use crate::leftovers::{self, Leftover};
use crate::limits::Limits;
use crate::machine;
use crate::options::Options;
use crate::outbox::markers::{self, Resumed};
use crate::outbox::{Outbox, Queue};
use crate::rejections::Rejections;
use crate::shim::tail;
use crate::shim::wire::Order;
use crate::store::{self, OpenError, Store};
use crate::workspaces::Workspaces;

/// Time that the shims get to terminate their process trees, before the daemon kills the processes.
const SHIM_GRACE: Duration = Duration::from_millis(500);
/// Timeout for querying a shim for the deadline of its processes. Ample even on a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Upper bound on waiting for another process to release the directory's lock.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which a boot retries the directory lock and checks whether killed processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum time that one scan for killed processes counts toward their deadline. A longer scan indicates that this daemon is
/// slow, not that the processes are stuck.
const SEARCH_COUNTED_MAX: Duration = Duration::from_millis(100);

/// Result of a boot: the clean directory and the state read from it.
#[derive(Debug)]
pub(crate) struct BootState {
    pub(crate) store: Store,
    pub(crate) ended: Vec<Incarnation>,
    /// Running attempts of an earlier daemon that this daemon continues.
    pub(crate) adopted: Vec<Adopted>,
    pub(crate) ledger: Ledger,
    /// The output that is queued for the archive, if an archive is configured.
    pub(crate) outbox: Option<Arc<Outbox>>,
    /// Attempts whose tasks were purged, and whose output the earlier daemon kept for the archive.
    pub(crate) purged: Vec<AttemptId>,
    pub(crate) rejections: Rejections,
    pub(crate) workspaces: Workspaces,
    /// Control group below which every attempt gets a group, or the reason why there is none.
    pub(crate) groups: Result<Parent, String>,
    /// Resource limits that the node can enforce for all processes of a task together.
    pub(crate) limits: Limits,
    pub(crate) machine_boot: Option<Boot>,
    pub(crate) executor: Option<executor::Executor>,
}

/// Takes over the runner's directory, and terminates or adopts the attempts that an earlier daemon left running.
pub(crate) async fn prepare(options: &Options, cancel: &CancellationToken) -> Result<BootState, BootFailure> {
    options.check()?;
    let check_cancelled = || if cancel.is_cancelled() { Err(BootFailure::Cancelled) } else { Ok(()) };
    let disk = |what| move |source| BootFailure::Disk { what, dir: options.data_dir.clone(), source };
    check_cancelled()?;
    let started = time::Instant::now();
    let store = loop {
        let dir = options.data_dir.clone();
        match blocking(move || Ok(Store::open(&dir))).await.map_err(disk("open the runner directory"))? {
            Ok(store) => break store,
            // A daemon that was killed while it started a shim leaves the lock to that child until the child calls exec.
            Err(OpenError::InUse) if started.elapsed() < LOCK_TIMEOUT => {}
            Err(OpenError::InUse) => return Err(BootFailure::InUse { dir: options.data_dir.clone() }),
            Err(OpenError::Io(source)) => return Err(disk("open the runner directory")(source)),
        }
        check_cancelled()?;
        time::sleep(POLL_INTERVAL).await;
    };
    tokio::select! {
        biased;
        () = cancel.cancelled() => {}
        () = options.drill.hold("runner.boot") => {}
    }
    check_cancelled()?;
    let (machine_id, incarnation) = (options.machine_id.clone(), options.incarnation);
    let mut incarnations = {
        let store = store.clone();
        blocking(move || begin(&store, &machine_id, incarnation))
            .await
            .map_err(disk("record the ID of the new daemon process"))?
    };
    check_cancelled()?;
    let Scanned { mut leftovers, unacknowledged, mut acknowledged } = {
        let store = store.clone();
        blocking(move || scan(&store)).await.map_err(disk("read the attempt records"))?
    };
    // The leader reschedules the attempts of a previous name, regardless of the deadlines that this node is granted.
    let is_renamed = incarnations.node.as_ref().is_some_and(|node| *node != options.node);
    let adopted = if options.adopt && !is_renamed { adopt(&store, &mut leftovers).await } else { Vec::new() };
    check_cancelled()?;
    if !adopted.is_empty() {
        tracing::info!(attempts = adopted.len(), "adopting attempts left running by the previous daemon");
    }
    if !leftovers.is_empty() {
        tracing::warn!(
            attempts = leftovers.len(),
            "the previous daemon crashed; terminating its remaining attempts"
        );
        end(&store, &leftovers, options.leftovers_deadline, cancel).await?;
    }
    check_cancelled()?;
    let now_ms = options.clock.wall().0;
    let concluded = {
        let (store, leftovers) = (store.clone(), std::mem::take(&mut leftovers));
        blocking(move || {
            leftovers
                .iter()
                .map(|leftover| conclude(&store, leftover, now_ms))
                .collect::<io::Result<Vec<_>>>()
        })
        .await
        .map_err(disk("record the outcomes of the previous daemon's attempts"))?
    };
    check_cancelled()?;
    incarnations.end_predecessors();
    incarnations.node = Some(options.node.clone());
    let ended = incarnations.ended.clone();
    let rejections = {
        let store = store.clone();
        blocking(move || {
            store::write_durably(&store.incarnations(), &incarnations)?;
            Rejections::load(&store.rejections_dir())
        })
        .await
        .map_err(disk("record that the previous daemon has stopped"))?
    };
    let workspaces = {
        let (store, bytes_max) = (store.clone(), options.workspace_retention_bytes);
        blocking(move || Workspaces::load(&store, bytes_max)).await.map_err(disk("list the workspaces"))?
    };
    let mut ledger = Ledger::new(options.retention);
    let on_disk = |outcome: &Outcome| outcome.output_bytes.min(options.output_bytes_max) + 4096;
    acknowledged.order_by_key(|(_, at)| *at);
    let (outbox, Resumed { unarchived, purged }) = if options.archives_output {
        let ended = acknowledged.iter().map(|(outcome, _)| outcome).chain(&unacknowledged).chain(&concluded);
        let (outbox, resumed) = resume_uploads(options, &store, ended.cloned().collect(), &adopted)
            .await
            .map_err(disk("find the unarchived output"))?;
        (Some(Arc::new(outbox)), resumed)
    } else {
        (None, Resumed::default())
    };
    for (outcome, _) in acknowledged {
        let bytes = on_disk(&outcome);
        ledger.retain(outcome, bytes);
    }
    for outcome in unacknowledged.into_iter().chain(concluded) {
        let bytes = on_disk(&outcome);
        ledger.ended(outcome, Some(bytes));
    }
    unarchived.into_iter().for_each(|attempt| ledger.await_archive(attempt));
    let (groups, limits) = if options.control_groups {
        let dir = options.data_dir.clone();
        // The order matters: `Limits::find` can move processes out of the group that `Parent::find` inspects.
        let found = blocking(move || Ok((Parent::find(&dir), Limits::find(&dir))));
        found.await.unwrap_or_else(|error| (Err(error.to_string()), Limits::none(&error.to_string())))
    } else {
        let off = "cgroups are disabled";
        (Err("disabled in the configuration".to_owned()), Limits::none(off))
    };
    let (given, clock) = (options.boot, Arc::clone(&options.clock));
    let machine_boot = blocking(move || Ok(given.or_else(|| machine::boot(&*clock)))).await.unwrap_or(given);
    Ok(BootState {
        store,
        ended,
        adopted,
        ledger,
        outbox,
        purged,
        rejections,
        workspaces,
        groups,
        limits,
        machine_boot,
        executor: crate::application::start_executor(options)
            .map_err(disk("start the threads of the services"))?,
    })
}

/// Queues the output of an earlier daemon's attempts for the archive, even if that daemon had no archive.
async fn resume_uploads(
    options: &Options,
    store: &Store,
    ended: Vec<Outcome>,
    adopted: &[Adopted],
) -> io::Result<(Outbox, Resumed)> {
    let mut queue = Queue::new(options.output_bytes_max, options.retention.bytes_max);
    let (store, adopted) = (store.clone(), adopted.iter().map(|it| it.attempt).collect::<Vec<_>>());
    blocking(move || {
        let resumed = markers::resume(&store, &mut queue, &ended, &adopted);
        Ok((Outbox::new(store.attempts(), queue), resumed))
    })
    .await
}

fn begin(store: &Store, machine_id: &str, incarnation: Incarnation) -> io::Result<Incarnations> {
    let old = if_exists(store::read(&store.incarnations()))?;
    let (incarnations, ours) = Incarnations::begin(old, machine_id, incarnation);
    if !ours {
        // A moved disk has the only copy of its outcomes, output and workspaces, so these remain.
        tracing::warn!("the data directory comes from another machine; removing its unfinished attempts");
        remove_unfinished(store)?;
    }
    // Persist this before anything runs: the next daemon must know which incarnation left the processes that it terminates.
    store::write_durably(&store.incarnations(), &incarnations)?;
    Ok(incarnations)
}

struct Scanned {
    leftovers: Vec<Leftover>,
    unacknowledged: Vec<Outcome>,
    acknowledged: Vec<(Outcome, SystemTime)>,
}

fn scan(store: &Store) -> io::Result<Scanned> {
    let mut found = Scanned { leftovers: Vec::new(), unacknowledged: Vec::new(), acknowledged: Vec::new() };
    for attempt in store.list()? {
        let dir = store.attempt(attempt);
        if !store::is_intact(store.root(), attempt) {
            tracing::warn!(%attempt, "the attempt directory was replaced or mounted over; ignoring its records");
            found.leftovers.push(Leftover::without_records(attempt, dir));
            continue;
        }
        let outcome = store.outcome(attempt)?;
        if outcome.is_some() {
            store.trash().discard_scratch(attempt);
        }
        match outcome {
            None => found.leftovers.push(Leftover::take(attempt, dir)?),
            Some((outcome, false)) => found.unacknowledged.push(outcome),
            Some((outcome, true)) => {
                let at = fs::metadata(dir.join(store::DONE))?.modified()?;
                found.acknowledged.push((Outcome { result: None, tail: None, ..outcome }, at));
            }
        }
    }
    found.unacknowledged.order_by_key(|outcome| outcome.ended_ms);
    Ok(found)
}

/// Adopts every attempt in `leftovers` whose shim responds, and removes it from the list. Queries all shims concurrently, so that
/// an unresponsive shim does not delay the boot for long.
async fn adopt(store: &Store, leftovers: &mut Vec<Leftover>) -> Vec<Adopted> {
    let queried = std::mem::take(leftovers).into_iter().map(|leftover| {
        let store = store.clone();
        async move {
            let (queried, attempt) = (leftover.clone(), leftover.attempt);
            let response = blocking(move || {
                let _held = store;
                queried.query_shim(RESPONSE_TIMEOUT)
            });
            let adopted = response.await.unwrap_or_else(|error| {
                tracing::debug!(%attempt, %error, "cannot query the shim's status");
                None
            });
            adopted.ok_or(leftover)
        }
    });
    let mut adopted = Vec::new();
    for response in join_all(queried).await {
        match response {
            Ok(survivor) => adopted.push(survivor),
            Err(leftover) => leftovers.push(leftover),
        }
    }
    adopted
}

/// Terminates the processes of the attempts in `leftovers`, and returns when all of them have exited.
async fn end(
    store: &Store,
    leftovers: &[Leftover],
    within: Duration,
    cancel: &CancellationToken,
) -> Result<(), BootFailure> {
    let lost = AttemptEnd::Lost { reason: "the node's daemon was restarted".to_owned() };
    let started = time::Instant::now();
    let mut is_kill_sent = false;
    let mut searched_at = started;
    let mut waited = Duration::ZERO;
    loop {
        let (batch, kill, lost) = (leftovers.to_vec(), started.elapsed() >= SHIM_GRACE, lost.clone());
        let (store, should_send_kill) = (store.clone(), !std::mem::replace(&mut is_kill_sent, true));
        let left = blocking(move || {
            let _held = store;
            if should_send_kill {
                batch.iter().for_each(|leftover| leftover.send_command(&Order::Kill { end: lost.clone() }));
            }
            if kill {
                leftovers::kill(&batch)?;
            }
            let left = leftovers::survivors(&batch)?;
            if left.is_empty() {
                leftovers::remove_groups(&batch);
            }
            Ok(left)
        })
        .await;
        if left.as_ref().is_ok_and(Vec::is_empty) {
            return Ok(());
        }
        waited += searched_at.elapsed().min(SEARCH_COUNTED_MAX);
        searched_at = time::Instant::now();
        if waited >= within {
            return Err(match left {
                Ok(left) => {
                    let pids = left.iter().take(10).map(|id| id.pid).collect();
                    BootFailure::Leftovers { count: left.len(), pids, after: within }
                }
                // If `/proc` cannot be read, there is no proof that the processes have exited.
                Err(source) => BootFailure::Disk {
                    what: "find the previous daemon's processes",
                    dir: "/proc".into(),
                    source,
                },
            });
        }
        tokio::select! {
            () = cancel.cancelled() => return Err(BootFailure::Cancelled),
            () = time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Returns the outcome that the shim recorded. If there is none, records that the attempt was lost.
fn conclude(store: &Store, leftover: &Leftover, now_ms: u64) -> io::Result<Outcome> {
    let (attempt, path) = (leftover.attempt, leftover.dir.join(store::EXIT));
    let outcome = lost(attempt, now_ms);
    if !leftover.is_intact {
        // The removal itself reports any files that remain.
        let _ = store.purge(attempt);
        return Ok(outcome);
    }
    store.trash().discard_scratch(attempt);
    if let Some(outcome) = store::read_whole(&path)? {
        return Ok(outcome);
    }
    let outcome = Outcome { tail: tail::recover(&leftover.dir), ..outcome };
    // Without the record, the next boot reaches the same conclusion.
    if let Err(error) = store::write_durably(&path, &outcome) {
        tracing::warn!(%attempt, %error, "cannot record that the attempt was lost");
    }
    Ok(outcome)
}

fn lost(attempt: AttemptId, now_ms: u64) -> Outcome {
    let end = AttemptEnd::Lost { reason: "the node's daemon was restarted".to_owned() };
    plain_outcome(attempt, end, None, now_ms)
}
