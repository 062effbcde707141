//! Searches among the retained tasks.
//!
//! ```text
//!  owner loop:       copy a slice          locate large payloads                  build the page
//!  caller:                      ╲         ╱                     ╲ read ╲         ╱
//!  blocking thread:              match it                               match them
//! ```
//!
//! **Invariant:** the owner loop neither decodes nor matches tasks for a search, and all searches together use one thread.

use std::sync::Arc;
use std::time::Duration;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, ListFilter, TaskPage};
use proto::bulk::{BulkDone, BulkOrder};
use proto::search::{Conditions, DISCARDED_WARNING, page_tasks};
use proto::task::TaskSpec;
use task_engine::Unmet;
use task_spec::search::{Matcher, Verdict};
use task_store::{Cursor, Slice};
use tokio::time::{Instant, timeout};

use super::{CALL_DEADLINE, Handle, immediately};
use crate::bodies::{read_payloads, read_previews};
use crate::core::{RunParams, bulk_states};
use crate::driver::{BulkRequest, Class};
use crate::storage::BodyFailure;

/// The time after which a page ends.
const PAGE_DURATION: Duration = Duration::from_secs(1);

/// The total size of large payloads after which a page ends, in bytes.
const PAGE_PAYLOAD_BYTES: u64 = 16 << 20;

/// The time in which a bulk request has to find all of its tasks. The rest of the clients' timeouts remains for the changes.
const BULK_DURATION: Duration = Duration::from_secs(40);

/// Number of large payloads that are read together. It is small, because the starts of tasks use the same connection.
const READS_MAX: usize = 8;

/// Number of the unexamined tasks that a warning names.
const EXAMPLES_MAX: usize = 5;

const UNREAD_WARNING: &str =
    "the search is incomplete, because the large payloads of some tasks could not be read; try again";

#[derive(Debug)]
struct Search {
    filter: ListFilter,
    matcher: Matcher,
}

/// The points at which a scan stops.
#[derive(Clone, Copy, Debug)]
struct Limits {
    tasks: usize,
    deadline: Instant,
    payload_bytes: u64,
}

/// A task that matches, or whose payload may.
#[derive(Debug)]
struct Candidate {
    position: Cursor,
    id: TaskId,
    /// The task's specification, if the result depends on its large payload.
    undecided: Option<Box<TaskSpec>>,
}

/// The result of a scan.
#[derive(Debug, Default)]
struct Scanned {
    found: Vec<(Cursor, TaskId)>,
    /// The position after which tasks have not been examined, if there is one.
    next: Option<Cursor>,
    payload_bytes: u64,
    has_discarded: bool,
    has_unread: bool,
    unexamined: Unexamined,
}

/// The tasks that may match, but whose arguments are large values.
#[derive(Debug, Default)]
struct Unexamined {
    count: usize,
    /// The first of these tasks.
    examples: Vec<TaskId>,
}

impl Unexamined {
    fn add(&mut self, id: TaskId) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(id);
        }
    }

    fn warning(&self) -> Option<String> {
        let examples: Vec<_> = self.examples.iter().map(TaskId::to_string).collect();
        let more = if self.count > examples.len() { ", …" } else { "" };
        (self.count > 0).then(|| {
            format!(
                "the search is incomplete, because it does not read arguments that are large values: {} not \
                 examined ({}{more})",
                text::plural(self.count, "task"),
                examples.join(", ")
            )
        })
    }
}

impl Scanned {
    fn has_reached(&self, limits: Limits) -> bool {
        self.payload_bytes >= limits.payload_bytes || Instant::now() >= limits.deadline
    }
}

