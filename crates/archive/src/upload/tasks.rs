//! Uploads the leader's finished tasks and its gaps.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::archive::Batch;
use proto::{ClusterId, TaskId};
use tokio::time::{Instant, sleep, timeout};

use super::pace::Pace;
use super::parts::{Parts, Step};
use super::{Upload, decode};
use crate::context::{Context, POLL_INTERVAL, call_dispatcher};
use crate::format::{self, Rows};
use crate::health::Activity;
use crate::layout::{FileName, Stream, Writer};
use crate::manifest;
use crate::store::{Error, Put};

/// Keeps the backlog current, even while an upload hangs. Never returns.
pub(crate) async fn poll(context: &Context) {
    let mut pace = Pace::default();
    loop {
        // The errors concern the node's role, which the status shows elsewhere.
        let _ = context.poll_backlog().await;
        // A follower does not slow down, because the poll also detects that it has become the leader.
        let is_empty = context.backlog.borrow().as_ref().is_some_and(|it| it.tasks == 0 && it.gap.is_none());
        sleep(pace.pause(&context.options, is_empty)).await;
    }
}

/// Uploads a batch whenever one is due. Never returns.
pub(crate) async fn run(context: &Context) {
    let mut waiting_since = None;
    let mut backlog = context.backlog.subscribe();
    loop {
        let flushes = *context.flushes.borrow();
        let (is_waiting, is_urgent) =
            backlog.borrow_and_update().as_ref().map_or((false, false), |backlog| {
                (backlog.tasks > 0 || backlog.gap.is_some(), backlog.is_urgent)
            });
        waiting_since = is_waiting.then(|| waiting_since.unwrap_or_else(Instant::now));
        let is_due = is_urgent
            || flushes.requested > flushes.completed
            || waiting_since.is_some_and(|since| since.elapsed() >= context.options.flush_interval)
            || context.health.error(Activity::Tasks).is_some();
        if let Some(cluster) = context.cluster().filter(|_| is_due && context.is_leader()) {
            match flush(context, cluster).await {
                Ok(is_more) => {
                    context.health.succeeded(Activity::Tasks);
                    waiting_since = None;
                    if is_more {
                        continue;
                    }
                    context.flushes.send_modify(|all| all.completed = flushes.requested);
                    // Retention is waiting almost all the time on a busy cluster. The pause keeps its files large.
                    let _ = timeout(POLL_INTERVAL, context.flush_requested.notified()).await;
                }
                Err(error) => sleep(context.health.failed(Activity::Tasks, &error)).await,
            }
        } else {
            tokio::select! {
                _ = backlog.changed() => {}
                () = context.flush_requested.notified() => {}
                () = sleep(POLL_INTERVAL), if is_waiting || is_due => {}
            }
        }
    }
}

/// Archives the tasks that have finished so far. Returns `false` if that takes longer than `within`.
pub(crate) async fn flush_now(context: &Context, within: Duration) -> bool {
    let mut number = 0;
    context.flushes.send_modify(|all| {
        all.requested += 1;
        number = all.requested;
    });
    context.flush_requested.notify_one();
    timeout(within, context.flushes.subscribe().wait_for(|all| all.completed >= number)).await.is_ok()
}

/// Archives one batch. Returns `true` if tasks that were already waiting did not fit in it.
pub(crate) async fn flush(context: &Context, cluster: ClusterId) -> Result<bool, Error> {
    if context.health.error(Activity::Tasks).is_some() {
        // Building a batch takes the dispatcher's time, so it is not repeated while the storage is unavailable.
        context.store.probe(cluster).await?;
    }
    let sources = &context.options.sources;
    let _ = context.poll_backlog().await;
    // A bucket accepts uploads even after it has been emptied.
    if !manifest::update(context, cluster, &|_| ()).await? {
        return Ok(false);
    }
    let waiting = context.backlog.borrow().as_ref().map_or(0, |backlog| backlog.tasks);
    let Some(batch) = unless_deposed(call_dispatcher(sources.archive_batch()).await)?.flatten() else {
        return Ok(false);
    };
    let (id, is_more) = (batch.id, batch.is_repeated || (1..waiting).contains(&(batch.tasks.len() as u64)));
    let rejected = Box::pin(write(context, cluster, batch)).await?;
    let is_confirmed = unless_deposed(call_dispatcher(sources.batch_archived(id, rejected)).await)?.is_some();
    let _ = context.poll_backlog().await;
    Ok(is_confirmed && is_more)
}

