//! `taskd schedule upcoming`.

use client::Client;
use view::{Calendar, Upcoming, UpcomingRun};

use crate::args::UpcomingArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::import::machine_zone;
use crate::output::{self, Output, Tone, json, span_cell, table};

/// The maximum number of paused schedules that the text names.
const PAUSED_MAX: usize = 20;

pub(crate) async fn upcoming(client: &Client, output: Output, args: &UpcomingArgs) -> Result<Exit, Failure> {
    let zone = match &args.zone {
        Some(zone) => check_zone(zone).map_err(|error| Failure::new(Exit::Usage, error.to_string()))?,
        None => local_zone(),
    };
    let mut calendar = Calendar::new(output::now_ms(), args.within)
        .ok_or_else(|| Failure::new(Exit::Usage, "--within must be positive, and at most 31d"))?;
    client.schedules().await?.into_iter().for_each(|schedule| calendar.add(schedule));
    let upcoming = calendar.finish();
    output.finish(|| json(&upcoming), || describe(&upcoming, &zone))
}

fn check_zone(zone: &str) -> Result<String, cron::Invalid> {
    cron::Ticks::parse("@daily", zone, 0).map(|_| zone.to_owned())
}

/// Returns the caller's time zone, or UTC if it has no IANA name. The table's header names the result.
fn local_zone() -> String {
    let name = match std::env::var("TZ").as_deref().map(|value| value.trim_start_matches(':')) {
        Ok("/etc/localtime") | Err(_) => machine_zone(),
        Ok(value) => value.rsplit("zoneinfo/").next().map(str::to_owned),
    };
    name.and_then(|name| check_zone(&name).ok()).unwrap_or_else(|| "UTC".to_owned())
}

fn describe(upcoming: &Upcoming, zone: &str) -> String {
    let Upcoming { since_ms, until_ms, runs, truncated, paused } = upcoming;
    let mut parts = Vec::new();
    if runs.is_empty() {
        parts.push(format!("no runs are due until {}", cron::local_time(until_ms / 1_000 * 1_000, zone)));
    } else {
        let local = format!("LOCAL TIME ({zone})");
        let rows: Vec<_> = runs.iter().map(|run| (Tone::Plain, row(run, *since_ms, zone))).collect();
        parts.push(table(&[&local, "IN", "SCHEDULE", "SCHEDULE'S TIME", "ZONE", "NOTE"], &rows));
    }
    if *truncated {
        parts.push(format!("only the first {} runs are listed", text::count(runs.len() as u64)));
    }
    if !paused.is_empty() {
        let mut names: Vec<_> = paused.iter().take(PAUSED_MAX).map(ToString::to_string).collect();
        if paused.len() > PAUSED_MAX {
            names.push(format!("{} more", paused.len() - PAUSED_MAX));
        }
        parts.push(format!("paused: {}", text::and(&names)));
    }
    parts.join("\n\n")
}

fn row(run: &UpcomingRun, now_ms: u64, zone: &str) -> Vec<String> {
    let job = run.job.as_ref().map(|job| format!("job {job}"));
    let repetition = run.frequent.then(|| format!("repeats: {}", run.cron));
    vec![
        cron::local_time(run.at_ms, zone),
        span_cell(run.at_ms.saturating_sub(now_ms)),
        run.schedule.to_string(),
        run.zone_time.clone(),
        run.zone.clone(),
        job.into_iter().chain(repetition).collect::<Vec<_>>().join("; "),
    ]
}
