//! The delay of progress reports, and the requests that they cause.

use std::time::Duration;

use proto::worker::{SyncResponse, WorkerStart};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{Exchange, Leader, start};
use crate::{Context, Failure, Kind};

/// The start signals of the handlers. Each test has its own, because tests can share a process.
static BEGIN: [Notify; 2] = [const { Notify::const_new() }; 2];

/// Reports progress continuously from the notification of its entry in `BEGIN` until its cancellation.
#[derive(Serialize, Deserialize)]
pub(super) struct Count(Option<usize>);

impl Kind for Count {
    const NAME: &str = "count";
    type Output = ();
}

pub(super) async fn count(context: Context, Count(test): Count) -> Result<(), Failure> {
    BEGIN[test.unwrap()].notified().await;
    for number in 0_u64.. {
        context.check()?;
        context.progress(None, number.to_string());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Starts `Count`, and returns the first request that holds it.
async fn start_count(leader: &mut Leader, test: usize) -> Exchange {
    let starts = vec![WorkerStart { kind: Count::NAME.to_owned(), ..start(1, Some(test)) }];
    leader.respond(SyncResponse { starts, ..leader.renewal() }).await;
    leader.until(|request| !request.holding.is_empty()).await
}

#[tokio::test]
async fn progress_replaces_a_long_wait_but_not_a_short_one() {
    let mut leader = Leader::new();
    let (long, _unanswered) = start_count(&mut leader, 0).await;
    assert_eq!((long.wait_ms, long.reports.len()), (1_000, 0));

    BEGIN[0].notify_one();
    let (short, reply) = leader.until(|_| true).await;
    assert_eq!((short.wait_ms, short.reports.len()), (250, 1));
    let next = tokio::time::timeout(Duration::from_millis(300), leader.requests.recv()).await;
    assert!(next.is_err(), "a report has replaced a short wait");

    reply.send(leader.renewal()).unwrap();
    let later = leader.until(|request| !request.reports.is_empty()).await.0;
    assert_ne!(later.reports[0].message, short.reports[0].message);
}

#[tokio::test]
async fn progress_does_not_replace_a_late_request() {
    let mut leader = Leader::new();
    let (late, reply) = start_count(&mut leader, 1).await;
    tokio::time::sleep(Duration::from_millis(late.wait_ms)).await;

    BEGIN[1].notify_one();
    let next = tokio::time::timeout(Duration::from_millis(300), leader.requests.recv()).await;
    assert!(next.is_err(), "a report has replaced a late request");

    reply.send(leader.renewal()).unwrap();
    leader.until(|request| !request.reports.is_empty()).await;
}