impl Handle {
    /// Returns a page of the tasks that match a filter and the conditions, in the order of [`list`](Self::list). The page ends early
    /// if the search reaches its limits.
    ///
    /// # Errors
    /// The cursor or the search text is invalid, or this node is not the leader.
    pub async fn search(&self, filter: ListFilter, conditions: Conditions) -> Result<TaskPage, ApiError> {
        let limits = Limits {
            tasks: page_tasks(&filter),
            deadline: Instant::now() + PAGE_DURATION,
            payload_bytes: PAGE_PAYLOAD_BYTES,
        };
        let search = Arc::new(Search { filter, matcher: Matcher::new(conditions)? });
        let Scanned { found, next, has_discarded, has_unread, unexamined, .. } =
            self.scan(&search, limits).await?;
        // Unlike a slice, this query waits until everything that it returns has committed.
        let page = self.query(move |driver, _| {
            let page = driver.core.db().list_among(&search.filter, &found);
            Ok(driver.rows(page))
        });
        let mut page = read_previews(page.await?, &self.log).await;
        page.next = page.next.or_else(|| next.map(|position| position.to_string()));
        page.warnings.extend(has_discarded.then(|| DISCARDED_WARNING.to_owned()));
        page.warnings.extend(has_unread.then(|| UNREAD_WARNING.to_owned()));
        page.warnings.extend(unexamined.warning());
        Ok(page)
    }

    /// Like [`bulk`](Self::bulk), for the tasks that [`search`](Self::search) finds.
    ///
    /// # Errors
    /// The search is incomplete, in which case nothing was changed, or there is one of the errors of [`bulk`](Self::bulk).
    pub async fn bulk_search(
        &self,
        mut order: BulkOrder,
        conditions: Conditions,
        ignore_dependencies: bool,
    ) -> Result<BulkDone, ApiError> {
        let states = bulk_states(order.action, &order.filter)?.into_iter().collect();
        let filter = ListFilter { states, history: false, ..order.filter.clone() };
        let search = Arc::new(Search { filter, matcher: Matcher::new(conditions)? });
        if order.as_of_ms.is_none() {
            // The count covers no task that is submitted during the scan.
            let time = self.execute(Class::Any, immediately, |driver, now| Ok(driver.core.count_ms(now)));
            order.as_of_ms = Some(time.await?);
        }
        let limits =
            Limits { tasks: usize::MAX, deadline: Instant::now() + BULK_DURATION, payload_bytes: u64::MAX };
        let scanned = self.scan(&search, limits).await?;
        if scanned.next.is_some() {
            let message =
                "the search did not finish in time; nothing was changed. Select a kind or a shorter period";
            return Err(ApiError::new(ApiErrorKind::Full, message));
        }
        if scanned.has_unread {
            let message =
                "cannot read the large payloads of some tasks; nothing was changed. Try again later";
            return Err(ApiError::new(ApiErrorKind::Full, message));
        }
        let unmet = if ignore_dependencies { Unmet::Ignore } else { Unmet::Reject };
        let request =
            BulkRequest { matcher: Some(Box::new(search.matcher.clone())), ..BulkRequest::new(order, unmet) };
        let mut done =
            self.run_bulk(request, Some(scanned.found.into_iter().map(|(_, id)| id).collect())).await?;
        done.warnings.extend(scanned.unexamined.warning());
        Ok(done)
    }

    /// Examines tasks until the list ends or a limit is reached. Always examines at least one task, so that a cursor advances.
    async fn scan(&self, search: &Arc<Search>, limits: Limits) -> Result<Scanned, ApiError> {
        let mut scanned = Scanned::default();
        loop {
            let (shared, from) = (Arc::clone(search), scanned.next);
            let slice = self.execute(Class::Any, immediately, move |driver, _| {
                driver.core.slice(&shared.filter, shared.matcher.conditions(), from)
            });
            let (shared, (slice, params)) = (Arc::clone(search), slice.await?);
            let end = slice.next;
            let (candidates, has_discarded, unexamined) =
                self.off_thread(move || examine(&shared, slice, &params)).await?;
            unexamined.into_iter().for_each(|id| scanned.unexamined.add(id));
            scanned.has_discarded |= has_discarded;

            let mut candidates = candidates.into_iter().peekable();
            while candidates.peek().is_some() {
                let count = READS_MAX.min(limits.tasks - scanned.found.len());
                let batch: Vec<_> = candidates.by_ref().take(count).collect();
                scanned.next = batch.last().map(|candidate| candidate.position);
                Box::pin(self.decide(search, batch, &mut scanned)).await?;
                let is_cut = scanned.found.len() == limits.tasks || scanned.has_reached(limits);
                if is_cut && (candidates.peek().is_some() || end.is_some()) {
                    return Ok(scanned);
                }
            }
            scanned.next = end;
            if end.is_none() || scanned.has_reached(limits) {
                return Ok(scanned);
            }
        }
    }

