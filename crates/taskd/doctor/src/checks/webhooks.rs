//! Whether the secrets of webhooks are usable, and out of the reach of tasks.

use access::UnusableSecret;

use crate::report::{Finding, Report};

const CHECK: &str = "webhooks";

/// Checks a node that has webhooks. `privileged` is a user of tasks that can read the node's files, if any.
pub(crate) fn webhooks(unusable: &[UnusableSecret], privileged: Option<&str>) -> Report {
    // The check of the permissions reports a file that the node itself cannot read.
    let (hidden, unusable): (Vec<_>, Vec<_>) = unusable.iter().partition(|it| it.is_permission_denied());
    let unusable = unusable.into_iter().map(|secret| {
        Finding::error(
            "webhook-secret-unusable",
            secret.to_string(),
            "the node rejects the deliveries that use this secret",
            "correct the file, and reload the node",
        )
    });
    let privileged = privileged.map(|user| {
        Finding::warning(
            "webhook-secret-exposed",
            format!("tasks can run as {user}, which can read the secrets of webhooks"),
            "such a task can forge deliveries",
            "run the node as root, and list only unprivileged users in exec.user and exec.users",
        )
    });
    let findings: Vec<_> = unusable.chain(privileged).collect();
    if findings.is_empty() && !hidden.is_empty() {
        return Report::unchecked(CHECK, "cannot read the secrets; run taskd doctor as root");
    }
    Report::of(CHECK, findings, "the secrets are usable, and no task can request them")
}
