//! The handle through which the node queries the archive.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use proto::api::{ApiError, ApiErrorKind, ListFilter, TaskPage};
use proto::archive::{ArchiveStatus, FinishedTask, TrendQuery, Trends};
use proto::audit::{AuditFilter, AuditPage};
use proto::runner::OutputChunk;
use proto::task::Attempt;
use proto::{AttemptId, ClusterId, TaskId};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;
use crate::health::Activity;
use crate::manifest;
use crate::options::OutputSource;
use crate::query::{GAP_WARNING, Queries, Selector};
use crate::upload::tasks;
use crate::values::Values;

/// The deadline of a call. It leaves the index time to report why it is incomplete.
const CALL_TIMEOUT: Duration = Duration::from_secs(13);
/// The maximum time for which a query waits for `cluster.json` after a start or a restore.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum time for which trends wait for the backlog.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A call that is ready to run on the archive's thread.
pub(crate) type Call = BoxFuture<'static, ()>;

/// A handle to an [`Archive`](crate::Archive). Clones are cheap.
///
/// Every call has a deadline and can be canceled. A query fails with `Unknown` if the storage is unavailable or the index is
/// incomplete, so an empty result means that the archive does not have the data.
#[derive(Clone, Debug)]
pub struct Handle {
    context: Arc<Context>,
    queries: Queries,
    calls: mpsc::Sender<Call>,
    values: Values,
}

impl Handle {
    pub(crate) fn new(context: Arc<Context>, calls: mpsc::Sender<Call>, values: Values) -> Self {
        Self { queries: Queries::new(context.index.clone()), context, calls, values }
    }

    /// Returns the state of this node's access to the archive, without any I/O.
    pub fn status(&self) -> ArchiveStatus {
        let mut status = self.context.status();
        self.values.report(&mut status);
        status
    }

    /// Returns the storage of large values.
    pub const fn values(&self) -> &Values {
        &self.values
    }

    /// Returns the newest record of the task with this ID or ID prefix.
    ///
    /// # Errors
    /// Fails with `Ambiguous` if several tasks match.
    pub async fn find(&self, id_or_prefix: String) -> Result<Option<FinishedTask>, ApiError> {
        let queries = self.queries.clone();
        self.query(async move { queries.find(id_or_prefix).await }.boxed()).await
    }

    /// Returns the newest record of each task.
    ///
    /// # Errors
    /// Fails if the archive cannot be searched completely.
    pub async fn find_all(&self, ids: Vec<TaskId>) -> Result<Vec<Option<FinishedTask>>, ApiError> {
        let queries = self.queries.clone();
        self.query(async move { queries.find_all(ids).await }.boxed()).await
    }

    /// Returns one page of tasks without their payloads, newest finish first.
    ///
    /// # Errors
    /// Fails with `Invalid` if the cursor is malformed.
    pub async fn list(&self, filter: ListFilter) -> Result<TaskPage, ApiError> {
        self.page(filter, None).await
    }

    /// Like [`list`](Self::list), for the tasks that `selector` accepts. The search scans the filter's period, and its cursor names
    /// no other task.
    ///
    /// # Errors
    /// Fails with `Invalid` if the cursor is malformed.
    pub async fn search(&self, filter: ListFilter, selector: Selector) -> Result<TaskPage, ApiError> {
        self.page(filter, Some(selector)).await
    }

    async fn page(&self, filter: ListFilter, selector: Option<Selector>) -> Result<TaskPage, ApiError> {
        let period = filter.ended_since_ms.max(filter.since_ms).unwrap_or(0)
            ..filter.ended_until_ms.unwrap_or(u64::MAX);
        // The index has a gap only after the storage has accepted it.
        let gap = self.context.backlog.borrow().as_ref().and_then(|backlog| backlog.gap);
        let has_gap = gap.is_some_and(|gap| gap.until_ms >= period.start && gap.from_ms < period.end);
        let queries = self.queries.clone();
        let mut page = self.query(async move { queries.page(filter, selector).await }.boxed()).await?;
        if has_gap {
            page.warnings.push(GAP_WARNING.to_owned());
            // The query ends its list with the same warning if the index has a gap.
            page.warnings.dedup();
        }
        Ok(page)
    }

