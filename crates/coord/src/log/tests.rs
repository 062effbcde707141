//! Tests of the whole log on an in-memory service, with paused time.

mod bodies;
mod combining;
mod faults;
mod follower;
mod model;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::memory::{MemoryService, Session};
use super::testing::names;
use super::{
    Change, Changed, Commit, CommitError, Live, LogFollower, LogOptions, OpenError, Replayed, TaskLog,
};

fn options() -> LogOptions {
    LogOptions {
        segment_bytes_max: 1024,
        in_flight: 4,
        linger: Duration::from_millis(1),
        queue_bytes_max: 64 * 1024,
        budget_bytes: 64 * 1024,
        reserve_bytes: 8 * 1024,
    }
}

async fn open_with(
    session: &Session,
    epoch: i32,
    options: LogOptions,
) -> Result<(TaskLog, Vec<Live>), OpenError> {
    let names = names(epoch);
    let (log, replayed) = TaskLog::open_on(Arc::new(session.clone()), names, options, None).await?;
    let Replayed::Whole(live) = replayed else { panic!("nothing was read ahead: {replayed:?}") };
    Ok((log, live))
}

async fn open_at(session: &Session, epoch: i32) -> Result<(TaskLog, Vec<Live>), OpenError> {
    open_with(session, epoch, options()).await
}

/// Starts a new term on a new session.
async fn term_with(service: &MemoryService, options: LogOptions) -> (Session, TaskLog, Vec<Live>) {
    let session = Session::new(service);
    let (log, live) = open_with(&session, service.elect(), options).await.unwrap();
    (session, log, live)
}

async fn term(service: &MemoryService) -> (Session, TaskLog, Vec<Live>) {
    term_with(service, options()).await
}

fn put(key: u128, revision: u64, body: &str) -> Vec<Change> {
    vec![Change { key, revision, body: Some(Bytes::copy_from_slice(body.as_bytes())), urgent: false }]
}

fn gone(key: u128, revision: u64) -> Vec<Change> {
    vec![Change { key, revision, body: None, urgent: true }]
}

fn states(live: &[Live]) -> Vec<(u128, u64)> {
    live.iter().map(|live| (live.key, live.revision)).collect()
}

/// Runs all tasks until they are idle, and advances the paused clock by half a second.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(500)).await;
}

/// Returns the commit's result, if it has resolved.
fn told(commit: &mut Commit) -> Option<Result<(), CommitError>> {
    // Otherwise Tokio would report every commit as pending after 128 polls without a yield.
    futures::FutureExt::now_or_never(tokio::task::unconstrained(commit))
}