/// Returns `None` for the errors which mean that this node has no tasks to archive.
fn unless_deposed<T>(result: Result<T, ApiError>) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind, ApiErrorKind::NoLeader | ApiErrorKind::Conflict) => Ok(None),
        Err(error) => Err(Error::other(error.message)),
    }
}

/// Stores a batch, and returns the tasks that the storage rejects.
async fn write(context: &Context, cluster: ClusterId, batch: Batch) -> Result<Vec<TaskId>, Error> {
    let Batch { id, is_repeated, tasks: mut bulk, gap } = batch;
    let others: Vec<_> = bulk.extract_if(.., |task| !format::is_bulk(task)).collect();
    let files = [
        (false, Rows::Tasks(others)),
        (true, Rows::Tasks(bulk)),
        (false, Rows::Gaps(gap.into_iter().collect())),
    ];
    let mut rejected = Vec::new();
    for (is_bulk, mut rows) in files {
        let (stream, count) = (rows.stream(), rows.len());
        let name = FileName { cluster, stream, at_ms: id.at_ms, writer: Writer::Leader(id.epoch), is_bulk };
        if count == 0 || (is_repeated && context.store.exists(&name).await?) {
            continue;
        }
        let stored_parts = if is_repeated { remove_stored(context, &name, &mut rows).await? } else { 0 };
        if stored_parts == 0 {
            let mut upload = Upload::encode(context, name.clone(), rows).await?;
            match upload.store(context).await {
                Err(error) if error.is_rejected() => rows = decode(context, stream, upload.bytes).await?,
                put => {
                    if put? == Put::Created && stream == Stream::Tasks {
                        context.options.metrics.tasks.inc_by(count as u64);
                    }
                    continue;
                }
            }
        }
        rejected.extend(write_parts(context, &name, stored_parts + 1, rows).await?);
    }
    if is_repeated {
        // The index has to read the files of the earlier attempt before retention purges their tasks.
        context.index.invalidate();
    }
    Ok(rejected)
}

/// Removes the rows that earlier attempts have stored in parts of the file `name`. Returns the number of these parts.
async fn remove_stored(context: &Context, name: &FileName, rows: &mut Rows) -> Result<u64, Error> {
    let mut count = 0;
    while context.store.exists(&name.part(count + 1)).await? {
        count += 1;
        let Rows::Tasks(tasks) = &mut *rows else {
            // A batch has only one gap.
            *rows = Rows::Gaps(Vec::new());
            break;
        };
        // The tasks of an unreadable or corrupt part are stored again.
        let file = match context.store.get(&name.part(count)).await {
            Err(error) if error.is_unreadable() => continue,
            file => file?,
        };
        if let Ok(stored) = decode(context, Stream::Tasks, file).await {
            let stored = ids(&stored);
            tasks.retain(|one| !stored.contains(&one.task.id));
        }
    }
    Ok(count)
}

/// Stores the rows of the rejected file `name` in consecutive parts from `number` on. Returns the tasks that were skipped.
async fn write_parts(
    context: &Context,
    name: &FileName,
    mut number: u64,
    mut rows: Rows,
) -> Result<Vec<TaskId>, Error> {
    if let Rows::Tasks(tasks) = &mut rows {
        // Release 0.3 ignores the parts if it repeats the batch. This flag makes every index count such tasks once.
        tasks.iter_mut().for_each(|task| task.is_revised = true);
    }
    let (mut parts, mut skipped) = (Parts::default(), Vec::new());
    parts.add(rows);
    while let Some(step) = Box::pin(parts.step(context, name.part(number))).await? {
        match step {
            Step::Stored(count) => {
                number += 1;
                if name.stream == Stream::Tasks {
                    context.options.metrics.tasks.inc_by(count as u64);
                }
            }
            Step::Split => {}
            Step::Skipped(rows) => skipped.extend(ids(&rows)),
        }
    }
    Ok(skipped)
}

fn ids(rows: &Rows) -> BTreeSet<TaskId> {
    let Rows::Tasks(tasks) = rows else { return BTreeSet::new() };
    tasks.iter().map(|one| one.task.id).collect()
}
