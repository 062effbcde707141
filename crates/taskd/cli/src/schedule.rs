//! `taskd schedule`.

mod logs;
mod upcoming;

use std::collections::BTreeMap;

use client::{Client, draw_id, draw_schedule_id};
use proto::backfill::Repetition;
use proto::job;
use proto::millis;
use proto::schedule::{
    RecentRun, Run, ScheduleDone, ScheduleName, ScheduleOrder, ScheduleSpec, ScheduleView, TickEnd,
};
use proto::task::ExecPayload;
use serde_json::json;

use super::args::AddArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, ago, ago_cell, date, fields, json, span, span_cell, table};
use super::submit::work;
use crate::exit::Exit;

pub(super) use self::logs::logs;
pub(super) use self::upcoming::upcoming;

/// The time of the next run of an `@reboot` schedule.
const AT_BOOT: &str = "when a matching node's machine boots";

pub(super) async fn add(client: &Client, output: Output, args: &AddArgs) -> Result<Exit, Failure> {
    let usage = |message: String| Failure::new(Exit::Usage, message);
    let spec = ScheduleSpec {
        cron: args.cron.clone(),
        zone: args.zone.clone(),
        misfire: args.misfire.into(),
        misfire_grace_ms: millis(args.misfire_grace),
        overlap: args.overlap.into(),
        task: work(&args.work).map_err(usage)?.0,
    };
    spec.check().map_err(|error| usage(error.to_string()))?;
    if is_reboot(&spec) && spec.task.rules().job.is_some() {
        return Err(usage(cluster_config::REBOOT_WITH_JOB.to_owned()));
    }
    if args.replace
        && let Ok(before) = client.schedule(&args.schedule).await
    {
        print_changes(&before.spec, &spec);
    }
    let order = ScheduleOrder::Add {
        name: args.schedule.clone(),
        id: draw_schedule_id(),
        spec: Box::new(spec),
        replace: args.replace,
    };
    self::order(client, output, order).await
}

/// Returns true if the schedule runs when a machine has booted, and therefore has no ticks.
fn is_reboot(spec: &ScheduleSpec) -> bool {
    spec.cron.trim().eq_ignore_ascii_case("@reboot")
}

