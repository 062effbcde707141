//! `taskd task show`, `why`, `cancel`, `retry`, `ack` and `signal`.

use std::time::Duration;

use client::{Client, JobCalls as _};
use proto::audit::AuditEntry;
use proto::cause;
use proto::gate::Signal;
use proto::job::{RunQuery, is_run};
use proto::placement::Placing;
use proto::task::{Attempt, Retries, TaskSpec, TaskState, TaskView};
use view::{Field, Timeline};

use super::args::{AckArgs, CancelArgs, RetryArgs, ShowArgs, SignalArgs, TaskId};
use super::failure::Failure;
use super::output::{self, Output, Tone, ago, date, fields, json, span, span_cell, table};
use super::{bulk, kept_steps, node, outdated, run, value, worker};
use crate::exit::Exit;

/// The timeout for searching the audit log. A timeline is still useful without the callers.
const CALLERS_WITHIN: Duration = Duration::from_secs(3);

pub(super) async fn show(client: &Client, output: Output, args: &ShowArgs) -> Result<Exit, Failure> {
    let task = client.show(&args.task.id).await?;
    if args.timeline {
        let mut timeline = Timeline::of(&task);
        timeline.add_callers(&callers(client, &task).await);
        if is_run(&task.spec) {
            timeline.add_steps(&client.run(&task.id.to_string(), RunQuery::default()).await?);
        }
        return output
            .finish(|| json(&timeline), || super::timeline::text(&timeline, runner_column(&task.spec)));
    }
    if output.is_json() {
        return output.finish(|| json(&task), String::new);
    }
    let (change, steps, large_payload, large_result) = tokio::join!(
        Box::pin(outdated::describe(client, &task)),
        Box::pin(steps(client, &task)),
        Box::pin(value::describe(client, &task, Field::Payload)),
        Box::pin(value::describe(client, &task, Field::Result)),
    );
    output::line(&(describe(&task, large_payload, large_result) + &steps + &change))?;
    Ok(Exit::Ok)
}

/// Returns the table of a run's steps after an empty line. Returns an empty string for any other task.
async fn steps(client: &Client, task: &TaskView) -> String {
    if !is_run(&task.spec) {
        return String::new();
    }
    match run::read(client, &task.id.to_string(), None).await {
        Ok(run) => format!("\n\n{}", run::describe::steps(&run, false)),
        Err(error) => format!("\n\ncannot read the steps: {}", output::clean(&error.to_string())),
    }
}

/// Returns the audit log's entries about a task, or none if the caller may not read them or the query times out.
async fn callers(client: &Client, task: &TaskView) -> Vec<AuditEntry> {
    let page = tokio::time::timeout(CALLERS_WITHIN, client.audit(Timeline::callers_of(task))).await;
    page.ok().and_then(Result::ok).map(|page| page.entries).unwrap_or_default()
}

fn payload_of(spec: &TaskSpec, state: TaskState) -> String {
    // A command cannot be submitted with an empty payload, but that of a job's step is hidden from all except operators.
    let may_be_hidden = spec.rules().step.as_ref().is_some_and(|step| step.job.is_some());
    if spec.kind == "exec" && spec.payload.is_empty() && state == TaskState::Succeeded && !may_be_hidden {
        return "not retained (larger than 4 KiB)".to_owned();
    }
    payload(&spec.payload)
}

