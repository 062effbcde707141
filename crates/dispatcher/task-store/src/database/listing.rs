//! Pagination of the task list. A request scans a sorted index from its cursor and visits a bounded number of entries, regardless
//! of the filter. The client requests the next page with the returned cursor.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::str::FromStr;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, ListFilter, TaskPage};
use proto::arguments::{preview, size_preview};
use proto::filter::Subject;
use proto::search::page_tasks;
use proto::task::{TaskState, TaskView};

use super::Database;
use crate::record::{Page, Task};

/// Maximum number of tasks that one list request examines. Examining them blocks the leader for a few milliseconds.
const VISITS_MAX: usize = 5_000;

/// A page of a task list, with the cost of producing it.
#[derive(Debug)]
struct Listed {
    page: TaskPage,
    /// Number of tasks that were examined.
    #[cfg_attr(not(test), expect(dead_code, reason = "tests assert what bounds a request"))]
    visited: usize,
}

/// The position of a page's last task, after which the next page starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub enum Cursor {
    /// The list is sorted by submission. The value is the task's number in the order of submission.
    #[strum(to_string = "s{0}")]
    Order(u64),
    /// The list is sorted by finish time. The values are that time, in Unix milliseconds, and the task's ID.
    #[strum(to_string = "e{0}-{1}")]
    End(u64, TaskId),
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        if let Some(order) = text.strip_prefix('s') {
            return order.parse().map(Self::Order).map_err(drop);
        }
        let (ms, id) = text.strip_prefix('e').and_then(|text| text.split_once('-')).ok_or(())?;
        Ok(Self::End(ms.parse().map_err(drop)?, id.parse().map_err(drop)?))
    }
}

impl Database {
    /// Returns a page of tasks, most recently submitted first. If the filter selects by finish time, the most recently finished
    /// tasks come first.
    ///
    /// # Errors
    /// The filter's cursor is malformed, or comes from a list that is sorted differently.
    pub fn list(&self, filter: &ListFilter) -> Result<TaskPage, ApiError> {
        self.listed(filter).map(|listed| listed.page)
    }

    /// Returns a page with those of the tasks at these positions that still match the filter. It has a cursor only if they do not
    /// fit into one response.
    pub fn list_among(&self, filter: &ListFilter, positions: &[(Cursor, TaskId)]) -> TaskPage {
        let is_current = |(position, id): &(Cursor, TaskId)| match position {
            Cursor::Order(_) => true,
            Cursor::End(ms, _) => self.peek(*id).is_some_and(|task| task.finished_ms == Some(*ms)),
        };
        self.page(filter, &states(filter), positions.iter().copied().filter(is_current)).page
    }

