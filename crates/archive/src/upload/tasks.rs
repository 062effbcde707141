//! Uploads the leader's finished tasks and its gaps.

use std::time::Duration;

use proto::ClusterId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::Batch;
use tokio::time::{Instant, sleep, timeout};

use super::Upload;
use crate::context::{Context, POLL_INTERVAL, ask};
use crate::format::{self, Rows};
use crate::health::Activity;
use crate::layout::{FileName, Stream, Writer};
use crate::store::{Error, Put};

/// Keeps the backlog current, even while an upload hangs. Never returns.
pub(crate) async fn poll(context: &Context) {
    loop {
        // The errors concern the node's role, which the status shows elsewhere.
        let _ = context.poll_backlog().await;
        sleep(POLL_INTERVAL).await;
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
    let waiting = context.backlog.borrow().as_ref().map_or(0, |backlog| backlog.tasks);
    let Some(batch) = unless_deposed(ask(sources.archive_batch()).await)?.flatten() else { return Ok(false) };
    let (id, is_more) = (batch.id, batch.is_repeated || (1..waiting).contains(&(batch.tasks.len() as u64)));
    write(context, cluster, batch).await?;
    let is_confirmed = unless_deposed(ask(sources.batch_archived(id)).await)?.is_some();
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

async fn write(context: &Context, cluster: ClusterId, batch: Batch) -> Result<(), Error> {
    let Batch { id, is_repeated, tasks: mut bulk, gap } = batch;
    let others: Vec<_> = bulk.extract_if(.., |task| !format::is_bulk(task)).collect();
    let files = [
        (Stream::Tasks, false, others.len(), Rows::Tasks(others)),
        (Stream::Tasks, true, bulk.len(), Rows::Tasks(bulk)),
        (Stream::Gaps, false, usize::from(gap.is_some()), Rows::Gaps(gap.into_iter().collect())),
    ];
    for (stream, is_bulk, count, rows) in files {
        let name = FileName { cluster, stream, at_ms: id.at_ms, writer: Writer::Leader(id.epoch), is_bulk };
        if count == 0 || (is_repeated && context.store.exists(&name).await?) {
            continue;
        }
        let put = Upload::encode(context, name, rows).await?.store(context).await?;
        if stream == Stream::Tasks && put == Put::Created {
            context.options.metrics.tasks.inc_by(count as u64);
        }
    }
    if is_repeated {
        // The index has to read the files of the earlier attempt before retention purges their tasks.
        context.index.invalidate();
    }
    Ok(())
}
