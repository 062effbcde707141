//! Combines the waits for many results into few long polls. The waiting callers drive the requests, so there
//! is no background task.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Jitter};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use lifecycle::Mutex;
use proto::TaskId;
use proto::worker::TaskResult;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::error::{Error, ErrorKind};

/// The duration of one long poll.
const POLL: Duration = Duration::from_secs(5);
/// The maximum number of tasks in a poll. When one of them finishes, the others are requested again.
const TASKS_MAX: usize = 256;
/// The maximum number of concurrent polls. A node accepts 1,024 requests on a connection.
const POLLS_MAX: usize = 512;
/// A poll collects tasks for one millisecond per this number of open polls, which keeps that number low.
const POLLS_PER_MS: usize = 16;
/// The time without a response after which a wait fails. It allows for several failovers.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(120);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A poll, which returns its finished tasks, and `None` for each unknown one.
type Poll = BoxFuture<'static, Result<Arc<HashMap<TaskId, Option<TaskResult>>>, Error>>;

#[derive(Debug)]
pub(crate) struct Waits {
    latest: Mutex<Option<Batch>>,
    permits: Arc<Semaphore>,
}

#[derive(Debug)]
struct Batch {
    /// The tasks of the poll, until it is sent.
    ids: Arc<Mutex<Option<Vec<TaskId>>>>,
    poll: WeakShared<Poll>,
}

impl Batch {
    fn join(&self, id: TaskId) -> Option<Shared<Poll>> {
        self.ids.lock().as_mut().filter(|ids| ids.len() < TASKS_MAX)?.push(id);
        self.poll.upgrade()
    }
}

impl Waits {
    pub(crate) fn new() -> Self {
        Self { latest: Mutex::default(), permits: Arc::new(Semaphore::new(POLLS_MAX)) }
    }

    /// Waits until a task has finished. Cancel safe.
    pub(crate) async fn finished(&self, rpc: &client::Client, id: TaskId) -> Result<TaskResult, Error> {
        let mut responded_at = Instant::now();
        let mut backoff = BACKOFF.jittered(Jitter::random());
        loop {
            match self.join(rpc, id).await {
                Ok(tasks) => {
                    if let Some(task) = tasks.get(&id) {
                        let message = || format!("task {id} does not exist, or is no longer stored");
                        return task.clone().ok_or_else(|| Error::new(ErrorKind::NotFound, message()));
                    }
                    responded_at = Instant::now();
                    backoff.reset();
                }
                Err(error) if error.is_transient() && responded_at.elapsed() < SILENCE_MAX => {
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Adds a task to the next poll.
    fn join(&self, rpc: &client::Client, id: TaskId) -> Shared<Poll> {
        let mut latest = self.latest.lock();
        if let Some(poll) = latest.as_ref().and_then(|batch| batch.join(id)) {
            return poll;
        }
        let ids = Arc::new(Mutex::new(Some(vec![id])));
        let poll = poll(rpc.clone(), Arc::clone(&self.permits), Arc::clone(&ids)).shared();
        *latest = poll.downgrade().map(|poll| Batch { ids, poll });
        poll
    }
}

fn poll(rpc: client::Client, permits: Arc<Semaphore>, ids: Arc<Mutex<Option<Vec<TaskId>>>>) -> Poll {
    Box::pin(async move {
        match (POLLS_MAX - permits.available_permits()) / POLLS_PER_MS {
            0 => {}
            ms => tokio::time::sleep(Duration::from_millis(ms as u64)).await,
        }
        let _permit = permits.acquire().await;
        let ids = ids.lock().take().unwrap_or_default();
        let response = client::workers::wait(&rpc, ids, POLL).await.map_err(Error::of_call)?;
        let finished = response.tasks.into_iter().map(|task| (task.id, Some(task)));
        Ok(Arc::new(finished.chain(response.unknown.into_iter().map(|id| (id, None))).collect()))
    })
}