    /// Returns up to `bytes_max` bytes of the output of the attempt that `record` describes, from `offset` on.
    ///
    /// # Errors
    /// Fails if the archive cannot be searched completely.
    pub async fn output(
        &self,
        attempt: AttemptId,
        record: Attempt,
        source: OutputSource,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Option<OutputChunk>, ApiError> {
        let queries = self.queries.clone();
        self.query(async move { queries.output(attempt, record, source, offset, bytes_max).await }.boxed())
            .await
    }

    /// Returns the newest audit entries of all nodes that match `filter`.
    ///
    /// # Errors
    /// Fails if the archive cannot be searched.
    pub async fn audit(&self, filter: AuditFilter) -> Result<AuditPage, ApiError> {
        let queries = self.queries.clone();
        self.query(async move { queries.audit(filter).await }.boxed()).await
    }

    /// Returns success rates and durations. The leader first archives its backlog, for at most 2 s.
    ///
    /// # Errors
    /// Fails with `Invalid` if the query is invalid.
    pub async fn trends(&self, query: TrendQuery) -> Result<Trends, ApiError> {
        let (context, queries) = (Arc::clone(&self.context), self.queries.clone());
        let work = async move {
            let is_current = !context.is_leader() || tasks::flush_now(&context, FLUSH_TIMEOUT).await;
            let mut trends = queries.trends(query).await?;
            match context.backlog.borrow().as_ref().map(|backlog| backlog.tasks).filter(|_| !is_current) {
                None | Some(0) => {}
                Some(1) => trends.notes.push("1 finished task has not been archived yet".to_owned()),
                Some(tasks) => {
                    trends.notes.push(format!("{tasks} finished tasks have not been archived yet"))
                }
            }
            Ok(trends)
        };
        self.query(work.boxed()).await
    }

    /// Makes the files of another cluster under the same URL readable, and subjects them to this cluster's limits.
    ///
    /// # Errors
    /// Fails with `NoLeader` unless this node leads, and with `NotFound` if the archive does not contain the cluster.
    pub async fn adopt(&self, cluster: ClusterId) -> Result<(), ApiError> {
        let context = Arc::clone(&self.context);
        self.call(async move { manifest::adopt(&context, cluster).await }.boxed()).await
    }

    async fn query<T: Send + 'static>(
        &self,
        query: BoxFuture<'static, Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let context = Arc::clone(&self.context);
        let work = async move {
            wait_until_open(&context).await?;
            query.await
        };
        self.call(work.boxed()).await
    }

    /// Runs `work` on the archive's thread, until it completes or the call is canceled or times out.
    async fn call<T: Send + 'static>(
        &self,
        work: BoxFuture<'static, Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let (mut reply, response) = oneshot::channel();
        let call = async move {
            let result = tokio::select! {
                biased;
                () = reply.closed() => return,
                result = work => result,
            };
            let _ = reply.send(result);
        };
        let exchange = async {
            self.calls.send(call.boxed()).await.ok()?;
            response.await.ok()
        };
        match timeout(CALL_TIMEOUT, exchange).await {
            Ok(Some(result)) => result,
            Ok(None) => Err(unavailable("it is not running")),
            Err(_) => Err(unavailable(&format!("it did not respond within {} s", CALL_TIMEOUT.as_secs()))),
        }
    }
}

/// Waits until the index knows which clusters to read.
async fn wait_until_open(context: &Context) -> Result<(), ApiError> {
    if !context.is_leader() {
        // A node that has just become the leader must update its index before it reports that a task does not exist.
        let _ = context.poll_backlog().await;
    }
    let deadline = Instant::now() + OPEN_TIMEOUT;
    while !context.is_lineage_complete() {
        if let Some(error) = context.health.error(Activity::Manifest) {
            return Err(unavailable(&error));
        }
        if Instant::now() >= deadline {
            return Err(unavailable("it has not been opened yet"));
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn unavailable(why: &str) -> ApiError {
    ApiError::new(ApiErrorKind::Unknown, format!("the archive is unavailable: {why}"))
}
