//! Finds the ticks that schedules have missed since a snapshot, and skips them. Performs no I/O.
//!
//! The old cluster may have run these ticks. To skip them, a restore appends ordinary schedule records to the
//! log, so the restored cluster needs no particular release or feature level.

use std::collections::BTreeMap;
use std::iter::successors;
use std::ops::RangeInclusive;

use coord::log::reading::{Entry, Segment};
use cron::Ticks;
use proto::backfill::TICKS_MAX;
use proto::schedule::{Misfire, TickEnd};
use task_store::{Inspected, Schedule, ScheduleProgress, tick_task};

use super::file::Copy;
use crate::db::survey::Survey;

/// Maximum number of runs that are listed for one schedule, which limits it to ten backfill commands.
const RUNS_MAX: usize = 10 * TICKS_MAX;

/// Maximum number of runs that are listed for all schedules. Listing them takes some seconds.
const ALL_RUNS_MAX: usize = 100 * RUNS_MAX;

/// Maximum number of ticks that are counted among those that the misfire policy drops, as on a leader.
const DROPPED_COUNTED: usize = 100;

/// Size limit of an appended segment's records, in bytes. It is below the limit for a leader's segments.
const SEGMENT_BYTES: u64 = 32 * 1024;

/// The ticks that a schedule has missed.
#[derive(Debug)]
pub(super) struct Missed<'a> {
    pub(super) schedule: &'a Schedule,
    /// The first and the last missed tick, in Unix milliseconds.
    pub(super) ticks_ms: RangeInclusive<u64>,
    /// The ticks that the misfire policy selects, in ranges that each fit into a backfill.
    pub(super) ranges_ms: Vec<RangeInclusive<u64>>,
    /// The number of ticks in `ranges_ms`.
    pub(super) runs: usize,
    /// The schedule's progress if all ticks are skipped.
    skipped: ScheduleProgress,
}

impl<'a> Missed<'a> {
    /// Returns the ticks up to `now_ms`, if any. `newest_run_ms` is the newest tick that has a task.
    fn of(schedule: &'a Schedule, newest_run_ms: Option<u64>, now_ms: u64, runs_max: usize) -> Option<Self> {
        if schedule.paused {
            return None;
        }
        let spec = &schedule.spec;
        let mut progress = schedule.progress;
        let mut ticks = Ticks::parse(&spec.cron, &spec.zone, progress.until_ms).ok()?;
        if progress.last.is_some_and(|tick| tick.at_ms == progress.until_ms) {
            ticks.take_over(progress.until_ms, progress.offset_s);
        }
        // A task is written before its schedule's progress, and the snapshot may have been saved in between.
        if let Some(tick) = newest_run_ms.filter(|tick| *tick > progress.until_ms) {
            let task = tick_task(schedule.id, tick);
            progress.decided(tick, TickEnd::Task(task));
            progress.last_task = Some(task);
            progress.skipped_for_it = 0;
        }
        let first_ms = ticks.next_after(progress.until_ms)?;
        let last_ms = ticks.newest_between(progress.until_ms, now_ms.saturating_add(1))?;
        let late_before_ms = now_ms.saturating_sub(spec.misfire_grace_ms);
        let selected_from_ms = match (spec.misfire, ticks.newest_between(progress.until_ms, late_before_ms)) {
            (Misfire::All, _) | (_, None) => first_ms,
            (Misfire::Once, Some(newest_late)) => newest_late,
            (Misfire::Skip, Some(_)) => late_before_ms,
        };
        let from =
            |ms: u64| successors(ticks.next_after(ms.saturating_sub(1)), |tick| ticks.next_after(*tick));
        let dropped =
            from(first_ms).take_while(|tick| *tick < selected_from_ms).take(DROPPED_COUNTED).count();
        let selected: Vec<u64> =
            from(selected_from_ms).take_while(|tick| *tick <= last_ms).take(runs_max).collect();
        let ranges_ms =
            selected.chunks(TICKS_MAX).filter_map(|it| Some(*it.first()?..=*it.last()?)).collect();

        // `decided` counts the last tick.
        progress.counts.missed += (dropped + selected.len()).saturating_sub(1) as u64;
        progress.decided(last_ms, TickEnd::Missed);
        progress.made_good = 0;
        progress.offset_s = ticks.offset_s(last_ms);
        Some(Self {
            schedule,
            ticks_ms: first_ms..=last_ms,
            ranges_ms,
            runs: selected.len(),
            skipped: progress,
        })
    }

    /// Returns true if the misfire policy selects more ticks than `ranges_ms` contains.
    pub(super) fn is_truncated(&self) -> bool {
        self.ranges_ms.last().is_some_and(|range| range.end() < self.ticks_ms.end())
    }
}

/// Returns the schedules that have missed ticks up to `now_ms`, ordered by name.
pub(super) fn find(survey: &Survey, now_ms: u64) -> Vec<Missed<'_>> {
    let mut schedules = BTreeMap::new();
    for schedule in survey.live().filter_map(Inspected::schedule) {
        schedules.insert(schedule.name(), (schedule, None));
    }
    for origin in survey.live().filter_map(Inspected::tick) {
        // The ID excludes the tasks of an earlier schedule with the same name.
        if let Some((schedule, newest_run_ms)) = schedules.get_mut(&origin.schedule)
            && survey.keys.contains_key(&tick_task(schedule.id, origin.tick_ms).as_u128())
        {
            *newest_run_ms = Some(origin.tick_ms).max(*newest_run_ms);
        }
    }
    let mut runs_left = ALL_RUNS_MAX;
    let mut found = Vec::new();
    for (schedule, newest_run_ms) in schedules.into_values() {
        if let Some(missed) = Missed::of(schedule, newest_run_ms, now_ms, runs_left.clamp(1, RUNS_MAX)) {
            runs_left = runs_left.saturating_sub(missed.runs);
            found.push(missed);
        }
    }
    found
}

