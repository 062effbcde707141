//! The upcoming runs of all schedules, in one list.

use std::collections::BTreeMap;
use std::time::Duration;

use cron::Ticks;
use proto::job::JobName;
use proto::schedule::{ScheduleName, ScheduleView};
use serde::Serialize;

/// The maximum number of runs in the list.
const RUNS_MAX: usize = 1_000;

/// The maximum number of runs of one schedule that are listed individually. It covers an hourly schedule for
/// a day, and a daily one for the longest period.
const RUNS_PER_SCHEDULE_MAX: usize = 32;

/// The runs that are due in a period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Upcoming {
    /// The start of the period, in Unix milliseconds.
    pub since_ms: u64,
    /// The end of the period, inclusive, in Unix milliseconds.
    pub until_ms: u64,
    /// Up to 1,000 runs, sorted by time and then by schedule.
    pub runs: Vec<UpcomingRun>,
    /// Whether the period has further runs after the last listed one.
    pub truncated: bool,
    /// The paused schedules, which have no runs.
    pub paused: Vec<ScheduleName>,
}

/// A future run of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct UpcomingRun {
    /// The name of the schedule.
    pub schedule: ScheduleName,
    /// The scheduled time without jitter, in Unix milliseconds.
    pub at_ms: u64,
    /// The schedule's time zone.
    pub zone: String,
    /// The scheduled time in that zone, such as `2026-12-01 03:30:00 +01:00`.
    pub zone_time: String,
    /// The schedule's cron expression.
    pub cron: String,
    /// The job that the schedule runs, if any.
    pub job: Option<JobName>,
    /// Whether the schedule has more than 32 runs in the period, of which only this first one is listed.
    pub frequent: bool,
}

/// Collects the runs of a period from the pages of a schedule list, in bounded memory.
#[derive(Debug)]
pub struct Calendar {
    since_ms: u64,
    until_ms: u64,
    /// The schedules with the earliest next runs, by that time and their name. No other one can be listed.
    earliest: BTreeMap<(u64, ScheduleName), Source>,
    paused: Vec<ScheduleName>,
}

/// The parts of a schedule that describe its runs.
#[derive(Debug)]
struct Source {
    cron: String,
    zone: String,
    job: Option<JobName>,
}

impl Calendar {
    /// The default length of the period.
    pub const WITHIN: Duration = Duration::from_hours(24);

    /// The maximum length of the period, which includes the next run of a monthly schedule.
    pub const WITHIN_MAX: Duration = Duration::from_hours(31 * 24);

    /// Creates a calendar for the period that begins at `now_ms`. Returns `None` if `within` is zero or
    /// exceeds [`WITHIN_MAX`](Self::WITHIN_MAX).
    pub fn new(now_ms: u64, within: Duration) -> Option<Self> {
        (!within.is_zero() && within <= Self::WITHIN_MAX).then(|| Self {
            since_ms: now_ms,
            until_ms: now_ms.saturating_add(proto::millis(within)),
            earliest: BTreeMap::new(),
            paused: Vec::new(),
        })
    }

    /// Adds a schedule.
    pub fn add(&mut self, schedule: ScheduleView) {
        let ScheduleView { name, spec, paused, next_ms, .. } = schedule;
        if paused {
            self.paused.push(name);
        } else if let Some(next_ms) = next_ms.first() {
            let job = spec.task.rules().job.clone();
            self.insert(name, *next_ms, Source { cron: spec.cron, zone: spec.zone, job });
        }
    }

    fn insert(&mut self, name: ScheduleName, next_ms: u64, source: Source) {
        // The leader's next tick is in the past while it has no room for the task.
        let next_ms = if next_ms < self.since_ms {
            self.ticks(&source).and_then(|ticks| ticks.next_after(self.since_ms))
        } else {
            Some(next_ms)
        };
        if let Some(next_ms) = next_ms.filter(|next_ms| *next_ms <= self.until_ms) {
            self.earliest.insert((next_ms, name), source);
        }
        // One more than the list holds shows that it is truncated.
        if self.earliest.len() > RUNS_MAX + 1 {
            self.earliest.pop_last();
        }
    }

    /// Returns `None` if only the leader's release can evaluate the schedule.
    fn ticks(&self, source: &Source) -> Option<Ticks> {
        Ticks::parse(&source.cron, &source.zone, self.since_ms).ok()
    }

