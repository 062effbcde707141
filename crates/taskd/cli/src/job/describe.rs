//! Formats jobs and lists of runs as text.

use proto::job::{JobName, JobView, Param, ParamType, ResumePlan, RunSummary, StepAction, StepOutline};
use proto::task::Condition;
use text::date_in_seconds;

use crate::output::{self, Tone, ago_cell, elapsed, fields, span, table};

/// Length to which a description is shortened in the list of jobs.
const DESCRIPTION_CHARS_MAX: usize = 60;

type Row = (Tone, Vec<String>);

pub(super) fn jobs(jobs: &[JobView]) -> String {
    if jobs.is_empty() {
        return "no jobs found; define them as [job.NAME] in the cluster configuration".to_owned();
    }
    let row = |job: &JobView| {
        let last = job.recent.first();
        let cells = vec![
            job.name.to_string(),
            job.steps.len().to_string(),
            last.map_or_else(none, |run| format!("{} ago", ago_cell(run.submitted_ms))),
            last.map_or_else(none, |run| run.state.to_string()),
            last.map_or_else(none, |run| elapsed(run.started_ms, run.finished_ms)),
            output::shorten(&job.description, DESCRIPTION_CHARS_MAX),
        ];
        (last.map_or(Tone::Plain, |run| Tone::of(run.state)), cells)
    };
    let rows: Vec<_> = jobs.iter().map(row).collect();
    table(&["NAME", "STEPS", "LAST RUN", "RESULT", "DURATION", "DESCRIPTION"], &rows)
}

pub(super) fn job(job: &JobView) -> String {
    let mut rows = vec![("name", job.name.to_string())];
    rows.extend((!job.description.is_empty()).then(|| ("description", job.description.clone())));
    rows.extend(job.timeout_ms.map(|ms| ("timeout", span(ms))));
    rows.extend(job.node_by_node.then(|| ("order", "node by node".to_owned())));
    rows.extend(job.workspace_bytes.map(|bytes| ("workspace", format!("up to {} MiB", bytes >> 20))));
    rows.extend(job.schedules.iter().map(|schedule| ("schedule", schedule.to_string())));
    let mut parts = vec![fields(&rows)];
    if !job.params.is_empty() {
        let rows: Vec<_> = job.params.iter().map(param).collect();
        parts.push(table(&["PARAMETER", "TYPE", "DEFAULT", "VALUES", "DESCRIPTION"], &rows));
    }
    let steps: Vec<_> = job.steps.iter().map(step).collect();
    parts.push(table(&["STEP", "KIND", "RUNS", "AFTER"], &steps));
    let commands = job.steps.iter().filter_map(|step| {
        let argv = job.commands.get(&step.name)?;
        let tokens = argv.iter().map(|word| {
            if word.is_empty() || word.contains(' ') { format!("{word:?}") } else { word.clone() }
        });
        Some((Tone::Plain, vec![step.name.clone(), tokens.collect::<Vec<_>>().join(" ")]))
    });
    if !job.commands.is_empty() {
        parts.push(table(&["STEP", "COMMAND"], &commands.collect::<Vec<_>>()));
    }
    parts.push(runs(job.recent.iter().map(|run| (&job.name, run, None)), false));
    parts.join("\n\n")
}

/// Formats the planned action for each step of a resumed run.
pub(super) fn plan(plan: &ResumePlan) -> String {
    let rows = plan.steps.iter().map(|step| {
        let action = match (plan.cleanups.contains(&step.name), step.action) {
            (true, StepAction::Keep) => "run first",
            (true, _) => "run first, and again after its setup",
            (false, StepAction::Keep) => "keep",
            (false, StepAction::Continue) => "run the remaining items or nodes",
            (false, StepAction::Conditional) => "run if its conditions are met",
            (false, StepAction::Run) => "run",
        };
        let definition = if step.changed { "changed" } else { "unchanged" };
        let tone = if action == "keep" { Tone::Plain } else { Tone::Busy };
        (tone, vec![step.name.clone(), definition.to_owned(), action.to_owned()])
    });
    let steps = table(&["STEP", "DEFINITION", "ACTION"], &rows.collect::<Vec<_>>());
    let nodes: Vec<_> = plan.nodes.iter().map(|node| node.as_str()).collect();
    if nodes.is_empty() {
        steps
    } else {
        format!("{steps}\n\nremaining nodes, in order: {}", nodes.join(", "))
    }
}

