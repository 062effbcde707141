//! Queries for tasks: by ID prefix, by state and by revision.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::task::{TaskState, TaskView};

use super::Database;
use crate::record::{Page, Task, purged_view};

/// Minimum number of digits in an abbreviated task ID. Shorter prefixes would often match several tasks.
const PREFIX_DIGITS_MIN: usize = 4;

/// Maximum number of finished tasks that `last_ended` examines.
const ENDED_VISITS_MAX: usize = 20_000;

impl Database {
    /// Returns the task whose ID begins with `prefix`.
    ///
    /// # Errors
    /// The prefix is malformed, or no task or several tasks match.
    pub fn find(&self, prefix: &str) -> Result<&Task, ApiError> {
        let digits: String = prefix.chars().filter(|c| *c != '-').collect::<String>().to_ascii_lowercase();
        if digits.len() < PREFIX_DIGITS_MIN
            || digits.len() > 32
            || !digits.bytes().all(|b| b.is_ascii_hexdigit())
        {
            let shown = text::shorten_chars(prefix, 80);
            return Err(ApiError::new(
                ApiErrorKind::Invalid,
                format!("invalid task ID {shown:?}: expected 4 to 32 hexadecimal digits"),
            ));
        }
        let bits = u128::from_str_radix(&digits, 16).unwrap_or(0);
        let free = 4 * (32 - digits.len() as u32);
        let first = bits << free;
        let last = first | u128::MAX.checked_shr(128 - free).unwrap_or(0);
        let mut range = self.tasks.range(first..=last);
        match (range.next(), range.next()) {
            (None, _) => {
                let purged = self.state_of(TaskId::from_u128(first)).filter(|_| free == 0);
                Err(proto::message::task_purged(&digits, purged))
            }
            (Some(task), None) => Ok(task),
            (Some(first), Some(second)) => Err(ApiError::new(
                ApiErrorKind::Ambiguous,
                format!(
                    "task ID prefix {digits} is ambiguous (matches include {} and {}); specify more \
                     digits",
                    first.id, second.id
                ),
            )),
        }
    }

    /// Returns the number of tasks in each state. States without tasks are left out.
    pub fn counts(&self) -> Vec<(TaskState, u64)> {
        let counts = self.by_state.iter().map(|(state, ids)| (*state, ids.len() as u64));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// Returns the number of tasks that have not finished.
    pub fn open_len(&self) -> usize {
        self.tasks.len() - self.finished.len()
    }

    /// Returns the tasks that wait for a slot, in the order of their submission.
    pub fn queued(&self) -> impl Iterator<Item = &Task> {
        let queued = self.by_state.get(&TaskState::Queued).into_iter();
        queued.flat_map(BTreeMap::values).filter_map(|id| self.get(*id))
    }

    /// Returns the tasks in `state` from position `order` in the order of submission, oldest first.
    pub fn in_state_from(&self, state: TaskState, order: u64) -> impl Iterator<Item = &Task> {
        let ids = self.by_state.get(&state).into_iter().flat_map(move |ids| ids.range(order..));
        ids.filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the most recently finished tasks, oldest first: at most `count` failures and `count` others.
    pub fn last_ended(&self, count: usize) -> Vec<&Task> {
        let (mut failed, mut others) = (0, 0);
        let newest = self.finished.range(..).rev().take(ENDED_VISITS_MAX).filter(|(_, id)| {
            let is_packed_success =
                self.tasks.record(id.as_u128()).is_some_and(|(_, it)| !it.needs_recovery());
            let is_failure =
                !is_packed_success && self.get(*id).is_some_and(|task| task.state().is_failure());
            let kind = if is_failure { &mut failed } else { &mut others };
            *kind += 1;
            *kind <= count
        });
        let mut ended: Vec<_> = newest.filter_map(|(_, id)| self.get(id)).collect();
        ended.reverse();
        ended
    }

    /// Returns the latest time at which a task was submitted or has finished, in milliseconds since 1970. It lies in the future if
    /// an earlier leader's clock was ahead.
    pub fn newest_ms(&self) -> u64 {
        self.finished.range(..).next_back().map_or(0, |(at, _)| at).max(self.newest_ms)
    }

    /// Returns true if the task has changed since the revision `known`, is finished, or no longer exists.
    pub fn has_changed(&self, id: TaskId, known: u64) -> bool {
        self.get(id).is_none_or(|task| task.revision > known || task.state().is_final())
    }

    /// Returns the views of tasks, each given with the revision that the caller knows. Tasks come without their payloads, and purged
    /// tasks with their final state only. Unknown tasks are left out. If the response becomes too large, changed tasks have
    /// precedence, and the caller has to request the rest again.
    pub fn views(&self, tasks: &[(TaskId, u64)]) -> Vec<TaskView> {
        let mut page = Page::default();
        let mut chosen = BTreeMap::new();
        for wants_changed in [true, false] {
            for (at, (id, known)) in tasks.iter().enumerate() {
                if self.has_changed(*id, *known) != wants_changed {
                    continue;
                }
                let view = match self.get(*id) {
                    Some(task) => page.fits(task).then(|| task.view(false)),
                    None => {
                        let Some(state) = self.state_of(*id) else { continue };
                        page.fits_purged().then(|| purged_view(*id, state))
                    }
                };
                let Some(view) = view else { return chosen.into_values().collect() };
                chosen.insert(at, view);
            }
        }
        chosen.into_values().collect()
    }
}