    /// Returns a task without retaining the decoded form of a packed one.
    pub fn peek(&self, id: TaskId) -> Option<Cow<'_, Task>> {
        self.tasks.peek(id.as_u128())
    }

    fn listed(&self, filter: &ListFilter) -> Result<Listed, ApiError> {
        let states = states(filter);
        let positions = self.walk(filter, &states, after(filter)?, is_by_end(filter));
        let mut listed = self.page(filter, &states, positions);
        listed.page.total = self.total(filter, &states);
        Ok(listed)
    }

    fn page(
        &self,
        filter: &ListFilter,
        states: &BTreeSet<TaskState>,
        positions: impl Iterator<Item = (Cursor, TaskId)>,
    ) -> Listed {
        let limit = page_tasks(filter);
        let mut page =
            TaskPage { tasks: Vec::new(), total: None, next: None, warnings: Vec::new(), incomplete: false };
        let mut room = Page::default();
        let (mut visited, mut last) = (0, None::<Cursor>);
        for (place, id) in positions {
            let full = page.tasks.len() == limit || visited == VISITS_MAX;
            if full {
                page.next = last.map(|last| last.to_string());
                break;
            }
            visited += 1;
            let Some(task) = &self.tasks.peek(id.as_u128()) else { continue };
            if self.ends_list(filter, task) {
                break;
            }
            if matches(task, filter, states) {
                if !room.fits(task) && !page.tasks.is_empty() {
                    page.next = last.map(|last| last.to_string());
                    break;
                }
                page.tasks.push(row(task));
            }
            last = Some(place);
        }
        Listed { page, visited }
    }

    /// Returns true if neither this task nor a later one in the list can match the filter's `since_ms`.
    pub(super) fn ends_list(&self, filter: &ListFilter, task: &Task) -> bool {
        // Once a task is older than `since_ms` by more than `disorder_ms`, all earlier submissions are too old as well.
        let too_old = filter.since_ms.map(|since| since.saturating_sub(self.disorder_ms));
        !is_by_end(filter) && too_old.is_some_and(|limit| task.submitted_ms < limit)
    }

    /// Calls `found` for each task after the cursor `after` that matches the filter, in the same order as `list`. Examines at
    /// most 5,000 tasks. Returns the cursor from which to continue, or `None` if the search is complete.
    pub fn search(
        &self,
        filter: &ListFilter,
        states: &BTreeSet<TaskState>,
        after: Option<Cursor>,
        mut found: impl FnMut(&Task),
    ) -> Option<Cursor> {
        let by_end = is_by_end(filter);
        let mut last = after;
        for (visited, (place, id)) in self.walk(filter, states, after, by_end).enumerate() {
            if visited == VISITS_MAX {
                return last;
            }
            last = Some(place);
            let Some(task) = &self.tasks.peek(id.as_u128()) else { continue };
            if self.ends_list(filter, task) {
                return None;
            }
            if matches(task, filter, states) {
                found(task);
            }
        }
        None
    }

    /// Calls `found` for each of these tasks that matches the filter, apart from its conditions on the finish time.
    pub fn search_among(
        &self,
        filter: &ListFilter,
        states: &BTreeSet<TaskState>,
        ids: &[TaskId],
        mut found: impl FnMut(&Task),
    ) {
        for task in ids.iter().filter_map(|id| self.peek(*id)) {
            if matches(&task, filter, states) {
                found(&task);
            }
        }
    }

    /// Returns the number of tasks that match the filter, or `None` if counting them would require a full scan.
    fn total(&self, filter: &ListFilter, states: &BTreeSet<TaskState>) -> Option<u64> {
        let bare = ListFilter {
            state: filter.state,
            states: filter.states.clone(),
            after: filter.after.clone(),
            limit: filter.limit,
            without_steps: filter.without_steps,
            ..ListFilter::default()
        };
        if bare != *filter {
            return None;
        }
        let count = |state| self.by_state.get(state).map_or(0, std::collections::BTreeMap::len);
        let all: usize = if states.is_empty() { self.tasks.len() } else { states.iter().map(count).sum() };
        let steps = if filter.without_steps { self.runs.count_steps(states) } else { 0 };
        Some(all.saturating_sub(steps) as u64)
    }

    /// Iterates over the tasks that may match the filter, in the order of the list. `after` is the last task of the page before.
    pub(super) fn walk<'a>(
        &'a self,
        filter: &ListFilter,
        states: &BTreeSet<TaskState>,
        after: Option<Cursor>,
        by_end: bool,
    ) -> Box<dyn Iterator<Item = (Cursor, TaskId)> + 'a> {
        if by_end {
            let from = filter.ended_since_ms.unwrap_or(0);
            let until = filter.ended_until_ms.unwrap_or(u64::MAX);
            let least = TaskId::from_u128(0);
            let mut end = (until, least);
            if let Some(Cursor::End(ms, id)) = after {
                end = end.min((ms, id));
            }
            if end <= (from, least) {
                return Box::new(std::iter::empty());
            }
            let range = self.finished.range((Included((from, least)), Excluded(end)));
            return Box::new(range.rev().map(|(ms, id)| (Cursor::End(ms, id), id)));
        }
        let before = if let Some(Cursor::Order(order)) = after { order } else { u64::MAX };
        let listed = |(order, id)| (Cursor::Order(order), id);
        if let Some(run) = filter.run {
            return Box::new(self.runs.steps_before(run, before).map(listed));
        }
        if let Some(job) = &filter.job {
            return Box::new(self.runs.runs_before(job, before).map(listed));
        }
        let until = match after {
            Some(Cursor::Order(order)) => Excluded(order),
            _ => Unbounded,
        };
        let range = (Unbounded, until);
        let indices = self.by_state.iter().filter(|(state, _)| states.is_empty() || states.contains(state));
        let mut heads: Vec<_> = indices.map(|(_, ids)| ids.range(range).rev().peekable()).collect();
        Box::new(std::iter::from_fn(move || {
            let positions = heads.iter_mut().enumerate().filter_map(|(at, ids)| Some((*ids.peek()?.0, at)));
            let (_, newest) = positions.max()?;
            heads.get_mut(newest)?.next().map(|(order, id)| (Cursor::Order(*order), *id))
        }))
    }
}