/// Returns the segments that skip the `missed` ticks when they are appended to the log of `survey`.
pub(super) fn skip(survey: &Survey, missed: &[Missed<'_>]) -> Vec<Copy> {
    let Some((_, tail)) = survey.segments.last_key_value() else { return Vec::new() };
    let mut groups: Vec<Vec<Entry>> = Vec::new();
    for entry in missed.iter().map(|it| it.schedule.record_with(it.skipped)) {
        match groups.last_mut() {
            Some(group) if group.iter().chain([&entry]).map(Entry::bytes).sum::<u64>() <= SEGMENT_BYTES => {
                group.push(entry);
            }
            _ => groups.push(vec![entry]),
        }
    }
    let copy =
        |(sequence, entries)| Copy::segment(sequence, &Segment { sequence, entries, ..*tail }.encode());
    (tail.sequence + 1..).zip(groups).map(copy).collect()
}

#[cfg(test)]
mod tests {
    use proto::schedule::ScheduleSpec;
    use proto::task::TaskSpec;
    use proto::{ClusterId, ScheduleId};

    use super::*;
    use crate::snapshot::file::{Header, Snapshot};
    use crate::snapshot::survey;

    const HOUR_MS: u64 = 3_600_000;

    fn hourly(name: &str, misfire: Misfire) -> Schedule {
        let spec = ScheduleSpec { misfire, ..ScheduleSpec::new("@every 1h", TaskSpec::new("noop", vec![])) };
        Schedule::new(name.parse().unwrap(), ScheduleId::from_u128(1), spec, 0)
    }

    fn hours(missed: &Missed<'_>) -> Vec<(u64, u64)> {
        missed.ranges_ms.iter().map(|it| (it.start() / HOUR_MS, it.end() / HOUR_MS)).collect()
    }

    #[test]
    fn misfire_policy_selects_the_runs_and_all_ticks_are_skipped() {
        for (misfire, delay_ms, expected) in [
            (Misfire::All, 0, vec![(1, 5)]),
            (Misfire::Once, 60_000, vec![(4, 5)]),
            (Misfire::Once, 60_001, vec![(5, 5)]),
            (Misfire::Skip, 60_000, vec![(5, 5)]),
            (Misfire::Skip, 60_001, vec![]),
        ] {
            let schedule = hourly("s", misfire);
            let missed = Missed::of(&schedule, None, 5 * HOUR_MS + delay_ms, RUNS_MAX).unwrap();
            assert_eq!(hours(&missed), expected, "{misfire} {delay_ms}");
            assert_eq!((missed.skipped.until_ms, missed.skipped.counts.missed), (5 * HOUR_MS, 5));
            assert!(!missed.is_truncated());
        }
    }

    #[test]
    fn future_paused_and_created_ticks_are_not_missed() {
        let mut schedule = hourly("s", Misfire::All);
        assert!(Missed::of(&schedule, None, HOUR_MS - 1, RUNS_MAX).is_none());
        let missed = Missed::of(&schedule, Some(2 * HOUR_MS), 5 * HOUR_MS, RUNS_MAX).unwrap();
        assert_eq!(hours(&missed), [(3, 5)]);
        assert_eq!(missed.skipped.last_task, Some(tick_task(schedule.id, 2 * HOUR_MS)));
        schedule.paused = true;
        assert!(Missed::of(&schedule, None, 5 * HOUR_MS, RUNS_MAX).is_none());
    }

    #[test]
    fn long_ranges_are_split_and_truncated() {
        let schedule = hourly("s", Misfire::All);
        let missed = Missed::of(&schedule, None, 30_000 * HOUR_MS, 15_000).unwrap();
        assert_eq!(hours(&missed), [(1, 10_000), (10_001, 15_000)]);
        assert!(missed.is_truncated());
        assert_eq!(missed.skipped.until_ms, 30_000 * HOUR_MS);
    }

    #[test]
    fn appended_segments_continue_the_log() {
        let schedules = (0..300).map(|number| hourly(&format!("s{number}"), Misfire::Once));
        let entries = schedules.map(|it| it.record_with(it.progress)).collect();
        let tail = Segment { epoch: 3, writer: 1, sequence: 7, oldest: 7, entries };
        let cluster = ClusterId::from_u128(1);
        let header = Header { saved_ms: 0, by: String::new(), root: String::new(), cluster, epoch: 3 };
        let mut snapshot = Snapshot { header, nodes: vec![Copy::segment(7, &tail.encode())] };
        let before = survey(&snapshot);
        snapshot.nodes.extend(skip(&before, &find(&before, 5 * HOUR_MS)));
        let after = survey(&snapshot);
        assert!(after.segments.len() > 2 && after.problems.is_empty(), "{:?}", after.problems);
        assert_eq!([5, 6].map(|hour| find(&after, hour * HOUR_MS).len()), [0, 300]);
    }
}
