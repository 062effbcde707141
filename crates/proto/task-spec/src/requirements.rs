//! Placement requirements that follow from a command's options.

use std::collections::{BTreeMap, BTreeSet};

use proto::task::{Capability, PidNamespace, TaskLimits, TaskSpec, secret};
use serde::Deserialize;

use crate::EXEC;

/// Maximum length of a user's name on Linux, in bytes. Runners reject longer names.
const USER_BYTES_MAX: usize = 256;

/// The user and the capabilities that a node must offer to run a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Requirements {
    /// User that runs the command.
    pub user: Option<String>,
    /// Capabilities and secret files, each named by its flag.
    pub capabilities: Vec<String>,
}

/// The fields of a command that affect placement. Other fields are skipped, so that one from a newer client hides no requirement.
#[derive(Deserialize)]
struct Command {
    user: Option<String>,
    #[serde(default)]
    task_limits: TaskLimits,
    #[serde(default)]
    pid_namespace: PidNamespace,
    #[serde(default)]
    secrets: BTreeMap<String, String>,
    #[serde(default)]
    env_files: Vec<String>,
}

impl Requirements {
    /// Derives the requirements from the payload of a task of kind `exec`. Other kinds have none, and neither does an invalid
    /// payload, which the runner reports.
    pub fn of(spec: &TaskSpec) -> Self {
        // Serde would also read an array, by position. A payload beyond the limit is rejected anyway.
        let is_command = spec.kind == EXEC
            && spec.payload.len() <= proto::PAYLOAD_BYTES_MAX
            && spec.payload.trim_ascii_start().starts_with(b"{");
        let text = is_command.then(|| str::from_utf8(&spec.payload).ok()).flatten();
        let Some(command) = text.and_then(|text| serde_json::from_str::<Command>(text).ok()) else {
            return Self::default();
        };
        let capabilities = Capability::of(&command.task_limits, command.pid_namespace);
        // Runners reject commands with other names, or with more secrets.
        let files = command.secrets.into_values().filter(|file| secret::check_file(file).is_ok());
        let env_files = command.env_files.into_iter().filter(|file| secret::check_file(file).is_ok());
        let files: BTreeSet<_> =
            files.take(secret::COUNT_MAX).chain(env_files.take(secret::ENV_FILES_MAX)).collect();
        let files = files.iter().map(|file| secret::ability(file));
        Self {
            user: command.user.filter(|user| user.len() <= USER_BYTES_MAX),
            capabilities: capabilities.iter().map(ToString::to_string).chain(files).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_top_level_fields_are_requirements() {
        let rows: [(&str, Option<&str>, &[&str]); 8] = [
            (r#"{"secrets": {"A": "f"}, "env_files": ["g", "f"]}"#, None, &["--secret f", "--secret g"]),
            (r#" {"argv": ["id"], "user": "backup", "from_a_later_release": 1}"#, Some("backup"), &[]),
            (r#"{"argv": ["id"], "\u0075ser": "backup"}"#, Some("backup"), &[]),
            (
                r#"{"task_limits": {"processes": 9}, "secrets": {"A": "f"}}"#,
                None,
                &["--task-processes-max", "--secret f"],
            ),
            (r#"{"argv": ["echo", "user", "{\"pid_namespace\": \"never\"}"]}"#, None, &[]),
            (r#"{"argv": ["id"], "env": {"user": "root", "secrets": "f"}}"#, None, &[]),
            (r#"["user"]"#, None, &[]),
            (r#"{"user": "backup""#, None, &[]),
        ];
        for (payload, user, abilities) in rows {
            let found = Requirements::of(&TaskSpec::new(EXEC, payload.into()));
            assert!(found.user.as_deref() == user && found.capabilities == abilities, "{payload}: {found:?}");
        }
    }
}