    /// Computes the runs. This evaluates up to 33,000 ticks, so keep it off the threads of an async runtime
    /// that serves requests.
    pub fn finish(self) -> Upcoming {
        let mut all = Vec::new();
        for ((first_ms, name), source) in &self.earliest {
            let ticks = self.ticks(source);
            let times = std::iter::successors(Some(*first_ms), |ms| ticks.as_ref()?.next_after(*ms));
            let times: Vec<_> =
                times.take_while(|ms| *ms <= self.until_ms).take(RUNS_PER_SCHEDULE_MAX + 1).collect();
            let frequent = times.len() > RUNS_PER_SCHEDULE_MAX;
            let listed = if frequent { 1 } else { times.len() };
            all.extend(times.into_iter().take(listed).map(|at_ms| (at_ms, name, source, frequent)));
        }
        all.sort_unstable_by_key(|(at_ms, name, ..)| (*at_ms, *name));
        let truncated = all.len() > RUNS_MAX;
        let runs = all.into_iter().take(RUNS_MAX).map(|(at_ms, name, source, frequent)| UpcomingRun {
            schedule: name.clone(),
            at_ms,
            zone: source.zone.clone(),
            zone_time: cron::local_time(at_ms, &source.zone),
            cron: source.cron.clone(),
            job: source.job.clone(),
            frequent,
        });
        let runs = runs.collect();
        Upcoming { since_ms: self.since_ms, until_ms: self.until_ms, runs, truncated, paused: self.paused }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-03-27T12:00:00Z, the day before Berlin skips an hour.
    const NOW_MS: u64 = 1_806_148_800_000;

    /// Lists the runs of schedules for which the leader has processed the ticks up to `processed_ms`.
    fn upcoming(processed_ms: u64, schedules: &[(&str, &str, &str)]) -> Upcoming {
        let mut calendar = Calendar::new(NOW_MS, Calendar::WITHIN).unwrap();
        for (name, cron, zone) in schedules {
            let next_ms = Ticks::parse(cron, zone, processed_ms).unwrap().next_after(processed_ms).unwrap();
            let source = Source { cron: (*cron).to_owned(), zone: (*zone).to_owned(), job: None };
            calendar.insert(name.parse().unwrap(), next_ms, source);
        }
        calendar.finish()
    }

    #[test]
    fn runs_are_sorted_across_zones_and_frequent_schedules_appear_once() {
        let schedules = [
            ("berlin", "30 2 * * *", "Europe/Berlin"),
            ("poll", "* * * * * *", "UTC"),
            ("tokyo", "0 6,18 * * *", "Asia/Tokyo"),
            ("yearly", "@yearly", "UTC"),
        ];
        // In the second case, the schedules are two days behind.
        for processed_ms in [NOW_MS, NOW_MS - 48 * 3_600_000] {
            let Upcoming { runs, truncated, .. } = upcoming(processed_ms, &schedules);
            let runs: Vec<_> =
                runs.iter().map(|run| (run.schedule.as_str(), &*run.zone_time, run.frequent)).collect();
            let expected = [
                ("poll", "2027-03-27 12:00:01 +00:00", true),
                ("tokyo", "2027-03-28 06:00:00 +09:00", false),
                ("berlin", "2027-03-28 03:00:00 +02:00", false),
                ("tokyo", "2027-03-28 18:00:00 +09:00", false),
            ];
            assert_eq!((&runs[..], truncated), (&expected[..], false));
        }
    }

    #[test]
    fn a_long_list_keeps_the_earliest_runs() {
        let names: Vec<_> = (0..RUNS_MAX + 5).map(|number| format!("s{number}")).collect();
        let mut schedules: Vec<_> = names.iter().map(|name| (&**name, "@daily", "UTC")).collect();
        assert!(!upcoming(NOW_MS, &schedules[..RUNS_MAX]).truncated);
        schedules.push(("z", "0 13 * * *", "UTC"));
        let Upcoming { runs, truncated, .. } = upcoming(NOW_MS, &schedules);
        assert_eq!((runs.len(), runs[0].schedule.as_str(), truncated), (RUNS_MAX, "z", true));
    }
}
