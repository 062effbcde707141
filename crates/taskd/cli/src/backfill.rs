//! `taskd schedule backfill`.

use client::{Client, draw_schedule_id};
use proto::backfill::{Backfill, BackfillPlan, BackfillRequest, NewBackfill};
use proto::schedule::ScheduleName;

use super::args::BackfillArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, json, table};
use crate::exit::Exit;

pub(super) async fn main(client: &Client, output: Output, args: &BackfillArgs) -> Result<Exit, Failure> {
    let BackfillArgs { name, parallel, dry_run, cancel, .. } = args;
    let request = match args.from.clone().zip(args.to.clone()) {
        Some((from, to)) => {
            let id = draw_schedule_id();
            BackfillRequest::Start(NewBackfill { id, from, to, parallel: *parallel, dry_run: *dry_run })
        }
        None => BackfillRequest::Cancel,
    };
    let plan = client::backfill(client, name.clone(), request).await?;
    let BackfillPlan { changed, backfill, zone, ticks_ms } = &plan;
    let text = || match (dry_run, cancel, changed) {
        (true, ..) => {
            let row = |ms: &u64| (Tone::Plain, vec![cron::local_time(*ms, zone), cron::rfc3339(*ms)]);
            let ticks = table(&["SCHEDULED", "TASKD_TICK"], &ticks_ms.iter().map(row).collect::<Vec<_>>());
            format!("{ticks}\n\nwould start {}", range(backfill, zone))
        }
        (_, true, _) => format!("backfill of schedule {name}: {}", progress(backfill)),
        (.., true) => format!("backfill of schedule {name} started: {}", range(backfill, zone)),
        (.., false) => format!("backfill of schedule {name} was already started: {}", progress(backfill)),
    };
    output.either(|| json(&plan), text)?;
    if !cancel && backfill.parallel < *parallel {
        output::eprint_line(
            "taskd: the runs start one at a time, because the schedule does not allow them to overlap",
        );
    }
    if !dry_run && !cancel && output::progress_is_seen() {
        output::eprint_line(&format!("to see the progress: taskd schedule show {name}"));
    }
    Ok(Exit::Ok)
}

/// Reports that a schedule's backfill continues although its tasks are cancelled. The schedule may be removed or hidden from the user.
pub(super) async fn report_unfinished(client: &Client, name: &ScheduleName) {
    let backfill = client.schedule(name).await.ok().and_then(|schedule| schedule.backfill);
    if backfill.is_some_and(|it| !it.cancelled && it.succeeded + it.failed + it.active < it.total) {
        output::eprint_line(&format!(
            "taskd: the backfill of schedule {name} continues to start runs\nhint: to stop it, run taskd schedule \
             backfill {name} --cancel"
        ));
    }
}

/// Returns the rows that describe a backfill in the details of its schedule.
pub(super) fn rows(backfill: &Backfill, zone: &str) -> Vec<(&'static str, String)> {
    let mut rows = vec![("backfill", range(backfill, zone)), ("", progress(backfill))];
    rows.extend(backfill.problem.iter().map(|problem| ("", format!("waiting: {problem}"))));
    rows.extend(backfill.failed_ms.iter().map(|ms| ("", format!("failed: {}", cron::local_time(*ms, zone)))));
    rows
}

fn range(backfill: &Backfill, zone: &str) -> String {
    let [first, last] = [backfill.first_ms, backfill.last_ms].map(|ms| cron::local_time(ms, zone));
    let runs = text::plural(backfill.total as usize, "run");
    format!("{runs} from {first} to {last}, {} at a time", backfill.parallel)
}

fn progress(backfill: &Backfill) -> String {
    let state = match (backfill.cancelled, backfill.finished_ms.is_some()) {
        (true, _) => "cancelled",
        (false, true) => "finished",
        (false, false) => "in progress",
    };
    format!("{state}; {} of {} succeeded, {} failed", backfill.succeeded, backfill.total, backfill.failed)
}
