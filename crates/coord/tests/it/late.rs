//! Late writes: requests that are executed after their caller has stopped waiting.
//!
//! Each scenario takes the enabled faults, and returns its observations or the guarantee that was violated. The same function
//! therefore shows both that the crate keeps the guarantee (`holds_…`), and that the scenario detects a removed protection
//! (`finds_planted_…`).

mod lease;
mod log;
mod watches;
mod writes;

use std::time::Duration;

use clock::BootClock;
use coord::{ClientRuntime, Link, Options, Session};
use failpoints::{Bug, Failpoints};
use tokio::time::Instant;

use crate::common::options;

/// Timeout for expected events, long enough for a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Timeout for events that a planted bug prevents. Without the bug, they take a fraction of this time.
pub(crate) const LIMIT: Duration = Duration::from_secs(8);

/// Returns the failpoints of a scenario: the planted bug, if any, and `points`.
pub(crate) fn faults(bug: Option<Bug>, points: &str) -> Failpoints {
    let plant = bug.map(|bug| format!("plant:{};", bug.name())).unwrap_or_default();
    Failpoints::parse(&format!("{plant}{points}")).unwrap()
}

/// Opens a session with failpoints and creates the base nodes.
pub(crate) async fn session(hosts: impl Into<String>, failpoints: &Failpoints) -> Session {
    let options = Options { failpoints: failpoints.clone(), ..options(hosts) };
    let runtime = ClientRuntime::start().unwrap();
    let session = Session::connect(&options, runtime, BootClock::shared()).await.unwrap();
    crate::common::skeleton(&session.link()).await;
    session
}

/// Polls `ask` until it returns a value. Fails if there is none `within` the given time.
pub(crate) async fn within<T>(
    what: &str,
    within: Duration,
    mut ask: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let deadline = Instant::now() + within;
    loop {
        match tokio::time::timeout_at(deadline, ask()).await {
            Ok(Some(answer)) => return Ok(answer),
            Ok(None) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(10)).await,
            Ok(None) | Err(_) => return Err(format!("not within {within:?}: {what}")),
        }
    }
}

/// Waits until the client has lost its connection but the link has not noticed. Requests submitted now are queued in the client
/// for the next connection.
pub(crate) async fn lost_unnoticed(failpoints: &Failpoints) {
    harness::until("the client has lost its connection", PATIENCE, async || {
        failpoints.history().iter().any(|fact| fact.ends_with("reached coord.lost")).then_some(())
    })
    .await;
}

/// Waits for a connection newer than `last`, and until the server has executed the requests that the client had queued.
pub(crate) async fn back_after(link: &Link, last: u64) {
    let mut state = link.state();
    let back = state.wait_for(|state| state.connection().is_some_and(|connection| connection > last));
    tokio::time::timeout(PATIENCE, back).await.expect("the connection returns").unwrap();
    harness::until("the session answers", PATIENCE, async || link.sync("/").await.ok()).await;
}

/// Returns the number of the current connection.
pub(crate) fn connection(link: &Link) -> u64 {
    link.state().borrow().connection().expect("it is connected")
}
