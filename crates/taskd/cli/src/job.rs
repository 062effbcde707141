//! `taskd job`.

mod describe;
mod select;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{CallError, Client, JobCalls as _};
use ordered::OrderByKey as _;
use proto::api::ListFilter;
use proto::job::{self, JobName, Resume, RunQuery, RunSummary, RunView};
use proto::task::{TaskSpec, TaskView, check_run_options};
use serde_json::json;

use super::args::{JobCommand, ResumeArgs, RunArgs, RunsArgs, StatusArgs, StepLogsArgs};
use super::failure::Failure;
use super::follow::{self, From};
use super::outage::retrying;
use super::output::{self, Output, json};
use super::run::logs::Selection;
use super::{archive, kept_steps, list, run, submit};
use crate::exit::Exit;

/// How long the submission of a run is retried while no leader responds. Equal to the default of `task submit`.
const SUBMIT_WITHIN: Duration = Duration::from_secs(30);

pub(super) async fn main(client: &Client, output: Output, command: &JobCommand) -> Result<Exit, Failure> {
    let with_wait =
        |wait: bool| move |failure: Failure| if wait { failure.ending(Exit::Own) } else { failure };
    match command {
        JobCommand::List => {
            let jobs = client.jobs(None).await?;
            output.finish(|| json(&jobs), || describe::jobs(&jobs.jobs))
        }
        JobCommand::Show(args) => {
            let job = client.jobs(Some(args.job.clone())).await?.jobs.pop();
            let job =
                job.ok_or_else(|| Failure::new(Exit::NotFound, format!("job {} not found", args.job)))?;
            output.finish(|| json(&job), || describe::job(&job))
        }
        JobCommand::Run(args) => start(client, output, args).await.map_err(with_wait(args.wait)),
        JobCommand::Runs(args) => runs(client, output, args).await,
        JobCommand::Status(args) => status(client, output, args).await.map_err(with_wait(args.wait)),
        JobCommand::Resume(args) => resume(client, output, args).await,
        JobCommand::Logs(args) => logs(client, output, args).await,
    }
}

async fn start(client: &Client, output: Output, args: &RunArgs) -> Result<Exit, Failure> {
    let repeated = match &args.again {
        Some(run) => {
            let mut run = client.run(run, RunQuery::default()).await?;
            // The job may have lost parameters since. If it cannot be read, the submission reports why.
            let job = client.jobs(Some(args.job.clone())).await.ok().and_then(|mut list| list.jobs.pop());
            if let Some(job) = job {
                run.params.retain(|name, _| job.params.iter().any(|param| param.name == *name));
            }
            Some(run)
        }
        None => None,
    };
    let spec = spec(args, repeated.as_ref()).map_err(|message| Failure::new(Exit::Usage, message))?;
    let Some(accepted) = submit::send(client, spec, SUBMIT_WITHIN).await? else {
        return Ok(Exit::Interrupted);
    };
    if !(args.wait && output.is_json()) {
        accepted.print(output)?;
    }
    if !args.wait {
        if output::progress_is_seen() {
            output::eprint_line(&format!(
                "to follow the run: taskd job status --wait {}",
                output::short(accepted.id)
            ));
        }
        return Ok(Exit::Ok);
    }
    let wait = async {
        // An idempotency key can refer to a run that has been purged.
        let task = retrying(|| client.watch(vec![(accepted.id, 0)], Duration::ZERO)).await?.pop();
        if let Some(task) = task.filter(TaskView::is_purged) {
            output::eprint_line(&format!(
                "taskd: run {} is no longer stored; its final state was {}",
                task.id, task.state
            ));
            output.is_json().then(|| accepted.print(output)).transpose()?;
            return Ok(submit::status(&task));
        }
        let run = run::wait::until_finished(client, accepted.id, false).await?;
        if output.is_json() {
            output::line(&output::pretty(&json(&run)))?;
        } else {
            output::eprint_line(&format!("\n{}", run::describe::steps(&run, false)));
        }
        Ok(run::wait::conclude(client, &run, true).await)
    };
    accepted.wait(Box::pin(wait)).await
}

