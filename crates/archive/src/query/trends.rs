//! Success rates and durations, from the hourly rollups.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::archive::{Grouping, POINTS_MAX, TrendQuery, Trends};
use tokio::time::timeout;

use super::Queries;
use crate::index::{Error, FUNCTION_PREFIX, HOUR_MS, Selection, TIME_MS_MAX};
use crate::layout;

/// The length of the default period.
const PERIOD_HOURS: u64 = 7 * 24;

/// The time for which a query waits for pending changes to the rollups.
const SETTLE_WITHIN: Duration = Duration::from_secs(2);

impl Queries {
    /// Returns the figures of the tasks in the indexed files.
    pub(crate) async fn trends(&self, query: TrendQuery) -> Result<Trends, ApiError> {
        let until_ms =
            query.until_ms.unwrap_or_else(|| self.index.clock().wall().0.saturating_add(1)).min(TIME_MS_MAX);
        if query.since_ms.is_some_and(|since_ms| since_ms >= until_ms) {
            let message = "invalid period for trends: its start must be before its end";
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        let end = until_ms.div_ceil(HOUR_MS);
        let start = query.since_ms.map_or(end.saturating_sub(PERIOD_HOURS), |ms| ms / HOUR_MS);
        let step_hours = (end - start).div_ceil(POINTS_MAX as u64).max(1);
        let (since_ms, until_ms) = (start * HOUR_MS, end * HOUR_MS);

        let mut notes = Vec::new();
        let refreshed = self.index.refresh().await;
        let _ = timeout(SETTLE_WITHIN, self.settle(since_ms)).await;
        let indexed_since_ms = self.index.indexed_since_ms();
        if indexed_since_ms > since_ms {
            notes.push("the archive is still being indexed".to_owned());
        } else if let Err(error) = refreshed {
            notes.push(format!("the newest tasks may be missing: {error}"));
        }
        if self.index.has_unresolved() {
            notes.push("some retried or acknowledged tasks are still counted more than once".to_owned());
        }

        let groupings =
            query.by.map_or(vec![Grouping::Job, Grouping::Schedule, Grouping::Kind], |by| vec![by]);
        // Without their bulk files, the earlier hours would have mostly failures.
        let kinds_start = self
            .index
            .bulk_deleted_before_ms()
            .map_or(0, |ms| ms.min(TIME_MS_MAX).div_ceil(HOUR_MS))
            .max(start);
        if kinds_start > start && groupings.contains(&Grouping::Kind) {
            notes.push(format!(
                "the figures per kind start at {} {:02}:00 UTC, because the size limit has deleted older successful tasks",
                layout::day(kinds_start * HOUR_MS),
                kinds_start % 24
            ));
        }
        let periods =
            groupings.into_iter().map(|by| (by, if by == Grouping::Kind { kinds_start } else { start }..end));
        let is_named = query.name.is_some();
        let name =
            query.name.map(|name| if name.contains('/') { format!("{FUNCTION_PREFIX}{name}") } else { name });
        let selection = Selection { periods: periods.collect(), name, first_hour: start, step_hours };
        let (mut series, is_cut) = self.index.series(selection).await?;
        for one in &mut series {
            one.name = one.name.trim_start_matches(FUNCTION_PREFIX).to_owned();
        }
        let functions = series.extract_if(.., |one| !is_named && one.name.contains('/')).collect();
        if is_cut {
            notes.push("some names are omitted because there are too many; request them by name".to_owned());
        }
        match self.index.missing_tasks(since_ms..until_ms).await? {
            0 => {}
            1 => notes.push("1 task was purged before it could be archived".to_owned()),
            tasks => {
                notes.push(format!("{} tasks were purged before they could be archived", text::count(tasks)))
            }
        }
        self.index.check_unchanged(indexed_since_ms)?;
        Ok(Trends { since_ms, until_ms, step_ms: step_hours * HOUR_MS, series, functions, notes })
    }

    /// Waits until the rollups from `since_ms` on count every task once.
    async fn settle(&self, since_ms: u64) -> Result<(), Error> {
        if self.index.indexed_since_ms() > since_ms {
            self.index.confirm().await?;
        }
        while self.index.has_unresolved() {
            self.index.resolve().await?;
        }
        Ok(())
    }
}
