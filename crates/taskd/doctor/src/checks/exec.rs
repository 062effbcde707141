//! Whether the node can run commands as the configured users, and whether submitters gain the node's rights that way.

use crate::facts::users::Account;
use crate::report::{Finding, Report};

pub(crate) const CHECK: &str = "task users";

/// A user that the configuration names for tasks.
#[derive(Clone, Debug)]
pub(crate) struct TaskUser {
    /// True for `exec.user`, false for an entry of `exec.users`.
    pub(crate) is_default: bool,
    pub(crate) name: String,
    /// `None` if the machine has no such user. The error is that of the lookup.
    pub(crate) account: Result<Option<Account>, String>,
}

/// Checks the users that tasks run as. `node` is the ID and name of the node's user, if known.
pub(crate) fn users(users: &[TaskUser], node: Option<(u32, &str)>, has_submitters: bool) -> Report {
    if users.is_empty() {
        return Report::default();
    }
    let findings = users.iter().filter_map(|user| finding(user, node, has_submitters)).collect();
    let failed = users.iter().filter_map(|user| {
        let error = user.account.as_ref().err()?;
        Some(Report::unchecked(CHECK, format!("cannot look up user {}: {error}", user.name)))
    });
    let names: Vec<_> = users.iter().map(|user| user.name.clone()).collect();
    let found = Report::of(CHECK, findings, format!("tasks run as {}", names.join(" or ")));
    Report::all([found].into_iter().chain(failed))
}

fn finding(user: &TaskUser, node: Option<(u32, &str)>, has_submitters: bool) -> Option<Finding> {
    let name = &user.name;
    let key = if user.is_default { "exec.user" } else { "exec.users" };
    let unusable = |id, problem: String, hint: String| match user.is_default {
        true => Finding::error(id, problem, "the node does not accept tasks", hint),
        false => {
            Finding::warning(id, problem, format!("tasks with --user {name} cannot run on this node"), hint)
        }
    };
    let Some(account) = user.account.as_ref().ok()? else {
        return Some(unusable(
            "exec-user-unknown",
            format!("user {name:?} in {key} does not exist on this machine"),
            format!("create the user with useradd --system, or correct {key} and restart the node"),
        ));
    };
    if let Some((_, own)) = node.filter(|(uid, _)| *uid != 0 && *uid != account.uid) {
        return Some(unusable(
            "exec-user-not-permitted",
            format!("the node runs as {own} and cannot switch to user {name} ({key})"),
            format!("run the node as root, or remove {name} from {key} and restart the node"),
        ));
    }
    let is_privileged = account.uid == 0 || node.is_some_and(|(uid, _)| uid == account.uid);
    (has_submitters && is_privileged).then(|| {
        Finding::warning(
            "exec-user-privileged",
            format!("submitters can run commands as {name}, which has access to the node's files"),
            "any submitter can read the node's keys and secrets, and modify its data",
            format!("run the node as root, and set {key} to a dedicated unprivileged user"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Severity::{Error, Warning};

    #[test]
    fn unusable_and_privileged_users_are_found() {
        let (root, service) = (Some((0, "root")), Some((998, "taskd")));
        // Each row has: whether the user is `exec.user`, its ID, the node's user, whether there are submitters, and the finding.
        for (is_default, uid, node, has_submitters, expected) in [
            (true, Some(997), root, true, None),
            (true, Some(997), None, true, None),
            (true, Some(0), root, false, None),
            (true, Some(998), service, false, None),
            (true, None, None, false, Some(("exec-user-unknown", Error))),
            (false, None, root, false, Some(("exec-user-unknown", Warning))),
            (true, Some(997), service, false, Some(("exec-user-not-permitted", Error))),
            (false, Some(0), root, true, Some(("exec-user-privileged", Warning))),
            (true, Some(998), service, true, Some(("exec-user-privileged", Warning))),
        ] {
            let account = uid.map(|uid| Account { uid, name: "u".to_owned(), groups: Vec::new() });
            let user = TaskUser { is_default, name: "u".to_owned(), account: Ok(account) };
            let found = finding(&user, node, has_submitters).map(|finding| (finding.id, finding.severity));
            assert_eq!(found, expected, "{user:?} on {node:?}");
        }
        let failed =
            TaskUser { is_default: true, name: "u".to_owned(), account: Err("timed out".to_owned()) };
        let report = users(&[failed], root, true);
        assert_eq!((report.findings.len(), report.unchecked.len()), (0, 1));
    }
}
