//! Describes how the schedules of a restored cluster continue.

use std::ops::RangeInclusive;

use cron::rfc3339;
use proto::backfill::TICKS_MAX;
use proto::job::Job;
use proto::level::Feature;
use proto::schedule::Overlap;
use serde_json::{Value, json};
use task_store::{Inspected, Schedule};

use super::file::Snapshot;
use super::missed::Missed;
use crate::db::survey::Survey;
use crate::output::{self, Tone};

/// The schedules that catch up after a restore, or that would have without `--skip-missed`.
#[derive(Debug)]
pub(super) struct Report<'a> {
    is_skipped: bool,
    rows: Vec<Row<'a>>,
    /// The limits of the list and of its commands.
    pub(super) notes: Vec<String>,
}

#[derive(Debug)]
struct Row<'a> {
    missed: &'a Missed<'a>,
    /// The commands that start the skipped runs.
    commands: Vec<String>,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        snapshot: &Snapshot,
        survey: &Survey,
        missed: &'a [Missed<'a>],
        is_skipped: bool,
    ) -> Self {
        let mut report = Self { is_skipped, rows: Vec::new(), notes: Vec::new() };
        let jobs = Inspected::jobs(&mut survey.live());
        for missed in missed.iter().filter(|it| it.runs > 0) {
            let name = missed.schedule.name();
            let job = missed.schedule.spec.task.rules().job.as_ref();
            let mut commands = Vec::new();
            if !is_skipped {
                if missed.runs > 1 && missed.schedule.spec.overlap != Overlap::Allow {
                    report.notes.push(format!(
                        "schedule {name} does not allow overlaps, so it may complete only one of these runs; \
                         a backfill runs them one at a time"
                    ));
                }
                if missed.runs > TICKS_MAX {
                    report.notes.push(format!("schedule {name} starts at most 10,000 missed runs in a row"));
                }
            } else if let Some(job) = job.filter(|job| jobs.get(job.as_str()).is_some_and(forbids_backfills))
            {
                report.notes.push(format!(
                    "schedule {name} cannot be backfilled, because its job has a step with self_approval = \
                     false; use taskd job run {job}"
                ));
            } else {
                commands = report.backfills(missed);
            }
            report.rows.push(Row { missed, commands });
        }
        if report.commands().next().is_some() && !supports_backfills(snapshot) {
            report.notes.push("before the backfills, run taskd cluster finish-upgrade".to_owned());
        }
        report.notes.extend(survey.live().filter_map(Inspected::schedule).filter_map(unfinished_backfill));
        if output::now_ms() < snapshot.header.saved_ms {
            report.notes.push(format!(
                "the snapshot was saved at {}, which is in the future; if this machine's clock is wrong, \
                 correct it and restore again, because it determines the missed runs",
                rfc3339(snapshot.header.saved_ms)
            ));
        }
        report
    }

    /// Returns the commands for a schedule's skipped runs, and notes their limits.
    fn backfills(&mut self, missed: &Missed<'_>) -> Vec<String> {
        let name = missed.schedule.name();
        if missed.ranges_ms.len() > 1 {
            self.notes.push(format!(
                "start each backfill of schedule {name} after the previous one has finished; see taskd \
                 schedule show {name}"
            ));
        }
        if let Some(last) = missed.ranges_ms.last().filter(|_| missed.is_truncated()) {
            self.notes.push(format!(
                "schedule {name} has too many skipped runs to list; the commands omit those after {}",
                rfc3339(*last.end())
            ));
        }
        let command = |range: &RangeInclusive<u64>| {
            format!(
                "taskd schedule backfill {name} --from {} --to {}",
                rfc3339(*range.start()),
                rfc3339(*range.end())
            )
        };
        missed.ranges_ms.iter().map(command).collect()
    }

    fn commands(&self) -> impl Iterator<Item = &String> {
        self.rows.iter().flat_map(|row| &row.commands)
    }

    /// Returns the schedules as a JSON array.
    pub(super) fn json(&self) -> Value {
        let row = |Row { missed, commands }: &Row<'_>| {
            json!({
                "name": missed.schedule.name(), "misfire": missed.schedule.spec.misfire,
                "first_ms": missed.ticks_ms.start(), "last_ms": missed.ticks_ms.end(),
                "runs": missed.runs, "truncated": missed.is_truncated(), "commands": commands,
            })
        };
        self.rows.iter().map(row).collect()
    }

    /// Returns the text that follows the first line of the output. It is empty if there is nothing to report.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        if !self.rows.is_empty() {
            text.push_str(match self.is_skipped {
                true => "\n\nskipped the missed runs of these schedules:\n",
                false => {
                    "\n\nthese schedules will catch up, even on runs that the old cluster has completed:\n"
                }
            });
            let rows: Vec<_> = self.rows.iter().map(|row| (Tone::Plain, cells(row.missed))).collect();
            text.push_str(&output::table(
                &["SCHEDULE", "FIRST MISSED", "LAST MISSED", "MISFIRE", "RUNS"],
                &rows,
            ));
            if !self.is_skipped {
                text.push_str("\n\nto skip these runs, restore again with --force --skip-missed before you start a node");
            }
        }
        if self.commands().next().is_some() {
            text.push_str(
                "\n\nto start them once the cluster is running, even if the old cluster has completed them:",
            );
            text.extend(self.commands().map(|command| format!("\n  {command}")));
        }
        text.extend(self.notes.iter().map(|note| format!("\nnote: {note}")));
        text
    }
}

fn cells(missed: &Missed<'_>) -> Vec<String> {
    vec![
        missed.schedule.name().to_string(),
        rfc3339(*missed.ticks_ms.start()),
        rfc3339(*missed.ticks_ms.end()),
        missed.schedule.spec.misfire.to_string(),
        format!("{}{}", missed.runs, if missed.is_truncated() { "+" } else { "" }),
    ]
}

fn forbids_backfills(job: &Job) -> bool {
    job.steps.iter().flat_map(|step| &step.gate).any(|gate| gate.excludes_owner)
}

fn supports_backfills(snapshot: &Snapshot) -> bool {
    let record: Value =
        serde_json::from_slice(snapshot.get("cluster").unwrap_or_default()).unwrap_or_default();
    let level = record["feature_level"].as_u64().and_then(|level| level.try_into().ok());
    level.is_some_and(|level| Feature::Backfills.is_available_at(level))
}

/// Returns a note if the schedule had a backfill in progress, which repeats runs and blocks other backfills.
fn unfinished_backfill(schedule: &Schedule) -> Option<String> {
    let name = schedule.name();
    schedule.backfill.as_ref()?.progress.finished_ms.is_none().then(|| {
        format!(
            "schedule {name} continues an earlier backfill; before you start another, wait for it, or run \
             taskd schedule backfill {name} --cancel"
        )
    })
}