/// Describes a task. The other arguments are the descriptions of its large values.
fn describe(task: &TaskView, large_payload: Option<String>, large_result: Option<String>) -> String {
    let spec = &task.spec;
    let mut rows = vec![
        ("id", task.id.to_string()),
        ("state", task.state.to_string()),
        ("kind", spec.kind.clone()),
        ("payload", large_payload.unwrap_or_else(|| payload_of(spec, task.state))),
        ("submitted", format!("{} ({} ago)", date(task.submitted_ms), ago(task.submitted_ms))),
    ];
    if let Some(progress) = &task.progress {
        rows.insert(2, ("progress", progress.to_string()));
    }
    if let Some(result) = &task.result {
        rows.insert(rows.len() - 1, ("result", large_result.unwrap_or_else(|| payload(result.as_bytes()))));
    }
    if let Some(error) = &task.error {
        rows.insert(rows.len() - 1, ("error", worker::summary(error)));
    }
    if let Some(checkpoint) = &task.checkpoint {
        rows.push(("checkpoint", payload(checkpoint.as_bytes())));
    }
    if let Some(name) = &spec.name {
        rows.insert(1, ("name", name.clone()));
    }
    if let Some(origin) = &spec.origin {
        let (how, at) =
            (if origin.triggered { "triggered at" } else { "scheduled for" }, date(origin.tick_ms));
        let label = match (origin.repetition, origin.backfill) {
            (true, _) => " (repetition)",
            (false, true) => " (backfill)",
            (false, false) => "",
        };
        rows.push(("schedule", format!("{}, {how} {at}{label}", origin.schedule)));
    }
    rows.extend(spec.nominal.as_ref().map(|nominal| ("nominal time", nominal.to_string())));
    if let Some(step) = &spec.rules().step {
        let name = if step.step.is_empty() { "decision" } else { &step.step };
        rows.push(("step", format!("{name} of run {}", step.run)));
        let gate =
            step.gate.as_ref().and_then(|gate| run::describe::gate(gate, task.state, task.submitted_ms));
        rows.extend(gate.map(|text| ("gate", text)));
        rows.extend(step.undoes.as_ref().map(|setup| {
            ("undoes", format!("{} {setup}", if step.workflow.is_some() { "workflow" } else { "step" }))
        }));
    }
    if let Some(key) = &spec.idempotency_key {
        rows.push(("idempotency key", key.clone()));
    }
    if let Some(ms) = task.finished_ms {
        rows.push((
            "finished",
            format!("{} (after {})", date(ms), span(ms.saturating_sub(task.submitted_ms))),
        ));
    }
    rows.extend(archived(task));
    rows.extend(usage(task));
    rows.extend(awaited(task));
    rows.extend(options(spec));
    add_reason(&mut rows, task);
    rows.extend(task.acknowledged.as_ref().map(|annotation| ("acknowledged", node::attribution(annotation))));
    let waits = matches!(task.state, TaskState::Scheduled | TaskState::Retrying);
    if let Some(ms) = task.not_before_ms.filter(|_| waits) {
        rows.push(("next attempt", format!("in {}", span(ms.saturating_sub(output::now_ms())))));
    }
    let mut text = fields(&rows);
    if !task.attempts.is_empty() {
        let attempts: Vec<_> = task.attempts.iter().map(|one| attempt(spec, one)).collect();
        text.push_str("\n\n");
        text.push_str(&table(
            &["ATTEMPT", runner_column(spec), "EPOCH", "ASSIGNED", "DURATION", "RESULT"],
            &attempts,
        ));
    }
    text.extend(worker::traceback(task).map(|traceback| format!("\n\n{traceback}")));
    text
}

/// Adds the cause of a failure as the first row, or any other note as the last one.
pub(super) fn add_reason(rows: &mut Vec<(&'static str, String)>, task: &TaskView) {
    match cause::of_task_with_output(task) {
        Some(cause) => rows.insert(0, ("reason", output::clean(&cause))),
        None => rows.extend(task.note.as_deref().map(|note| ("reason", output::clean(note)))),
    }
}

/// Returns the row that marks a task or run that exists only in the archive.
pub(super) fn archived(task: &TaskView) -> Option<(&'static str, String)> {
    task.archived
        .then(|| ("archived", "yes (read-only; environment values and stdin are not kept)".to_owned()))
}

/// Lists the resources that the latest measured attempt has used.
fn usage(task: &TaskView) -> Vec<(&'static str, String)> {
    let latest =
        task.attempts.iter().rev().find_map(|attempt| Some((attempt.number, attempt.usage.as_ref()?)));
    let Some((number, usage)) = latest else { return Vec::new() };
    let attempt = if task.attempt_count > 1 { format!(" (attempt {number})") } else { String::new() };
    vec![
        ("CPU time", span(usage.cpu_ms) + &attempt),
        ("peak memory", output::bytes(usage.peak_memory_bytes) + &attempt),
    ]
}

/// Returns the heading of the column that shows where the attempts of a task ran.
fn runner_column(spec: &TaskSpec) -> &'static str {
    if spec.rules().worker { "WORKER" } else { "NODE" }
}

/// Returns the rows for a task's dependencies, and marks the pending ones.
fn awaited(task: &TaskView) -> Vec<(&'static str, String)> {
    let after = task.spec.rules().after.iter().map(|dependency| {
        let open = if task.waits_for.contains(dependency) { " (pending)" } else { "" };
        ("after", format!("task {} {}{open}", dependency.task, dependency.on))
    });
    after.collect()
}

