//! Success rates, durations and queue waits, from the rollups.

use std::time::Duration;

use proto::api::ApiError;
use proto::archive::{Grouping, TrendQuery, Trends};
use text::date_in_seconds;
use tokio::time::timeout;

use super::Queries;
use super::period::Period;
use crate::index::{Error, FUNCTION_PREFIX, HOUR, MINUTE_MS, Selection, TIME_MS_MAX};
use crate::layout;

/// The time for which a query waits for pending changes to the rollups.
const SETTLE_WITHIN: Duration = Duration::from_secs(2);

impl Queries {
    /// Returns the figures of the tasks in the indexed files.
    pub(crate) async fn trends(&self, query: TrendQuery) -> Result<Trends, ApiError> {
        let mut period = Period::of(&query, self.index.clock().wall().0)?;
        let refreshed = self.index.refresh().await;
        let _ = timeout(SETTLE_WITHIN, self.settle(period.in_hours().since_ms())).await;
        let indexed_since_ms = self.index.indexed_since_ms();
        let has_unresolved = self.index.has_unresolved();

        let requested_step = period.step;
        // Whole hours are always available, so there is at most one repetition.
        let found = loop {
            match self.index.series(self.selection(&query, &period)).await? {
                Some(found) => break found,
                None => period = period.in_hours(),
            }
        };
        let (since_ms, until_ms) = (period.since_ms(), period.until_ms());
        let minutes_since_ms = self.index.first_minute().await? * MINUTE_MS;

        let mut notes = Vec::new();
        if indexed_since_ms > since_ms {
            notes.push("the archive is still being indexed".to_owned());
        } else if let Err(error) = refreshed {
            notes.push(format!("the newest tasks may be missing: {error}"));
        }
        if has_unresolved {
            notes.push("some retried or acknowledged tasks are still counted more than once".to_owned());
        }
        if period.step != requested_step {
            let first = date_in_seconds(minutes_since_ms);
            notes.push(format!(
                "the period was extended to whole hours, because minutes are retained only from {first} on"
            ));
        }
        let kinds_start = self.kinds_start();
        if kinds_start > period.minutes.start && query.by.is_none_or(|by| by == Grouping::Kind) {
            notes.push(format!(
                "the figures per kind start at {} {:02}:00 UTC, because the size limit has deleted older successful tasks",
                layout::day(kinds_start * MINUTE_MS),
                kinds_start / HOUR % 24
            ));
        }
        if found.is_cut {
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

        let mut series = found.series;
        for one in &mut series {
            one.name = one.name.trim_start_matches(FUNCTION_PREFIX).to_owned();
        }
        let functions = series.extract_if(.., |one| query.name.is_none() && one.name.contains('/')).collect();
        Ok(Trends {
            since_ms,
            until_ms,
            step_ms: period.step * MINUTE_MS,
            minutes_since_ms: Some(minutes_since_ms),
            all: found.all,
            series,
            functions,
            notes,
        })
    }

    fn selection(&self, query: &TrendQuery, period: &Period) -> Selection {
        let start = period.minutes.start;
        let groupings = [
            (Grouping::Job, start),
            (Grouping::Schedule, start),
            (Grouping::Kind, self.kinds_start().max(start)),
        ];
        let selected = groupings.into_iter().filter(|(by, _)| query.by.is_none_or(|only| only == *by));
        let stored = |name: &String| {
            if name.contains('/') { format!("{FUNCTION_PREFIX}{name}") } else { name.clone() }
        };
        Selection {
            periods: selected.map(|(by, start)| (by, start..period.minutes.end)).collect(),
            name: query.name.as_ref().map(stored),
            start,
            step: period.step,
        }
    }

    /// Returns the minute at which the figures of kinds start. Without their bulk files, earlier hours would have mostly failures.
    fn kinds_start(&self) -> u64 {
        let deleted_ms = self.index.bulk_deleted_before_ms().unwrap_or(0).min(TIME_MS_MAX);
        deleted_ms.div_ceil(MINUTE_MS).next_multiple_of(HOUR)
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
