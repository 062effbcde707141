//! The health of a worker and its counters.

use std::sync::Arc;
use std::time::Duration;

use clock::{Clock, ManualClock, SharedClock};
use proto::worker::SyncResponse;

use super::{Leader, attempt, start};
use crate::monitor::Publisher;
use crate::{Monitor, Status};

#[test]
fn the_lease_expires_even_if_the_loop_hangs() {
    let clock = ManualClock::default();
    let shared: SharedClock = Arc::new(clock.clone());
    let monitor = Monitor::default();
    let publisher = Publisher(monitor.clone());
    publisher.renew(clock.now() + Duration::from_secs(30), &shared);
    assert!(monitor.status().is_healthy());
    assert!(!Status { stuck: 1, ..monitor.status() }.is_healthy());
    clock.advance(Duration::from_secs(30));
    assert!(!monitor.status().connected);
}

#[tokio::test]
async fn the_status_follows_the_attempts() {
    let mut leader = Leader::new();
    let starts = vec![start(1, Some(1)), start(2, None), start(3, None)];
    leader.respond(SyncResponse { starts, ..leader.renewal() }).await;
    let (_, reply) = leader.until(|request| !request.ends.is_empty()).await;
    reply.send(SyncResponse { cancel: vec![attempt(2)], ..leader.renewal() }).unwrap();
    let pending = leader.until(|request| request.ends.len() == 2).await;
    let expected = Status {
        connected: true,
        running: 1,
        unreported: 2,
        succeeded: 1,
        interrupted: 1,
        ..Status::default()
    };
    assert_eq!(leader.monitor.status(), expected);

    drop(pending);
    leader.session.drain();
    let _pending = leader.until(|request| request.leaving).await;
    assert_eq!(leader.monitor.status(), Status { draining: true, ..expected });
}
