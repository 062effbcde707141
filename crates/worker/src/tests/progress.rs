//! The delay of progress reports, and the requests that they cause.

use std::time::Duration;

use proto::worker::{SyncResponse, WorkerStart};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{Leader, start};
use crate::{Context, Failure, Kind};

static BEGIN: Notify = Notify::const_new();

/// Reports progress continuously from `BEGIN` until its cancellation.
#[derive(Serialize, Deserialize)]
pub(super) struct Count(Option<usize>);

impl Kind for Count {
    const NAME: &str = "count";
    type Output = ();
}

pub(super) async fn count(context: Context, _: Count) -> Result<(), Failure> {
    BEGIN.notified().await;
    for number in 0_u64.. {
        context.check()?;
        context.progress(None, number.to_string());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

#[tokio::test]
async fn progress_replaces_a_long_wait_but_not_a_short_one() {
    let mut leader = Leader::new();
    let starts = vec![WorkerStart { kind: Count::NAME.to_owned(), ..start(1, None) }];
    leader.respond(SyncResponse { starts, ..leader.renewal() }).await;
    let (long, _unanswered) = leader.until(|request| !request.holding.is_empty()).await;
    assert_eq!((long.wait_ms, long.reports.len()), (1_000, 0));

    BEGIN.notify_one();
    let (short, reply) = leader.until(|_| true).await;
    assert_eq!((short.wait_ms, short.reports.len()), (250, 1));
    let next = tokio::time::timeout(Duration::from_millis(300), leader.requests.recv()).await;
    assert!(next.is_err(), "a report has replaced a short wait");

    reply.send(leader.renewal()).unwrap();
    let later = leader.until(|request| !request.reports.is_empty()).await.0;
    assert_ne!(later.reports[0].message, short.reports[0].message);
}
