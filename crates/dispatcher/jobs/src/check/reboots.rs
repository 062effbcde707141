//! Validation of `reboot` and `survives_reboot`.

use proto::job::{Job, JobStep};
use proto::placement::NODE_LABEL;
use proto::task::Rules;

use super::{EXEC, Report, cleanups};
use crate::run::{descendants, is_bound, survives_reboot};

/// Reports the reboots whose node is not determined, or that would invalidate a setup of their own run.
pub(super) fn check(job: &Job, report: &mut Report) {
    for (id, step) in job.steps.iter().enumerate() {
        report.step = Some(id);
        let is_setup = job.steps.iter().any(|it| it.undoes.as_ref() == Some(&step.name));
        let message = "survives_reboot applies to a step that another one undoes";
        report.add_all([(step.survives_reboot.is_some() && !is_setup, "survives_reboot", message)]);
        if let Some(timeout_ms) = step.reboot_timeout_ms {
            check_reboot(job, step, timeout_ms, report);
        }
    }
    let reboots =
        Vec::from_iter((0..job.steps.len()).filter(|id| job.steps[*id].reboot_timeout_ms.is_some()));
    for pair @ (setup, cleanup) in cleanups::pairs(job) {
        let is_on_node = [setup, cleanup].iter().all(|id| !job.steps[*id].task.rules().worker);
        if reboots.is_empty() || !is_on_node || survives_reboot(job, &job.steps[setup]) {
            continue;
        }
        // The setup of a rollback is in effect until the run finishes.
        let is_rollback = job.steps[cleanup].is_rollback;
        let later = if is_rollback { descendants(job, [setup]) } else { cleanups::scope(job, pair) };
        if let Some(id) = reboots.iter().find(|id| **id == setup || later.contains(id)) {
            let name = &job.steps[setup].name;
            let alternative = if is_rollback { "" } else { ", or reboot after its cleanup" };
            report.step = Some(*id);
            report.add(
                "reboot",
                format!("the reboot would invalidate step {name}: set survives_reboot = true in that step{alternative}"),
            );
        }
    }
}

fn check_reboot(job: &Job, step: &JobStep, timeout_ms: u64, report: &mut Report) {
    let fan_out = step.task.rules().fan_out.filter(|it| it.all_nodes);
    let has_node = is_bound(job, step) || fan_out.is_some() || step.task.labels.contains_key(NODE_LABEL);
    let problems = [
        (step.task.kind != EXEC, "reboot requires a command"),
        (step.undoes.is_some(), "a cleanup cannot reboot its node: add a step after it"),
        (step.for_each.is_some(), "a step that reboots cannot have for_each"),
        (!has_node, "the step could reboot any node: use node_by_node, or set the label node"),
        (
            fan_out.is_some_and(|it| it.parallel.is_none()),
            "the step would reboot all nodes together: set parallel, or use node_by_node",
        ),
        (
            !(1..=Rules::DELAY_MS_MAX).contains(&timeout_ms),
            "the duration is out of range: expected 1ms to 10 years",
        ),
    ];
    if let Some((_, message)) = problems.into_iter().find(|(applies, _)| *applies) {
        report.add("reboot", message);
    }
}
