//! Distributes events to all listeners of this node, from a single poller.
//!
//! ```text
//! changes, status ──► questions ──► feed (newest frames) ──► listener, listener, …
//! ```
//!
//! The poller, `questions`, is a future that all listeners share: any of them drives it, and it is dropped with the last one. The
//! node therefore sends no requests while it has no listeners, and no background task is needed.

mod feed;
mod questions;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use lifecycle::Mutex;
use proto::api::call;
use tokio::sync::watch;
use tokio::time::Instant;

use self::feed::{Feed, Place};
use crate::caller::Caller;

/// The interval at which a listener's read access is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for that check, which the node handles locally.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(5);

type Poller = BoxFuture<'static, ()>;

/// The event distributor of a node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hub(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    feed: Mutex<Feed>,
    /// Wakes listeners.
    updates: watch::Sender<()>,
    questions: Mutex<Option<WeakShared<Poller>>>,
}

impl Hub {
    /// Creates a listener that starts after the change with the ID `after`, or with the most recent changes.
    pub(crate) fn listen(&self, caller: Caller, after: Option<String>) -> Listener {
        let updates = self.0.updates.subscribe();
        let mut current = self.0.questions.lock();
        let questions = match current.as_ref().and_then(WeakShared::upgrade) {
            Some(questions) if questions.peek().is_none() => questions,
            _ => {
                self.0.feed.lock().begin();
                let questions = questions::run(Arc::clone(&self.0), caller.clone()).boxed().shared();
                *current = questions.downgrade();
                questions
            }
        };
        let place = Place::new(after);
        Listener { hub: Arc::clone(&self.0), caller, questions, updates, place, looked_at: Instant::now() }
    }
}

impl Inner {
    /// Changes the feed, and wakes listeners.
    fn publish<T>(&self, change: impl FnOnce(&mut Feed) -> T) -> T {
        let result = change(&mut self.feed.lock());
        self.updates.send_replace(());
        result
    }
}

/// The subscription of one client.
#[derive(Debug)]
pub(crate) struct Listener {
    hub: Arc<Inner>,
    caller: Caller,
    questions: Shared<Poller>,
    updates: watch::Receiver<()>,
    place: Place,
    looked_at: Instant,
}

impl Listener {
    /// Returns the next events, or `None` if the client is too slow or has lost its read access.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if self.looked_at.elapsed() >= RECHECK_INTERVAL {
                self.looked_at = Instant::now();
                let seen = self.caller.call(RECHECK_TIMEOUT, call::incarnation());
                if seen.await.is_err_and(|problem| problem.is_forbidden()) {
                    return None;
                }
            }
            self.updates.mark_unchanged();
            match self.hub.feed.lock().take(&mut self.place) {
                Ok(events) if events.is_empty() => {}
                Ok(events) => return Some(events),
                Err(feed::TooSlow) => return None,
            }
            tokio::select! {
                () = &mut self.questions => return None,
                // This cannot fail, because the hub owns the sender.
                _ = self.updates.changed() => {}
                () = tokio::time::sleep_until(self.looked_at + RECHECK_INTERVAL) => {}
            }
        }
    }
}