/// Builds and checks the task that runs the job.
fn spec(args: &RunArgs, repeated: Option<&RunView>) -> Result<TaskSpec, String> {
    let mut params = BTreeMap::new();
    if let Some((name, _)) = args.params.iter().find(|(name, value)| params.insert(name, value).is_some()) {
        return Err(format!(
            "parameter {name:?} is given more than once; separate the items of a list with commas"
        ));
    }
    if let Some(run) = repeated {
        if run.task.spec.rules().job.as_ref() != Some(&args.job) {
            return Err(format!("task {} is not a run of job {}", run.task.id, args.job));
        }
        run.params.iter().for_each(|(name, value)| _ = params.entry(name).or_insert(value));
    }
    if args.idempotency_key.as_deref() == Some("") {
        return Err(TaskSpec::EMPTY_KEY.to_owned());
    }
    // Equal to the payload of `task submit --job`, so that both can repeat a submission with the same idempotency key.
    let payload = if params.is_empty() { String::new() } else { json!(params).to_string() };
    let mut spec = TaskSpec::new(job::KIND, payload.into_bytes());
    spec.rules.get_or_insert_default().job = Some(args.job.clone());
    spec.rules.get_or_insert_default().repeats = repeated.map(|run| run.task.id);
    spec.name.clone_from(&args.name);
    spec.idempotency_key.clone_from(&args.idempotency_key);
    spec.run_timeout_ms = args.timeout.map(proto::millis);
    check_run_options(&spec, false).map_err(|error| error.to_string())?;
    spec.check().map_err(|error| error.to_string())?;
    Ok(spec)
}

async fn runs(client: &Client, output: Output, args: &RunsArgs) -> Result<Exit, Failure> {
    list::check_period(args.since, args.until).map_err(|problem| Failure::new(Exit::Usage, problem))?;
    let period = ListFilter { since_ms: args.since, until_ms: args.until, ..ListFilter::default() };
    let (runs, has_more) = match args.history {
        true => matching_runs(client, args, list::history(period)).await?,
        false => all_runs(client, args, period).await?,
    };
    if runs.is_empty() && args.job.is_some() && !args.history {
        // Reports a misspelled name. The runs of a removed job can still be listed.
        client.jobs(args.job.clone()).await?;
    }
    let structured = || {
        let runs = runs.iter().map(|Listed { job, run, date }| {
            let mut run = json(run);
            run["job"] = json!(job);
            if let Some(date) = date {
                run["date"] = json!(date);
            }
            run
        });
        json!({ "runs": runs.collect::<Vec<_>>() })
    };
    let rows = runs.iter().map(|it| (&it.job, &it.run, it.date.as_deref()));
    output.either(structured, || describe::runs(rows, args.history))?;
    if has_more && !output.is_json() {
        output::eprint_line(&format!("showing the latest {} runs; increase --limit for more", runs.len()));
    }
    if args.history && !output.is_json() && output::progress_is_seen() {
        archive::explain_history(client).await;
    }
    Ok(Exit::Ok)
}

/// A run in a list.
struct Listed {
    job: JobName,
    run: RunSummary,
    /// The nominal date, if the run belongs to a schedule.
    date: Option<String>,
}

/// Runs, and whether there are more than the limit.
type Runs = (Vec<Listed>, bool);

/// Lists the retained and the archived runs that were submitted in `period`. Warns if the archive cannot be read.
async fn all_runs(client: &Client, args: &RunsArgs, period: ListFilter) -> Result<Runs, CallError> {
    // A run finishes after its submission, which limits the part of the archive that is searched.
    let finished = ListFilter { history: true, ended_since_ms: period.since_ms, ..period.clone() };
    let (mut runs, mut has_more) = matching_runs(client, args, period).await?;
    match matching_runs(client, args, finished).await {
        Ok((finished, has_more_finished)) => {
            let retained: BTreeSet<_> = runs.iter().map(|it| it.run.id).collect();
            runs.extend(finished.into_iter().filter(|it| !retained.contains(&it.run.id)));
            runs.order_by_key(|it| Reverse(it.run.submitted_ms));
            has_more |= has_more_finished || runs.len() > args.limit as usize;
            runs.truncate(args.limit as usize);
        }
        Err(error) => {
            output::eprint_line(&format!(
                "taskd: archived runs are omitted: {}",
                output::clean(&error.to_string())
            ));
        }
    }
    Ok((runs, has_more))
}

/// Lists the runs that match `filter`.
async fn matching_runs(client: &Client, args: &RunsArgs, filter: ListFilter) -> Result<Runs, CallError> {
    let kind = args.job.is_none().then(|| job::KIND.to_owned());
    match list::pages(client, ListFilter { job: args.job.clone(), kind, ..filter.clone() }, args.limit).await
    {
        Ok(page) => Ok((page.tasks.iter().filter_map(summary).collect(), page.next.is_some())),
        // A caller with only the `run` grant cannot list the tasks of all jobs.
        Err(CallError::Api(error)) if error.is_forbidden() => granted_runs(client, args, &filter).await,
        Err(error) => Err(error),
    }
}

