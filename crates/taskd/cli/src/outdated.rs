//! Reports that the schedule or the job of an unsuccessful run has changed.

use client::Client;
use proto::api::Why;
use proto::task::{TaskState, TaskView};

use crate::output::clean;

/// Returns the warning about a change, if there is one. Unless the run has been repaired, a second line has
/// the hint for running the current definition.
pub(super) fn warning(why: &Why) -> Option<String> {
    let outdated = why.outdated.as_ref()?;
    let mut warning = format!("warning: {}", clean(&outdated.reason));
    if why.repaired_by.is_none() {
        warning.push_str(&format!("\nhint: to use the current definition, run {}", clean(&outdated.remedy)));
    }
    Some(warning)
}

/// Returns the warnings and hints that follow an explanation.
pub(super) fn advice(why: &Why) -> Vec<String> {
    let label = if why.outdated.is_some() { "otherwise" } else { "hint" };
    let hint = why.remedy.as_deref().map(|hint| format!("{label}: {}", clean(hint)));
    warning(why).into_iter().chain(hint).collect()
}

/// Returns the warning for a task after an empty line, or an empty string if it needs none.
pub(super) async fn describe(client: &Client, task: &TaskView) -> String {
    let rules = task.spec.rules();
    let has_definition = task.spec.origin.is_some() || rules.job.is_some() || rules.step.is_some();
    if !has_definition || !task.state.is_final() || task.state == TaskState::Succeeded || task.archived {
        return String::new();
    }
    // The task is already known, so an error here only suppresses the warning.
    let why = client.why(&task.id.to_string()).await.ok();
    why.as_ref().and_then(warning).map(|warning| format!("\n\n{warning}")).unwrap_or_default()
}
