//! Bulk retries, which either include the matching archived tasks or report them.
//!
//! With `history` in its filter, a retry proceeds in pages. The first page covers the task log, and each further one covers a page of
//! the archive. In this order, a task that is purged in the meantime is not missed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ordered::OrderByKey as _;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, Call, ListFilter, Via, call};
use proto::bulk::{BulkAction, BulkDone, BulkOrder, append, omit, reason};
use proto::failures::GroupScope;
use proto::level::Feature;
use proto::search::Conditions;
use proto::task::{TaskState, TaskView};
use tarpc::context::Context;
use task_spec::search::{Matcher, Verdict};

use super::search::examine;
use super::values::LargePayloads;
use super::{CORRUPT_FILES, History, has_corrupt_files, timed};
use crate::api_server::ApiServer;

/// The time that a retry without `history` spends on counting archived tasks.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of tasks that are restored in one commit. Their payloads occupy at most 25 MiB.
const RESTORE_TASKS_MAX: usize = 100;

/// The number of schedules that one page names in its warnings.
const SCHEDULES_NAMED_MAX: usize = 5;

/// The call that carries a bulk request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::api_server) enum BulkCall {
    Plain,
    IgnoringDependencies,
    Group(GroupScope),
    Search { conditions: Box<Conditions>, ignore_dependencies: bool },
}

impl BulkCall {
    fn with(&self, order: BulkOrder) -> Call<BulkDone> {
        match self.clone() {
            Self::Plain => call::bulk(order),
            Self::IgnoringDependencies => call::bulk_ignoring_dependencies(order),
            Self::Group(scope) => call::bulk_group(order, scope),
            Self::Search { conditions, ignore_dependencies } => {
                call::bulk_search(order, conditions, ignore_dependencies)
            }
        }
    }

    fn is_retry(&self, order: &BulkOrder) -> bool {
        order.action == BulkAction::Retry && !self.acknowledges()
    }

    const fn acknowledges(&self) -> bool {
        matches!(self, Self::Group(scope) if scope.acknowledge.is_some())
    }

    const fn ignores_dependencies(&self) -> bool {
        matches!(self, Self::IgnoringDependencies | Self::Search { ignore_dependencies: true, .. })
    }

    /// Returns the conditions on archived tasks in addition to the filter.
    fn selector(&self, order: &BulkOrder) -> Result<archive::Selector, ApiError> {
        let conditions = match self {
            Self::Plain | Self::IgnoringDependencies => Conditions::default(),
            Self::Group(scope) => {
                Conditions { failure_group: Some(scope.id.clone()), ..Conditions::default() }
            }
            Self::Search { conditions, .. } => Conditions::clone(conditions),
        };
        let (matcher, owner) = (Matcher::new(conditions)?, order.owner.clone());
        Ok(Arc::new(move |task: &TaskView| {
            (owner.is_none() || task.spec.owner.as_deref() == owner.as_deref())
                && examine(&matcher, task) == Verdict::Match
        }))
    }
}

impl ApiServer {
    pub(in crate::api_server) async fn serve_bulk(
        self,
        context: Context,
        via: Via,
        order: BulkOrder,
        call: BulkCall,
    ) -> Result<BulkDone, ApiError> {
        if order.filter.history {
            if !call.is_retry(&order) {
                return Err(invalid("archived tasks can only be retried; remove history from the filter"));
            }
            // The dispatcher checks the level again, and an older leader rejects the filter.
            if let Some(view) = self.node_state.view().filter(|view| view.cluster.is_some()) {
                Feature::ArchivedRetries.require(&view.levels())?;
            }
        }
        let mut done = self.call_leader(context, via, call.with(order.clone())).await?;
        if call.is_retry(&order) {
            let old_leader =
                self.leader_supports(Feature::ArchivedRetries.level(), "report purged or archived tasks");
            done.warnings.extend(old_leader.err().map(|error| error.message));
        } else if order.expect.is_none() && done.matched > 0 && !call.acknowledges() {
            let old_leader =
                self.leader_supports(Feature::CancelPreviews.level(), "report what else a cancellation ends");
            done.warnings.extend(old_leader.err().map(|error| error.message));
        }
        Ok(done)
    }
}