    /// Reads the large payloads of the undecided candidates, and adds all matches to `scanned`.
    async fn decide(
        &self,
        search: &Arc<Search>,
        mut batch: Vec<Candidate>,
        scanned: &mut Scanned,
    ) -> Result<(), ApiError> {
        let ids: Vec<_> = batch.iter().filter(|it| it.undecided.is_some()).map(|it| it.id).collect();
        if !ids.is_empty() {
            let locations = self.execute(Class::Any, immediately, move |driver, _| {
                Ok(ids.into_iter().filter_map(|id| Some((id, driver.core.large_payload(id)?))).collect())
            });
            let payloads = read_payloads(locations.await?, &self.log).await;
            for payload in payloads.values() {
                match payload {
                    Ok(payload) => scanned.payload_bytes += payload.len() as u64,
                    // The task has been purged or has succeeded in the meantime.
                    Err(BodyFailure::Missing) => {}
                    Err(_) => scanned.has_unread = true,
                }
            }
            let search = Arc::clone(search);
            let matches =
                move |candidate: &Candidate| match (&candidate.undecided, payloads.get(&candidate.id)) {
                    (None, _) => true,
                    (Some(spec), Some(Ok(payload))) => search.matcher.matches_payload(spec, payload),
                    (Some(_), _) => false,
                };
            batch = self.off_thread(move || batch.into_iter().filter(matches).collect()).await?;
        }
        scanned.found.extend(batch.iter().map(|candidate| (candidate.position, candidate.id)));
        Ok(())
    }

    /// Runs a short piece of a search on a blocking thread. Concurrent searches take turns.
    async fn off_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let run = async {
            let permit = Arc::clone(&self.searching).acquire_owned().await.ok()?;
            let running = lifecycle::spawn_blocking(move || {
                let _permit = permit;
                work()
            });
            running.await.ok()
        };
        timeout(CALL_DEADLINE, run).await.ok().flatten().ok_or_else(|| {
            ApiError::new(ApiErrorKind::Full, "the leader is too busy to search; try again later")
        })
    }
}

/// Returns the candidates in a slice, whether the result for another task depends on a deleted payload, and
/// the tasks for which it depends on a large value.
fn examine(search: &Search, slice: Slice, params: &RunParams) -> (Vec<Candidate>, bool, Vec<TaskId>) {
    let mut unexamined = Vec::new();
    let (mut candidates, mut has_discarded) = (Vec::new(), false);
    for (position, task) in lifecycle::yielding(slice.into_tasks(&search.filter)) {
        if !search.matcher.matches_error(&task.spec, |with_output| task.error_texts(with_output))
            || !search.matcher.matches_params(&task.spec, params.get(&task.id()))
        {
            continue;
        }
        let id = task.id();
        let is_reference = task.payload_reference().is_some();
        let is_separate = task.has_large_payload() || is_reference;
        match search.matcher.examine(&task.spec, is_separate, || task.failure_group()) {
            Verdict::Match => candidates.push(Candidate { position, id, undecided: None }),
            // A text can be found in the preview.
            Verdict::NeedsPayload
                if is_reference && search.matcher.matches_payload(&task.spec, &task.spec.payload) =>
            {
                candidates.push(Candidate { position, id, undecided: None });
            }
            Verdict::NeedsPayload if is_reference => unexamined.push(id),
            Verdict::NeedsPayload => {
                candidates.push(Candidate { position, id, undecided: Some(Box::new(task.spec)) });
            }
            Verdict::Discarded => has_discarded = true,
            Verdict::Mismatch => {}
        }
    }
    (candidates, has_discarded, unexamined)
}
