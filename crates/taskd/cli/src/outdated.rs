//! Reports that the schedule or the job of an unsuccessful run has changed.

use client::Client;
use proto::api::{Outdated, Why};
use proto::task::{TaskState, TaskView};

use crate::output::clean;

/// Returns the clause of a reason that names the successful repetition of a run.
pub(super) fn repair(reason: &str) -> Option<&str> {
    reason.rsplit("; ").next().filter(|clause| clause.ends_with("has already repeated this run successfully"))
}

/// Returns the warning about a change. Unless the run has been repaired, a second line has the hint for
/// running the current definition.
pub(super) fn warning(outdated: &Outdated) -> String {
    if repair(&outdated.reason).is_some() {
        return format!("warning: {}", clean(&outdated.reason));
    }
    format!(
        "warning: {}\nhint: to use the current definition, run {}",
        clean(&outdated.reason),
        clean(&outdated.remedy)
    )
}

/// Returns the warnings and hints that follow an explanation.
pub(super) fn advice(why: &Why) -> Vec<String> {
    let label = if why.outdated.is_some() { "otherwise" } else { "hint" };
    let hint = why.remedy.as_deref().map(|hint| format!("{label}: {}", clean(hint)));
    why.outdated.iter().map(warning).chain(hint).collect()
}

/// Returns the warning for a task after an empty line, or an empty string if it needs none.
pub(super) async fn describe(client: &Client, task: &TaskView) -> String {
    let rules = task.spec.rules();
    let has_definition = task.spec.origin.is_some() || rules.job.is_some() || rules.step.is_some();
    if !has_definition || !task.state.is_final() || task.state == TaskState::Succeeded || task.archived {
        return String::new();
    }
    // The task is already known, so an error here only suppresses the warning.
    let outdated = client.why(&task.id.to_string()).await.ok().and_then(|why| why.outdated);
    outdated.map(|outdated| format!("\n\n{}", warning(&outdated))).unwrap_or_default()
}