/// Returns true if the filter lists only finished tasks, sorted by the times at which they finished.
pub(super) const fn is_by_end(filter: &ListFilter) -> bool {
    filter.history || filter.ended_since_ms.is_some() || filter.ended_until_ms.is_some()
}

/// Returns the states that the filter selects. The set is empty if it selects all.
pub(super) fn states(filter: &ListFilter) -> BTreeSet<TaskState> {
    filter.state.iter().chain(&filter.states).copied().collect()
}

/// Parses the filter's cursor.
pub(super) fn after(filter: &ListFilter) -> Result<Option<Cursor>, ApiError> {
    filter.after.as_deref().map(|text| cursor(text, is_by_end(filter))).transpose()
}

/// Returns a task as lists show it. The preview of a large payload is its size.
fn row(task: &Task) -> TaskView {
    let preview = if task.has_large_payload() {
        Some(size_preview(task.payload_bytes()))
    } else {
        preview(&task.spec, &task.spec.payload)
    };
    TaskView { preview, ..task.view(false) }
}

fn cursor(text: &str, by_end: bool) -> Result<Cursor, ApiError> {
    let fits = |cursor: &Cursor| matches!(cursor, Cursor::End(..)) == by_end;
    text.parse().ok().filter(fits).ok_or_else(|| {
        let shown = text::shorten_chars(text, 80);
        ApiError::new(
            ApiErrorKind::Invalid,
            format!("invalid cursor {shown:?}: use the cursor from the previous page, with the same filters"),
        )
    })
}

pub(super) fn matches(task: &Task, filter: &ListFilter, states: &BTreeSet<TaskState>) -> bool {
    let subject = Subject {
        spec: &task.spec,
        attempts: &task.attempts,
        submitted_ms: task.submitted_ms,
        is_acknowledged: task.acknowledged.is_some(),
    };
    (states.is_empty() || states.contains(&task.state())) && subject.matches(filter)
}

#[cfg(test)]
mod tests {
    use proto::task::TaskSpec;

    use super::super::tests::{sized, task};
    use super::*;

    /// Maximum number of tasks in one page.
    const PAGE_MAX: usize = 1_000;

    /// Returns the number of tasks, which is a multiple of [`VISITS_MAX`].
    fn finished() -> u64 {
        sized(15_000, 100_000)
    }

    /// Builds a database with one submission per millisecond: 10% failed and 1% named. The clock steps back once.
    fn many() -> Database {
        let (mut db, finished) = (Database::default(), finished());
        for n in 0..finished {
            let state = if n % 10 == 0 { TaskState::Failed } else { TaskState::Succeeded };
            let mut task = task(u128::from(n + 1) << 64, state, Some(n + 50));
            task.submitted_ms = if n == finished / 5 * 3 { n - 30 } else { n };
            if n % 100 == 7 {
                task.spec = TaskSpec { name: Some(format!("copy-{n}")), ..TaskSpec::new("sleep", vec![]) };
            }
            db.insert(task);
        }
        db
    }

    /// Reads every page of a list. Returns the tasks, the highest cost of any page, and the number of pages.
    fn all(db: &Database, filter: &ListFilter) -> (Vec<u64>, usize, usize) {
        let (mut found, mut visited, mut pages) = (Vec::new(), 0, 0);
        let mut filter = filter.clone();
        loop {
            let listed = db.listed(&filter).expect("a good filter");
            pages += 1;
            visited = visited.max(listed.visited);
            found.extend(listed.page.tasks.iter().map(|task| (task.id.as_u128() >> 64) as u64 - 1));
            match listed.page.next {
                Some(next) => filter.after = Some(next),
                None => return (found, visited, pages),
            }
        }
    }