impl History {
    pub(in crate::api_server) async fn bulk(
        self,
        order: &BulkOrder,
        call: &BulkCall,
    ) -> Result<BulkDone, ApiError> {
        if order.filter.history && order.filter.after.is_some() {
            return self.retry_archived(order, call).await;
        }
        let mut live = order.clone();
        // The flag makes the dispatcher leave out tasks whose dependencies a later page may restore.
        live.filter.history &= self.archive.is_some();
        let mut done = match call {
            BulkCall::Plain => self.live.bulk(live).await?,
            BulkCall::IgnoringDependencies => self.live.bulk_ignoring_dependencies(live).await?,
            BulkCall::Group(scope) => self.live.bulk_group(live, scope.clone()).await?,
            BulkCall::Search { conditions, ignore_dependencies } => {
                self.live.bulk_search(live, Conditions::clone(conditions), *ignore_dependencies).await?
            }
        };
        let Some(archive) = self.archive.as_ref().filter(|_| call.is_retry(order)) else { return Ok(done) };
        done.warnings.extend(missing_records(archive, &order.filter));
        done.next = Some(format!("e{}-{}", done.as_of_ms.saturating_add(1), TaskId::from_u128(0)));
        if order.filter.history {
            return Ok(done);
        }
        let count = async {
            while done.next.is_some() {
                let tasks = self.next_archived(archive, order, call.selector(order)?, &mut done).await?;
                omit(&mut done, reason::ARCHIVED, tasks.len() as u64);
            }
            Ok(())
        };
        if let Err(error) = timed(COUNT_TIMEOUT, count).await {
            done.warnings.push(format!("more tasks may match in the archive, which a retry with --history searches completely ({error})"));
        }
        Ok(BulkDone { next: None, ..done })
    }

    /// Retries or counts one page of archived tasks.
    async fn retry_archived(&self, order: &BulkOrder, call: &BulkCall) -> Result<BulkDone, ApiError> {
        let conflict = |message: String| ApiError::new(ApiErrorKind::Conflict, message);
        let archive = self
            .archive
            .as_ref()
            .ok_or_else(|| conflict("the leader has no archive; set archive.url".to_owned()))?;
        let as_of_ms =
            order.as_of_ms.ok_or_else(|| invalid("a cursor requires the as_of_ms of the first response"))?;
        let mut done = BulkDone { as_of_ms, next: order.filter.after.clone(), ..BulkDone::default() };
        let payloads = LargePayloads::default();
        let selector = payloads.collecting(call.selector(order)?);
        let mut tasks = self.next_archived(archive, order, selector, &mut done).await?;
        done.warnings = stored_definition_warnings(&tasks);
        let matched = tasks.len() as u64;
        let Some(expect) = order.expect else { return Ok(BulkDone { matched, ..done }) };
        if matched > expect {
            return Err(conflict(format!(
                "{matched} archived tasks match, but at most {expect} were expected; they were not changed"
            )));
        }
        tasks.order_by_key(|task| (task.submitted_ms, task.finished_ms));
        let tasks = dispatcher::dependencies_first(tasks, |task| (task.id, &task.spec));
        let next = done.next.take();
        let options = dispatcher::RestoreOptions {
            ignore_dependencies: call.ignores_dependencies(),
            has_more_pages: next.is_some(),
            gaps: archive.status().gaps,
        };
        let mut rest = tasks.as_slice();
        while !rest.is_empty() {
            let (tasks, later) = rest.split_at(payloads.batch_length(rest, RESTORE_TASKS_MAX));
            rest = later;
            match Box::pin(self.restore(archive, tasks, &payloads, options.clone())).await {
                Ok(part) => append(&mut done, part),
                Err(error) if done.done == 0 => return Err(error),
                Err(error) => {
                    let message = format!(
                        "{error}; at least {} tasks were requeued, and it is safe to repeat the request",
                        done.done
                    );
                    return Err(ApiError::new(ApiErrorKind::Unknown, message));
                }
            }
        }
        Ok(BulkDone { next, ..done })
    }