/// Returns the rows for a task's priority, retry and placement settings. Also used for schedules.
pub(super) fn options(spec: &TaskSpec) -> Vec<(&'static str, String)> {
    let Retries { max, backoff_ms, .. } = spec.retries;
    let backoff_ms_max = spec.retries.pause_ms(u32::MAX);
    let retries = match max {
        0 => "none".to_owned(),
        u32::MAX => format!("unlimited, with a backoff of up to {}", span(backoff_ms_max)),
        max => {
            format!("{max}, with a backoff of {} (doubling up to {})", span(backoff_ms), span(backoff_ms_max))
        }
    };
    let rules = spec.rules();
    let mut rows = vec![("priority", spec.priority.to_string())];
    match &rules.job {
        // The steps of a job have their own policies.
        Some(job) => rows.insert(0, ("job", job.to_string())),
        None if rules.workflow => rows.insert(0, ("workflow", "yes".to_owned())),
        None => rows.extend([("retries", retries), ("on lost", spec.on_lost.to_string())]),
    }
    if let Some(fan_out) = rules.fan_out {
        rows.extend(fan_out.all_nodes.then(|| ("all nodes", "yes".to_owned())));
        rows.extend(fan_out.parallel.map(|count| ("parallel", count.to_string())));
        rows.extend(fan_out.stop_on_failure.then(|| ("stop on failure", "yes".to_owned())));
    }
    for limit in &rules.limits {
        match limit.max {
            1 => rows.push(("lock", limit.key.clone())),
            max => rows.push(("limit", format!("{}={max}", limit.key))),
        }
    }
    rows.extend(rules.fifo.then(|| ("fifo", "yes".to_owned())));
    if let Some(keys) = &rules.keys {
        let values = [
            ("rate", keys.rate.map(|rate| rate.to_string())),
            ("rate key", keys.rate_key.clone()),
            ("fairness key", keys.fair.clone()),
            ("unique key", keys.unique.clone()),
            ("debounce", keys.debounce_ms.map(span)),
            ("debounce max", keys.debounce_max_ms.map(span)),
        ];
        rows.extend(values.into_iter().filter_map(|(name, value)| Some((name, value?))));
    }
    if let Some(command) = &rules.on_failure {
        let command = if command.is_empty() { "none".to_owned() } else { command.clone() };
        rows.push(("on failure", command));
    }
    rows.extend(rules.on_failure_kind.as_deref().map(|kind| ("callback", kind.to_owned())));
    if let Some(ms) = rules.start_at_ms {
        rows.push(("not before", date(ms)));
    }
    let spans = [
        ("delay", rules.delay_ms),
        ("run timeout", spec.run_timeout_ms),
        ("progress timeout", rules.progress_timeout_ms),
        ("queue timeout", rules.queue_timeout_ms),
        ("jitter", rules.jitter_ms),
        ("stop grace", rules.stop_grace_ms),
        ("warn after", rules.warn_after_ms),
        ("disconnect tolerance", rules.disconnect_tolerance_ms),
    ];
    rows.extend(spans.into_iter().filter_map(|(name, ms)| Some((name, span(ms?)))));
    if let Some(poll) = &rules.poll {
        rows.push(("polls", proto::task::poll::timing(poll)));
        if !poll.exit_codes.is_empty() {
            rows.push(("polls on", format!("exit {}", joined(&poll.exit_codes))));
        }
    }
    if !rules.permanent_exit_codes.is_empty() {
        rows.push(("no retry on", format!("exit {}", joined(&rules.permanent_exit_codes))));
    }
    if !spec.labels.is_empty() {
        let labels: Vec<_> = spec.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        rows.push(("labels", labels.join(", ")));
    }
    if let Some(placement) = &rules.placing {
        let Placing { require, prefer, spread, slots, user, abilities: capabilities } = &**placement;
        let terms = [("requires", require), ("prefers", prefer)];
        rows.extend(
            terms
                .into_iter()
                .filter(|(_, terms)| !terms.is_empty())
                .map(|(what, terms)| (what, joined(terms))),
        );
        rows.extend(spread.clone().map(|key| ("spread", key)));
        if *slots != 1 {
            rows.push(("slots", slots.to_string()));
        }
        rows.extend(user.clone().map(|user| ("user", user)));
        if !capabilities.is_empty() {
            rows.push(("required capabilities", joined(capabilities)));
        }
    }
    rows
}

