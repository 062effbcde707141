//! The commands that send messages to workflows and repair them.

use client::{Client, JobCalls as _, draw_id};
use proto::job::{Resume, ResumePlan, StepAction};
use proto::workflow::Message;

use crate::args::{RetryArgs, SendArgs, WakeArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{self, Output, Tone, json, table};

pub(super) async fn send(client: &Client, output: Output, args: &SendArgs) -> Result<Exit, Failure> {
    let key = args.key.clone().unwrap_or_else(|| draw_id().to_string());
    let message = Message { topic: args.topic.clone(), value: args.value.clone(), key, by: None };
    let stored = client.send_message(&args.task.id, message).await?;
    output.finish(
        || json(&stored),
        || format!("{}  message stored with sequence number {}", stored.run, stored.sequence),
    )
}

pub(super) async fn wake(client: &Client, output: Output, args: &WakeArgs) -> Result<Exit, Failure> {
    let task = client.wake(&args.id, args.step.clone()).await?;
    let (run, step) = task.spec.rules().step.as_ref().map_or((task.id, ""), |of| (of.run, &of.step));
    output.finish(|| json(&task), || format!("{run}  the sleep {} has ended", output::clean(step)))
}

/// Forces the retry of a workflow, or previews a retry.
pub(super) async fn retry(
    client: &Client,
    output: Output,
    id: &str,
    args: &RetryArgs,
) -> Result<Exit, Failure> {
    let dry_run = args.tasks.many.dry_run;
    let options = Resume { from: args.from.clone(), force: args.force, dry_run, ..Resume::default() };
    let plan =
        crate::kept_steps::resume(client, id, options, args.tasks.many.yes || output.is_json()).await?;
    output.either(|| json(&plan), || describe(&plan))?;
    if !output.is_json() {
        if plan.outdated {
            output::eprint_line(&format!(
                "warning: the job has changed, but a retry keeps the old definition\n\
                 hint: to use the current definition, run taskd job resume --current-definition {}",
                plan.run
            ));
        }
        if let Some(risk) = &plan.risk {
            output::eprint_line(&format!("warning: {}; the retry undoes none of this", output::clean(risk)));
        }
        output::eprint_line(&match dry_run {
            true => "nothing was retried (--dry-run)".to_owned(),
            false => format!(
                "the {} was retried; to follow it: taskd job status --wait {}",
                if args.force { "workflow" } else { "run" },
                output::short(plan.run)
            ),
        });
    }
    Ok(Exit::Ok)
}

fn describe(plan: &ResumePlan) -> String {
    let rows = plan.steps.iter().map(|step| {
        let (tone, action) = match step.action {
            _ if plan.cleanups.contains(&step.name) => (Tone::Busy, "run"),
            StepAction::Keep => (Tone::Plain, "keep"),
            StepAction::Conditional => (Tone::Plain, "run if its conditions are met"),
            StepAction::Continue | StepAction::Run => (Tone::Busy, "run"),
        };
        (tone, vec![step.name.clone(), action.to_owned()])
    });
    table(&["STEP", "ACTION"], &rows.collect::<Vec<_>>())
}