/// Formats a table of runs with their jobs and nominal dates.
/// With `is_history`, it shows their finish times instead of their ages.
pub(super) fn runs<'a>(
    runs: impl Iterator<Item = (&'a JobName, &'a RunSummary, Option<&'a str>)>,
    is_history: bool,
) -> String {
    let row = |(job, run, date): (&JobName, &RunSummary, Option<&str>)| {
        let cells = vec![
            run.id.to_string(),
            job.to_string(),
            run.state.to_string(),
            if is_history {
                run.finished_ms.map_or_else(none, date_in_seconds)
            } else {
                ago_cell(run.submitted_ms)
            },
            elapsed(run.started_ms, run.finished_ms),
            run.owner.clone().unwrap_or_else(none),
            run.params
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .chain(date.map(|date| format!("(date {date})")))
                .chain(run.backfill_ms.map(|ms| format!("(for {})", cron::rfc3339(ms))))
                .collect::<Vec<_>>()
                .join(" "),
        ];
        (Tone::of(run.state), cells)
    };
    let rows: Vec<_> = runs.map(row).collect();
    if rows.is_empty() {
        return "no runs found".to_owned();
    }
    table(
        &[
            "RUN",
            "JOB",
            "STATE",
            if is_history { "FINISHED" } else { "AGE" },
            "DURATION",
            "OWNER",
            "PARAMETERS",
        ],
        &rows,
    )
}

fn param(param: &Param) -> Row {
    let value_type = match param.value_type {
        ParamType::String if param.from_date => "date",
        ParamType::String => "string",
        ParamType::Integer => "integer",
        ParamType::Boolean => "boolean",
        ParamType::List => "list",
    };
    let default = match param.default.as_deref() {
        None if param.from_date => "(the run's date)",
        None => "(required)",
        Some("") => "(empty)",
        Some(value) => value,
    };
    let constraints = [
        (!param.choices.is_empty()).then(|| param.choices.join(", ")),
        param.pattern.as_ref().map(|pattern| format!("pattern {pattern}")),
        param.min.map(|min| format!("min {min}")),
        param.max.map(|max| format!("max {max}")),
    ];
    let values = constraints.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"));
    let cells = [&param.name, value_type, default, &values.unwrap_or_else(none), &param.description];
    (Tone::Plain, cells.map(str::to_owned).to_vec())
}

fn step(step: &StepOutline) -> Row {
    let runs = match (step.for_each, step.all_nodes) {
        (true, _) => "for each item",
        (_, true) => "on all nodes",
        _ => "once",
    };
    let traits = [
        step.undoes
            .as_ref()
            .map(|setup| format!("undoes {setup}{}", if step.rollback { " on failure" } else { "" })),
        step.conditional.then(|| "conditional".to_owned()),
        step.allow_failure.then(|| "may fail".to_owned()),
        step.poll.as_deref().map(|poll| format!("polls {}", proto::task::poll::timing(poll))),
    ];
    let runs = traits.into_iter().flatten().fold(runs.to_owned(), |all, next| format!("{all}, {next}"));
    let after = step.after.iter().map(|dependency| match dependency.on {
        Condition::Success if dependency.or_skipped => format!("{} (or skipped)", dependency.step),
        Condition::Success => dependency.step.clone(),
        Condition::Failure => format!("{} (failure)", dependency.step),
        Condition::Always => format!("{} (always)", dependency.step),
    });
    let after = after.reduce(|all, next| format!("{all}, {next}")).unwrap_or_else(none);
    (Tone::Plain, vec![step.name.clone(), step.kind.clone(), runs, after])
}

fn none() -> String {
    "-".to_owned()
}