fn joined(values: &[impl ToString]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn attempt(spec: &TaskSpec, attempt: &Attempt) -> (Tone, Vec<String>) {
    let ended_ms = attempt.ended_ms.unwrap_or_else(output::now_ms);
    let tone = match &attempt.end {
        None => Tone::Busy,
        Some(end) if end.is_success() => Tone::Good,
        Some(end) if proto::message::is_snoozed(end) => Tone::Plain,
        Some(_) => Tone::Bad,
    };
    let mut end = attempt.end.as_ref().map_or_else(|| "running".to_owned(), |end| view::outcome(spec, end));
    end.extend(attempt.leftovers.as_ref().map(|leftovers| format!("; {leftovers}")));
    let cells = vec![
        attempt.number.to_string(),
        attempt.node.to_string(),
        attempt.token.epoch.to_string(),
        date(attempt.assigned_ms),
        span_cell(ended_ms.saturating_sub(attempt.assigned_ms)),
        end,
    ];
    (tone, cells)
}

/// Warns on stderr if leftover processes of an attempt were killed. `number` selects the attempt, by default the latest.
pub(super) fn warn_of_leftovers(task: &TaskView, number: Option<u32>) {
    let number = number.unwrap_or(task.attempt_count);
    let attempt = task.attempts.iter().find(|attempt| attempt.number == number);
    if let Some(leftovers) = attempt.and_then(|attempt| attempt.leftovers.as_ref()) {
        output::eprint_line(&format!(
            "taskd: task {}: {} after the main process had exited; make the command wait for its background processes",
            task.id,
            output::clean(&leftovers.to_string()),
        ));
    }
}

fn payload(payload: &[u8]) -> String {
    const CHARS_MAX: usize = 200;
    match std::str::from_utf8(payload) {
        Ok("") => "-".to_owned(),
        Ok(text) if text.chars().count() <= CHARS_MAX => text.to_owned(),
        Ok(text) => {
            let beginning = output::shorten(text, CHARS_MAX);
            format!("{beginning} ({}; see -o json)", output::bytes(payload.len() as u64))
        }
        Err(_) => format!("{} of binary data", output::bytes(payload.len() as u64)),
    }
}

pub(super) async fn why(client: &Client, output: Output, args: &TaskId) -> Result<Exit, Failure> {
    let why = client.why(&args.id).await?;
    let task = if output.is_json() { None } else { client.show(&why.id.to_string()).await.ok() };
    let steps = match &task {
        Some(task) => steps(client, task).await,
        None => String::new(),
    };
    let failed = match why.cause {
        Some(id) if task.is_some() => client.show(&id.to_string()).await.ok(),
        _ => task,
    };
    let reason =
        failed.and_then(|task| with_output(&why.reason, &task)).unwrap_or_else(|| why.reason.clone());
    let text = || {
        let mut text =
            format!("{}: {}", Tone::of(why.state).paint(why.state.as_str()), output::clean(&reason));
        text.extend(outdated::advice(&why).iter().map(|line| format!("\n{line}")));
        text + &steps
    };
    output.finish(|| json(&why), text)
}

/// Inserts a task's line of output after its cause in an explanation. Returns `None` if it has no cause.
fn with_output(explanation: &str, task: &TaskView) -> Option<String> {
    let cause = cause::of_task(task)?;
    let end = explanation.rfind(&cause).map_or(explanation.len(), |start| start + cause.len());
    Some(cause::with_output(&explanation[..end], task.output_line.as_deref()) + &explanation[end..])
}

pub(super) async fn cancel(client: &Client, output: Output, args: &CancelArgs) -> Result<Exit, Failure> {
    let Some(id) = &args.tasks.id else {
        return bulk::run(client, output, &args.tasks.many, args.steps, None).await;
    };
    if args.tasks.many.dry_run {
        return crate::incident::preview_cancel(client, output, id).await;
    }
    let task =
        if args.skip_cleanup { client.cancel_without_cleanup(id).await? } else { client.cancel(id).await? };
    changed(output, &task)?;
    if task.state == TaskState::Cancelling && output::progress_is_seen() {
        output::eprint_line(
            if (task.spec.rules().job.is_some() || task.spec.rules().workflow) && !args.skip_cleanup {
                "the run's steps are being terminated; it will be cancelled once they and any cleanup steps have finished"
            } else {
                "the task's processes are being terminated; it will be cancelled once they have exited"
            },
        );
    }
    Ok(Exit::Ok)
}

pub(super) async fn retry(client: &Client, output: Output, args: &RetryArgs) -> Result<Exit, Failure> {
    let Some(id) = &args.tasks.id else {
        // Include steps in the filter: the leader does not retry them, but reports those that match.
        return bulk::run(client, output, &args.tasks.many, true, Some(args)).await;
    };
    if args.force || args.tasks.many.dry_run || !args.from.is_empty() {
        return crate::workflow::retry(client, output, id, args).await;
    }
    kept_steps::announce_retry(client, id, args.tasks.many.yes || output.is_json()).await?;
    if args.with_dependents {
        let ids = if args.ignore_dependencies {
            client.retry_ignoring_dependencies(id, true).await?
        } else {
            client.retry_with_dependents(id).await?
        };
        let (id, dependents) = ids
            .split_first()
            .ok_or_else(|| Failure::new(Exit::Unknown, "the node returned an empty response"))?;
        // Show the task's state, because it is not requeued if it is already running again.
        let state =
            client.show(&id.to_string()).await.map(|task| format!("{}; ", task.state)).unwrap_or_default();
        let text = || match dependents.len() {
            0 => format!(
                "{id}  {state}no dependent task was requeued (tasks with another unmet dependency remain \
                 cancelled)"
            ),
            1 => format!("{id}  {state}requeued 1 dependent task"),
            count => format!("{id}  {state}requeued {count} dependent tasks"),
        };
        let dependents: Vec<_> = dependents.iter().map(ToString::to_string).collect();
        return output.finish(|| serde_json::json!({ "id": id.to_string(), "dependents": dependents }), text);
    }
    let task = if args.ignore_dependencies {
        client.retry_ignoring_dependencies(id, false).await?;
        client.show(id).await?
    } else {
        client.retry(id).await?
    };
    changed(output, &task)?;
    if is_run(&task.spec) && output::progress_is_seen() {
        output::eprint_line(&format!(
            "to follow the run: taskd job status --wait {}",
            output::short(task.id)
        ));
    }
    // The retry has succeeded, so an error here only suppresses the hint.
    if let Some(count) = client.why(&task.id.to_string()).await.ok().and_then(|why| why.cancelled_dependents)
    {
        let tasks = if count == 1 { "task remains" } else { "tasks remain" };
        output::eprint_line(&format!(
            "{count} dependent {tasks} cancelled; to requeue: taskd task retry --with-dependents {}",
            task.id
        ));
    }
    Ok(Exit::Ok)
}

pub(super) async fn acknowledge(client: &Client, output: Output, args: &AckArgs) -> Result<Exit, Failure> {
    let task = client.acknowledge(&args.task.id, node::annotation(args.reason.as_ref())).await?;
    output.finish(|| json(&task), || format!("{}  {}; acknowledged", task.id, task.state))
}

pub(super) async fn signal(client: &Client, output: Output, args: &SignalArgs) -> Result<Exit, Failure> {
    let signal = Signal {
        name: args.name.clone(),
        value: args.value.clone(),
        reject: args.reject,
        ..Signal::default()
    };
    let stored = client.signal(&args.id, signal).await?;
    let verb = if stored.rejected { "rejected" } else { "sent" };
    let by = stored.by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
    let text = format!("{}  signal {} {verb}{by} at {}", stored.run, stored.name, date(stored.at_ms));
    output.finish(|| json(&stored), || output::clean(&text).to_string())
}

fn changed(output: Output, task: &TaskView) -> std::io::Result<()> {
    output
        .either(|| json(task), || format!("{}  {}", task.id, Tone::of(task.state).paint(task.state.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hidden_payload_is_not_reported_as_deleted() {
        let mut spec = TaskSpec::new("exec", Vec::new());
        assert_eq!(payload_of(&spec, TaskState::Succeeded), "not retained (larger than 4 KiB)");
        let step = proto::job::step_of(proto::TaskId::from_u128(1), "backup".parse().ok(), "copy".to_owned());
        spec.rules.get_or_insert_default().step = Some(Box::new(step));
        assert_eq!(payload_of(&spec, TaskState::Succeeded), "-");
    }
}
