//! The built-in service `exec`: runs a program with its arguments, without a shell.

use std::collections::{BTreeMap, BTreeSet};

use proto::task::{ExecPayload, PidNamespace, TaskLimits, secret};
use serde::Deserialize;

use super::{InvalidPayload, Process, Task, TaskService, Work};
use crate::users;

/// Programs that a node executes for submitted tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ExecPolicy {
    /// No programs: the kind `exec` is not offered.
    #[default]
    Off,
    /// The listed programs. A task must name its program exactly as the list does.
    Only(BTreeSet<String>),
    /// All programs.
    Any,
}

/// Service `exec`: runs the command in its payload, an [`ExecPayload`].
#[derive(Clone, Debug)]
pub struct Exec {
    policy: ExecPolicy,
    users: BTreeSet<String>,
}

impl Exec {
    /// Creates a service that executes the programs that `policy` allows.
    pub fn new(policy: ExecPolicy) -> Self {
        Self { policy, users: BTreeSet::new() }
    }

    /// Allows tasks to run as these users. A task must name its user exactly as this list does: by name or by number.
    #[must_use]
    pub fn with_users(mut self, users: impl IntoIterator<Item = String>) -> Self {
        self.users.extend(users);
        self
    }
}

impl TaskService for Exec {
    fn prepare(&self, task: Task) -> Result<Work, InvalidPayload> {
        let payload: ExecPayload = serde_json::from_slice(&task.payload).map_err(|error| {
            InvalidPayload(format!(
                "invalid exec payload, expected {{\"argv\": [..], \"env\": {{..}}, \"cwd\": ..}}: {error}"
            ))
        })?;
        secret::check(&payload).map_err(InvalidPayload)?;
        let ExecPayload { argv, env, cwd, stdin, user, umask, resources, .. } = payload;
        let Some(program) = argv.first().filter(|program| !program.is_empty()) else {
            return Err(InvalidPayload("exec requires a program, but argv is empty".to_owned()));
        };
        let allowed = match &self.policy {
            ExecPolicy::Off => false,
            ExecPolicy::Only(programs) => programs.contains(program),
            ExecPolicy::Any => true,
        };
        if !allowed {
            return Err(InvalidPayload(format!(
                "this node's configuration does not allow executing {program:?}"
            )));
        }
        if let Some(name) =
            env.keys().find(|name| name.starts_with("TASKD_") || name.contains('=') || name.is_empty())
        {
            return Err(InvalidPayload(format!(
                "invalid environment variable name {name:?}: must not be empty, contain '=' or start \
                 with TASKD_"
            )));
        }
        let texts = argv.iter().chain(env.keys()).chain(env.values()).chain(&cwd);
        if texts.into_iter().any(|text| text.contains('\0')) {
            return Err(InvalidPayload("a NUL character cannot be passed to a program".to_owned()));
        }
        if let Some(user) = &user {
            if !users::can_change() {
                return Err(InvalidPayload(format!(
                    "cannot run the task as {user:?}: taskd is not running as root"
                )));
            }
            if !self.users.contains(user) {
                return Err(InvalidPayload(format!(
                    "user {user:?} is not listed in exec.users on this node"
                )));
            }
        }
        if let Some(mask) = umask.filter(|mask| *mask > 0o777) {
            return Err(InvalidPayload(format!(
                "invalid umask {mask:o}: expected an octal number from 0 to 777"
            )));
        }
        let cwd = cwd.map(Into::into);
        Ok(Work::Process(Process { argv, env, cwd, stdin, user, umask, resources }))
    }

    fn users(&self) -> Option<Vec<String>> {
        let users = if users::can_change() { self.users.iter().cloned().collect() } else { Vec::new() };
        Some(users)
    }
}

/// Options of a command's payload that concern the whole task. They are not part of [`Process`], because embedders construct that
/// type with struct literals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct TaskOptions {
    #[serde(default)]
    pub(crate) task_limits: TaskLimits,
    #[serde(default)]
    pub(crate) pid_namespace: PidNamespace,
    /// File of the secret in each environment variable.
    #[serde(default)]
    pub(crate) secrets: BTreeMap<String, String>,
    /// Files of variables, in the order in which they apply.
    #[serde(default)]
    pub(crate) env_files: Vec<String>,
}

impl TaskOptions {
    /// Reads the options from a payload. Returns the defaults if the payload is not a command's.
    pub(crate) fn of(kind: &str, payload: &[u8]) -> Self {
        let read = (kind == "exec").then(|| serde_json::from_slice(payload).ok()).flatten();
        read.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use proto::{AttemptId, ClusterId, Epoch, FencingToken, TaskId};
    use tokio_util::sync::CancellationToken;

    use super::super::{Holds, Reports, Right};
    use super::*;

    fn prepare(policy: ExecPolicy, payload: &str) -> Result<Vec<String>, String> {
        let task = Task {
            attempt: AttemptId { task: TaskId::from_u128(1), number: 1 },
            token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(1) },
            node: "n1".parse().unwrap(),
            payload: payload.into(),
            cancelled: CancellationToken::new(),
            run_timeout: None,
            right: Right::unknown(),
            checkpoint: None,
            reports: Reports::default(),
            holds: Holds::default(),
        };
        match Exec::new(policy).prepare(task) {
            Ok(Work::Process(process)) => Ok(process.argv),
            Ok(Work::InProcess(_)) => Err("not a process".to_owned()),
            Err(unfit) => Err(unfit.to_string()),
        }
    }

    #[test]
    fn what_runs_and_what_is_refused() {
        let only = || ExecPolicy::Only(["/bin/true".to_owned()].into());
        let good = r#"{"argv": ["/bin/true", "x"]}"#;
        assert_eq!(prepare(ExecPolicy::Any, good), Ok(vec!["/bin/true".to_owned(), "x".to_owned()]));
        assert!(prepare(only(), good).is_ok());
        for (policy, payload, says) in [
            (ExecPolicy::Off, good, "does not allow"),
            (only(), r#"{"argv": ["true"]}"#, "does not allow executing \"true\""),
            (ExecPolicy::Any, r#"{"argv": []}"#, "argv is empty"),
            (ExecPolicy::Any, r#"{"argv": [""]}"#, "argv is empty"),
            (ExecPolicy::Any, "rm -rf /", "invalid exec payload"),
            (ExecPolicy::Any, r#"{"argv": ["a"], "shell": true}"#, "unknown field"),
            (
                ExecPolicy::Any,
                r#"{"argv": ["a"], "env": {"TASKD_TOKEN": "x"}}"#,
                "invalid environment variable name",
            ),
            (ExecPolicy::Any, r#"{"argv": ["a\u0000b"]}"#, "NUL"),
            (
                ExecPolicy::Any,
                r#"{"argv": ["a"], "secrets": {"P": "../shadow"}}"#,
                "must not start with a dot",
            ),
            (ExecPolicy::Any, r#"{"argv": ["a"], "user": "nobody"}"#, "nobody\""),
            (ExecPolicy::Any, r#"{"argv": ["a"], "umask": 512}"#, "invalid umask 1000"),
        ] {
            let refusal = prepare(policy, payload).unwrap_err();
            assert!(refusal.contains(says), "{refusal:?} should say {says:?}");
        }
    }
}