    /// Reads the page at `done.next`, and advances that cursor. Returns the tasks that can be restored, and counts the others.
    async fn next_archived(
        &self,
        archive: &archive::Handle,
        order: &BulkOrder,
        selector: archive::Selector,
        done: &mut BulkDone,
    ) -> Result<Vec<TaskView>, ApiError> {
        let mut filter = ListFilter { after: done.next.clone(), ..order.filter.clone() };
        if filter.state.is_none() && filter.states.is_empty() {
            filter.states = TaskState::ALL
                .into_iter()
                .filter(|state| state.is_final() && *state != TaskState::Succeeded)
                .collect();
        }
        // The archive orders the outcomes of a task by time, so a new outcome must not precede the one that it replaces.
        let end_ms = done.as_of_ms.saturating_add(1).min(self.now_ms);
        filter.ended_until_ms = Some(filter.ended_until_ms.map_or(end_ms, |ms| ms.min(end_ms)));
        let page = archive.search(filter, selector).await?;
        let retained = self.live.retained(page.tasks.iter().map(|task| task.id).collect()).await?;
        let mut tasks = Vec::new();
        for (task, _) in page.tasks.into_iter().zip(retained).filter(|(_, is_retained)| !is_retained) {
            if task.spec.rules().step.is_some() {
                omit(done, reason::STEP, 1);
            } else if dispatcher::is_restorable(&task) {
                tasks.push(task);
            } else {
                omit(done, reason::NO_PAYLOAD, 1);
            }
        }
        done.next = page.next;
        Ok(tasks)
    }
}

/// Returns warnings about the runs of schedules among archived tasks, whose definitions are not compared with
/// the current ones. They name no run, so that clients can merge those of several pages.
fn stored_definition_warnings(tasks: &[TaskView]) -> Vec<String> {
    let names: BTreeSet<_> =
        tasks.iter().filter_map(|task| Some(&task.spec.origin.as_ref()?.schedule)).collect();
    let warning = |subject: &str, name: &str| {
        format!(
            "archived runs of {subject} are retried with their stored definition, even if it has changed; \
             to use the current one, run taskd schedule trigger {name} --again RUN"
        )
    };
    let named = names
        .iter()
        .take(SCHEDULES_NAMED_MAX)
        .map(|name| warning(&format!("schedule {name}"), name.as_str()));
    named.chain((names.len() > SCHEDULES_NAMED_MAX).then(|| warning("further schedules", "NAME"))).collect()
}

/// Returns warnings about records that could match `filter` but are not in the archive.
fn missing_records(archive: &archive::Handle, filter: &ListFilter) -> impl Iterator<Item = String> {
    let since_ms = filter.ended_since_ms.max(filter.since_ms).unwrap_or(0);
    let period = since_ms..filter.ended_until_ms.unwrap_or(u64::MAX);
    let has_gap = archive
        .status()
        .gaps
        .iter()
        .any(|gap| gap.tasks > 0 && gap.until_ms >= period.start && gap.from_ms < period.end);
    let gap = "tasks that may have matched were purged before they could be archived (see taskd archive status); \
         if this cluster had older gaps under version 0.3, a task that was retried then can run again";
    has_gap
        .then_some(gap)
        .into_iter()
        .chain(has_corrupt_files(archive).then_some(CORRUPT_FILES))
        .map(str::to_owned)
}

fn invalid(message: &str) -> ApiError {
    ApiError::new(ApiErrorKind::Invalid, message)
}