/// Prints every setting that differs between a schedule and its replacement, because an omitted flag resets its setting to the
/// default.
fn print_changes(before: &ScheduleSpec, after: &ScheduleSpec) {
    let (before, after) = (settings(before), settings(after));
    let value = |rows: &[(&'static str, String)], name: &str| {
        let values: Vec<_> = rows.iter().filter(|(of, _)| *of == name).map(|(_, value)| &**value).collect();
        if values.is_empty() { "none".to_owned() } else { values.join(", ") }
    };
    let mut names: Vec<_> = before.iter().chain(&after).map(|(name, _)| *name).collect();
    names.dedup();
    let mut seen = std::collections::BTreeSet::new();
    for name in names.into_iter().filter(|name| seen.insert(*name)) {
        let (was, is) = (value(&before, name), value(&after, name));
        if was != is {
            output::eprint_line(&format!("taskd: {name}: {} -> {}", output::clean(&was), output::clean(&is)));
        }
    }
}

pub(super) async fn order(client: &Client, output: Output, order: ScheduleOrder) -> Result<Exit, Failure> {
    let (did, had) = match &order {
        ScheduleOrder::Add { replace: true, .. } => ("updated", "is unchanged"),
        ScheduleOrder::Add { .. } => ("added", "already exists with the same settings"),
        ScheduleOrder::Pause(_) => ("paused", "is already paused"),
        ScheduleOrder::Resume(_) => ("resumed", "is already active"),
        ScheduleOrder::Remove(_) => ("removed; its existing tasks are not affected", "does not exist"),
        ScheduleOrder::Trigger { .. } => ("triggered", "was already triggered"),
    };
    let removed = matches!(order, ScheduleOrder::Remove(_));
    let reverts = removed || matches!(order, ScheduleOrder::Add { .. });
    let ScheduleDone { changed, schedule, .. } = client.schedule_order(order).await?;
    let text = || {
        let next = match schedule.next_ms.first() {
            _ if removed => String::new(),
            Some(next) => format!("; next run: {}", date(*next)),
            None if is_reboot(&schedule.spec) && !schedule.paused => format!("; next run: {AT_BOOT}"),
            None => String::new(),
        };
        format!("schedule {} {}{next}", schedule.name, if changed { did } else { had })
    };
    output.either(|| json!({ "changed": changed, "schedule": json(&schedule) }), text)?;
    if removed && schedule.backfill.as_ref().is_some_and(|backfill| backfill.finished_ms.is_none()) {
        output::eprint_line("taskd: the schedule's backfill starts no further runs");
    }
    if changed && reverts && schedule.configured && !output.is_json() {
        output::eprint_line(&format!(
            "taskd: schedule {} is defined in the cluster configuration; update it there too, or the \
             next taskd config apply will revert this change",
            schedule.name
        ));
    }
    Ok(Exit::Ok)
}

pub(super) async fn trigger(
    client: &Client,
    output: Output,
    name: &ScheduleName,
    again: Option<&str>,
) -> Result<Exit, Failure> {
    let task = draw_id();
    let done = match again {
        Some(run) => {
            let request = Repetition { run: run.to_owned(), task, original: None };
            client::repeat_run(client, name.clone(), request).await?
        }
        None => client.schedule_order(ScheduleOrder::Trigger { name: name.clone(), task }).await?,
    };
    output.either(
        || json!({ "task": task.to_string(), "schedule": json(&done.schedule) }),
        || task.to_string(),
    )?;
    if output::progress_is_seen() {
        let hint = if job::is_run(&done.schedule.spec.task) {
            "to see the progress: taskd job status"
        } else {
            "to follow the output: taskd task logs -f"
        };
        output::eprint_line(&format!("{hint} {}", &task.to_string()[..8]));
    }
    Ok(Exit::Ok)
}

pub(super) async fn list(client: &Client, output: Output) -> Result<Exit, Failure> {
    let schedules = client.schedules().await?;
    let text = || {
        if schedules.is_empty() {
            return "no schedules found; see taskd schedule add --help".to_owned();
        }
        let rows: Vec<_> = schedules.iter().map(row).collect();
        let titles =
            ["NAME", "CRON", "ZONE", "NEXT RUN", "LAST RUN", "RESULT", "TASKS", "SKIPPED", "DURATION"];
        let mut text = table(&titles, &rows);
        for ScheduleView { name, trouble, waiting, undeclared, .. } in &schedules {
            let problems = trouble.as_ref().or(waiting.as_ref()).into_iter().chain(undeclared);
            text.extend(problems.map(|problem| format!("\n\n{name}: {}", output::clean(problem))));
        }
        text
    };
    output.finish(|| json!({ "schedules": json(&schedules) }), text)
}

fn row(schedule: &ScheduleView) -> (Tone, Vec<String>) {
    let ScheduleView { name, spec, counts, .. } = schedule;
    let run = run_since_tick(schedule);
    let last_ms = run.map(|run| run.at_ms).or(schedule.last.map(|tick| tick.at_ms));
    let last = last_ms.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", ago_cell(ms)));
    let cells = vec![
        name.to_string(),
        spec.cron.clone(),
        spec.zone.clone(),
        next(schedule),
        last,
        run.map_or_else(|| became(schedule), |run| run.state.to_string()),
        counts.tasks.to_string(),
        (counts.overlapped + counts.missed).to_string(),
        duration(schedule.recent.last()),
    ];
    let tone = match (&schedule.trouble, run.map(|run| run.state).or(schedule.last_state)) {
        (Some(_), _) => Tone::Bad,
        (None, Some(state)) if !schedule.paused => Tone::of(state),
        (None, _) => Tone::Plain,
    };
    (tone, cells)
}

/// Returns the run that finished last, unless a tick has come since. While the latest tick's task is unfinished, only a failure
/// takes precedence over it. The web UI applies the same rule.
fn run_since_tick(schedule: &ScheduleView) -> Option<&RecentRun> {
    let run = schedule.recent.last()?;
    let ended_ms = run.at_ms.saturating_add(run.took_ms.unwrap_or(0));
    let is_current = schedule.last.is_none_or(|tick| tick.at_ms <= ended_ms);
    let is_busy = schedule.last_state.is_some_and(|state| !state.is_final());
    (is_current && (!is_busy || run.state.is_failure())).then_some(run)
}

fn next(schedule: &ScheduleView) -> String {
    match schedule.next_ms.first() {
        _ if schedule.paused => "paused".to_owned(),
        Some(next) => format!("in {}", span_cell(next.saturating_sub(output::now_ms()))),
        None if is_reboot(&schedule.spec) => "at boot".to_owned(),
        None => "never".to_owned(),
    }
}

fn duration(run: Option<&RecentRun>) -> String {
    run.and_then(|run| run.took_ms).map_or_else(|| "-".to_owned(), span_cell)
}

/// Describes the result of a schedule's last tick in one word: the state of the task that the tick created, or the reason why it
/// created none.
fn became(schedule: &ScheduleView) -> String {
    match schedule.last.map(|tick| tick.end) {
        None => "-".to_owned(),
        Some(TickEnd::Task(_)) => {
            schedule.last_state.map_or_else(|| "purged".to_owned(), |state| state.to_string())
        }
        Some(TickEnd::Overlapped(_)) => "overlapped".to_owned(),
        Some(TickEnd::Missed) => "missed".to_owned(),
    }
}

pub(super) async fn show(client: &Client, output: Output, name: &ScheduleName) -> Result<Exit, Failure> {
    let schedule = client.schedule(name).await?;
    output.either(|| json(&schedule), || describe(&schedule))?;
    if !output.is_json() && schedule.counts.tasks > schedule.runs.len() as u64 {
        super::archive::hint(
            client,
            &format!("for earlier runs: taskd task list --history --schedule {name}"),
        )
        .await;
    }
    Ok(Exit::Ok)
}

fn describe(schedule: &ScheduleView) -> String {
    let ScheduleView { spec, counts, .. } = schedule;
    let mut rows = vec![("name", schedule.name.to_string())];
    rows.extend(settings(spec));
    rows.extend(schedule.zone_data.clone().map(|version| ("tzdata version", version)));
    let added = format!("{} ({} ago)", date(schedule.created_ms), ago(schedule.created_ms));
    rows.push(("added", added));
    if schedule.configured {
        rows.push(("defined in", "the cluster configuration (see taskd config history)".to_owned()));
    }
    if let Some(problem) = &schedule.trouble {
        rows.push(("error", problem.clone()));
    }
    rows.extend(schedule.waiting.clone().map(|waiting| ("waiting", waiting)));
    rows.extend(schedule.undeclared.clone().map(|undeclared| ("undeclared", undeclared)));
    if let Some(run) = run_since_tick(schedule).and(schedule.runs.first()) {
        rows.push(("last run", date(run.tick_ms)));
        rows.push(("last result", format!("task {} ({})", run.task, run.state)));
    } else if let Some(tick) = schedule.last {
        let end = match tick.end {
            TickEnd::Task(task) => format!("task {task} ({})", became(schedule)),
            TickEnd::Overlapped(task) => {
                format!("skipped because task {task} from an earlier run had not finished")
            }
            TickEnd::Missed => "skipped because no leader could start it in time".to_owned(),
        };
        rows.push(("last run", date(tick.at_ms)));
        rows.push(("last result", end));
    }
    let overlapped = format!("{} skipped due to overlap", counts.overlapped);
    rows.push(("runs", format!("{} tasks, {overlapped}, {} missed", counts.tasks, counts.missed)));
    if schedule.paused {
        rows.push(("next runs", format!("none (paused; run taskd schedule resume {})", schedule.name)));
    } else if is_reboot(spec) {
        rows.push(("next runs", AT_BOOT.to_owned()));
    }
    let now = output::now_ms();
    for (index, next) in schedule.next_ms.iter().enumerate() {
        let what = if index == 0 { "next runs" } else { "" };
        rows.push((what, format!("{} (in {})", date(*next), span(next.saturating_sub(now)))));
    }
    rows.extend(schedule.backfill.iter().flat_map(|backfill| super::backfill::rows(backfill, &spec.zone)));
    if schedule.runs.is_empty() {
        return fields(&rows);
    }
    // Both lists end with the same run, in opposite orders.
    let mut recent = schedule.recent.iter().rev();
    let runs: Vec<_> = schedule.runs.iter().map(|finished| run(finished, recent.next())).collect();
    format!(
        "{}\n\n{}",
        fields(&rows),
        table(&["SCHEDULED", "FINISHED", "STATE", "NODE", "ID", "DURATION", "DATE", "DETAIL"], &runs)
    )
}

fn run(run: &Run, recent: Option<&RecentRun>) -> (Tone, Vec<String>) {
    let Run { task, tick_ms, triggered, nominal, state, ended_ms, took_ms, node, detail } = run;
    let cells = vec![
        format!("{}{}", date(*tick_ms), if *triggered { " (triggered)" } else { "" }),
        format!("{} ago", ago_cell(*ended_ms)),
        state.to_string(),
        node.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
        task.to_string()[..8].to_owned(),
        took_ms.map_or_else(|| duration(recent), span_cell),
        nominal.as_ref().map_or("-", |nominal| nominal.date()).to_owned(),
        detail.clone().unwrap_or_default(),
    ];
    (Tone::of(*state), cells)
}

/// Lists all settings of a schedule, each as a name and a value to print.
fn settings(spec: &ScheduleSpec) -> Vec<(&'static str, String)> {
    let task = &spec.task;
    let exec = serde_json::from_slice::<ExecPayload>(&task.payload).ok().filter(|_| task.kind == "exec");
    let does = match (&exec, &task.rules().job) {
        (Some(payload), _) => payload.argv.join(" "),
        (None, Some(job)) => format!("job {job}"),
        (None, None) => format!("{} {}", task.kind, String::from_utf8_lossy(&task.payload)),
    };
    let is_interval = spec.cron.trim().to_ascii_lowercase().starts_with("@every");
    let has_zone = !is_interval && !is_reboot(spec);
    let mut rows = vec![
        ("cron", if has_zone { format!("{} in {}", spec.cron, spec.zone) } else { spec.cron.clone() }),
        ("task", does),
        ("misfire policy", format!("{} (grace period {})", spec.misfire, span(spec.misfire_grace_ms))),
        ("overlap policy", spec.overlap.to_string()),
    ];
    let params = task.rules().job.as_ref().and_then(|_| job::params(&task.payload).ok()).unwrap_or_default();
    rows.extend(params.iter().map(|(name, value)| ("parameter", format!("{name}={value}"))));
    rows.extend(task.name.clone().map(|name| ("task name", name)));
    rows.extend(exec.iter().flat_map(command));
    // The row `task` already names the job.
    rows.extend(super::task::options(task).into_iter().filter(|(name, _)| *name != "job"));
    rows
}

/// Lists the settings with which a task's command runs, such as environment, user and resource limits.
fn command(payload: &ExecPayload) -> Vec<(&'static str, String)> {
    let ExecPayload {
        argv: _,
        env,
        cwd,
        stdin,
        secrets,
        env_files,
        user,
        umask,
        resources,
        task_limits,
        pid_namespace,
    } = payload;
    let pairs = |what, pairs: &BTreeMap<String, String>| {
        pairs.iter().map(move |(name, value)| (what, format!("{name}={value}"))).collect::<Vec<_>>()
    };
    let mut rows = pairs("environment", env);
    rows.extend(pairs("secret", secrets));
    rows.extend(env_files.iter().map(|file| ("env file", file.clone())));
    let texts = [
        ("directory", cwd.clone()),
        ("user", user.clone()),
        ("umask", umask.map(|mask| format!("{mask:03o}"))),
        ("stdin", stdin.as_ref().map(|text| output::bytes(text.len() as u64))),
        ("memory", resources.memory_bytes.map(output::bytes)),
        ("CPU time", resources.cpu_seconds.map(|seconds| span(seconds.saturating_mul(1_000)))),
        ("open files", resources.open_files.map(|count| count.to_string())),
        ("processes", resources.processes.map(|count| count.to_string())),
        ("file size", resources.file_bytes.map(output::bytes)),
        ("task memory limit", task_limits.memory_bytes.map(output::bytes)),
        ("task CPU quota", task_limits.cpu_percent.map(|percent| format!("{percent}%"))),
        ("task process limit", task_limits.processes.map(|count| count.to_string())),
        ("PID namespace", (!pid_namespace.is_auto()).then(|| "never".to_owned())),
    ];
    rows.extend(texts.into_iter().filter_map(|(name, text)| Some((name, text?))));
    rows
}