    #[test]
    fn a_page_costs_a_bounded_part_of_all_tasks() {
        let (db, finished) = (many(), finished());
        let pages = |each: usize| finished as usize / each;
        let newest =
            |keep: &dyn Fn(u64) -> bool| (0..finished).rev().filter(|n| keep(*n)).collect::<Vec<_>>();
        let filter = ListFilter { limit: Some(50), ..ListFilter::default() };
        let first = db.listed(&filter).expect("listed");
        assert_eq!((first.visited, first.page.tasks.len(), first.page.total), (50, 50, Some(finished)));

        let whole = all(&db, &ListFilter::default());
        assert_eq!(whole, (newest(&|_| true), PAGE_MAX, pages(PAGE_MAX)));
        // A state filter visits only matching tasks.
        let failed = ListFilter { state: Some(TaskState::Failed), limit: Some(500), ..ListFilter::default() };
        assert_eq!(all(&db, &failed), (newest(&|n| n % 10 == 0), 500, pages(500) / 10));
        assert_eq!(db.listed(&failed).expect("listed").page.total, Some(finished / 10));
        let both = ListFilter {
            states: vec![TaskState::Succeeded, TaskState::Failed, TaskState::Queued],
            ..ListFilter::default()
        };
        assert_eq!(all(&db, &both), (newest(&|_| true), PAGE_MAX, pages(PAGE_MAX)));
        // A selective filter costs at most `VISITS_MAX` per request, and one full scan in total.
        let named = ListFilter { name: Some("py-".to_owned()), ..ListFilter::default() };
        assert_eq!(all(&db, &named), (newest(&|n| n % 100 == 7), VISITS_MAX, pages(VISITS_MAX)));
        assert_eq!(db.listed(&named).expect("listed").page.total, None, "it would have to look at each");
        let one = ListFilter {
            name_prefix: Some(format!("copy-{}", finished - 93)),
            kind: Some("sleep".to_owned()),
            ..ListFilter::default()
        };
        assert_eq!(all(&db, &one).0, [finished - 93]);
        // The scan stops at the first task that is too old, allowing for the largest backward step of the clock.
        let late = ListFilter { since_ms: Some(finished - 10), ..ListFilter::default() };
        let (found, visited, pages) = all(&db, &late);
        assert_eq!((found, pages), (newest(&|n| n >= finished - 10), 1));
        assert!(visited < 100, "{visited}");
        let back = finished / 5 * 3;
        let around =
            ListFilter { since_ms: Some(back - 10), until_ms: Some(back + 10), ..ListFilter::default() };
        assert_eq!(all(&db, &around).0, newest(&|n| (back - 10..back + 10).contains(&n) && n != back));
        // A filter on the finish time uses the index of finished tasks.
        let ended = ListFilter {
            ended_since_ms: Some(150),
            ended_until_ms: Some(1_150),
            limit: Some(300),
            ..ListFilter::default()
        };
        assert_eq!(all(&db, &ended), (newest(&|n| (100..1_100).contains(&n)), 300, 4));
    }

    #[test]
    fn a_cursor_outlives_what_happens_between_pages() {
        let mut db = many();
        let filter = ListFilter { limit: Some(10), ..ListFilter::default() };
        let first = db.listed(&filter).expect("listed").page;
        for n in 0..20 {
            db.insert(task(u128::from(finished() + n + 1) << 64, TaskState::Queued, None));
        }
        // The task that the cursor refers to is purged.
        let retention = crate::Retention { count: 0, failed_count: 0, ..crate::Retention::default() };
        db.expire(&retention, 0, usize::MAX);
        let next =
            db.listed(&ListFilter { after: first.next.clone(), ..filter.clone() }).expect("listed").page;
        assert!(next.tasks.is_empty() && next.next.is_none(), "what was new is not shown again: {next:?}");
        for bad in ["", "s", "sx", "e5", "e5-", "17", "s-1"] {
            let asked = ListFilter { after: Some(bad.to_owned()), ..filter.clone() };
            assert!(db.listed(&asked).is_err_and(|error| error.kind == ApiErrorKind::Invalid), "{bad:?}");
        }
        let ends = ListFilter { after: first.next, ended_since_ms: Some(1), ..filter };
        assert!(db.listed(&ends).is_err(), "another order");
    }
}