/// Lists the runs of each job that the caller can see.
async fn granted_runs(client: &Client, args: &RunsArgs, filter: &ListFilter) -> Result<Runs, CallError> {
    let (mut runs, mut has_more) = (Vec::new(), false);
    for job in client.jobs(args.job.clone()).await?.jobs {
        let filter = ListFilter { job: Some(job.name), ..filter.clone() };
        let page = list::pages(client, filter, args.limit).await?;
        has_more |= page.next.is_some();
        runs.extend(page.tasks.iter().filter_map(summary));
        runs.order_by_key(|Listed { run, .. }| {
            Reverse(run.finished_ms.filter(|_| args.history).unwrap_or(run.submitted_ms))
        });
        has_more |= runs.len() > args.limit as usize;
        runs.truncate(args.limit as usize);
    }
    Ok((runs, has_more))
}

fn summary(task: &TaskView) -> Option<Listed> {
    let run = RunSummary {
        id: task.id,
        state: task.state,
        owner: task.spec.owner.as_deref().map(str::to_owned),
        submitted_ms: task.submitted_ms,
        started_ms: task.run_started_ms,
        finished_ms: task.finished_ms,
        backfill_ms: task.spec.origin.as_deref().filter(|it| it.backfill).map(|it| it.tick_ms),
        params: task.params.clone(),
    };
    let nominal = task.spec.nominal.as_ref().filter(|_| task.spec.origin.is_some());
    Some(Listed { job: task.spec.rules().job.clone()?, run, date: nominal.map(|it| it.date().to_owned()) })
}

async fn status(client: &Client, output: Output, args: &StatusArgs) -> Result<Exit, Failure> {
    let only = args.step.as_deref();
    let print = |run: &_| output.either(|| json(run), || run::describe::run(run, only.is_some()));
    let first = select::read(client, &args.run).await?;
    only.map(|step| run::check_step(&first, step)).transpose()?;
    let id = first.task.id.to_string();
    if !args.wait {
        print(&if only.is_some() { run::read(client, &id, only).await? } else { first })?;
        return Ok(Exit::Ok);
    }
    let wait = async {
        let run = if first.task.state.is_final() {
            first.clone()
        } else {
            run::wait::until_finished(client, first.task.id, false).await?
        };
        match only {
            Some(_) => print(&retrying(|| run::read(client, &id, only)).await?)?,
            None => print(&run)?,
        }
        Ok(run::wait::conclude(client, &run, true).await)
    };
    submit::wait_until(tokio::signal::ctrl_c(), first.task.id, Box::pin(wait)).await
}

async fn resume(client: &Client, output: Output, args: &ResumeArgs) -> Result<Exit, Failure> {
    let &ResumeArgs { current_definition, start_over, skip_cleanup, dry_run, .. } = args;
    let options = Resume {
        from: args.from.clone(),
        current_definition,
        start_over,
        skip_cleanup,
        force: false,
        dry_run,
    };
    let plan = kept_steps::resume(client, &args.run, options, output.is_json()).await?;
    output.either(|| json(&plan), || describe::plan(&plan))?;
    if !output.is_json() {
        if plan.outdated {
            output::eprint_line(
                "the job has changed since this run began; only --current-definition uses the changes",
            );
        }
        output::eprint_line(&match dry_run {
            true => "the run was not resumed (--dry-run)".to_owned(),
            false => format!(
                "the run was resumed; to follow it: taskd job status --wait {}",
                output::short(plan.run)
            ),
        });
    }
    Ok(Exit::Ok)
}

async fn logs(client: &Client, output: Output, args: &StepLogsArgs) -> Result<Exit, Failure> {
    follow::reject_json(output)?;
    let first = select::read(client, &args.run).await?;
    let id = first.task.id;
    let step = args.step.as_deref();
    step.map(|step| run::check_step(&first, step)).transpose()?;
    let selection = Selection { step, item: args.item, node: args.node.as_ref(), tail: args.tail };
    let is_following = args.follow && !first.task.archived;
    if let Some(exit) = run::logs::print(client, id, &selection, From::NewestAttempt, is_following).await? {
        return Ok(exit);
    }
    let what = match (args.item, &args.node) {
        (Some(item), _) => format!(" for item {item}"),
        (None, Some(node)) => format!(" on {node}"),
        (None, None) => String::new(),
    };
    let check = format!("check its state with taskd job status {}", output::short(id));
    Err(match step {
        Some(name) => Failure::new(Exit::NotFound, format!("step {name} has not run{what}"))
            .with_hint(&format!("{check} --step {name}")),
        None => {
            Failure::new(Exit::NotFound, format!("no step of the run has started{what}")).with_hint(&check)
        }
    })
}
