//! Searches that combine retained and archived tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proto::api::{ApiError, ListFilter, TaskPage};
use proto::search::{Conditions, DISCARDED_WARNING, page_tasks};
use proto::task::TaskView;
use task_spec::search::{Matcher, Verdict};

use super::{History, LOOKUP_TIMEOUT, timed};

impl History {
    pub(in crate::api_server) async fn search(
        self,
        filter: ListFilter,
        conditions: Box<Conditions>,
    ) -> Result<TaskPage, ApiError> {
        let limit = page_tasks(&filter);
        // In this order, a task that is purged in the meantime is on both pages instead of neither.
        let mut page = self.live.search(filter.clone(), Conditions::clone(&conditions)).await?;
        if let Some(archive) = self.archive.as_ref().filter(|_| filter.history) {
            let (matcher, has_discarded) = (Matcher::new(*conditions)?, Arc::new(AtomicBool::new(false)));
            let flag = Arc::clone(&has_discarded);
            let selects = move |task: &TaskView| {
                let verdict = examine(&matcher, task);
                flag.fetch_or(verdict == Verdict::Discarded, Ordering::Relaxed);
                verdict == Verdict::Match
            };
            let mut archived = timed(LOOKUP_TIMEOUT, archive.search(filter, Arc::new(selects))).await?;
            archived
                .warnings
                .extend(has_discarded.load(Ordering::Relaxed).then(|| DISCARDED_WARNING.to_owned()));
            page = self.add_archived(page, archived, limit).await?;
        }
        page.incomplete = page.next.is_some() && page.tasks.len() < limit;
        Ok(page)
    }
}

/// Applies the conditions of a search to an archived task with its payload and all of its parameters.
pub(super) fn examine(matcher: &Matcher, task: &TaskView) -> Verdict {
    if !matcher.conditions().matches_workflow(task.workflow.as_deref())
        || !matcher.matches_params(&task.spec, Some(&task.params))
        || !matcher.matches_error(&task.spec, |with_output| dispatcher::error_texts(task, with_output))
    {
        return Verdict::Mismatch;
    }
    matcher.examine(&task.spec, false, || dispatcher::failure_group(task))
}
