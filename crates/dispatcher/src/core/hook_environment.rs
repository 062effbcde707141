//! The environment that a task's own hook inherits from it: variables, secrets, and the end of its output.

use std::collections::BTreeMap;

use proto::task::{ExecPayload, TaskSpec, environment, secret};
use proto::{TaskId, level};
use serde::{Deserialize, Serialize};
use task_store::{Owner, Task};

use super::Core;
use super::runs::TAIL;

/// The name of a task's entry that contains its [`Inherited`] settings, if its payload is stored separately.
const INHERITED: &str = "hook";

/// Maximum size of the inherited variables as JSON, in bytes. The hook's payload must fit into its record.
const VARIABLES_BYTES_MAX: usize = 8 * 1024;

/// Maximum size of the output as JSON, in bytes. Control characters take six bytes each.
const OUTPUT_BYTES_MAX: usize = 5 * 1024;

/// The variable that contains the end of the failed task's output.
const OUTPUT_VARIABLE: &str = "FAILED_TASK_OUTPUT";

/// The fields of a command that its hook inherits.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Inherited {
    #[serde(default)]
    env: BTreeMap<String, String>,
    #[serde(default)]
    secrets: BTreeMap<String, String>,
}

impl Inherited {
    /// Reads the fields from a command. If the variables exceed their limit, the largest ones are left out.
    fn of(spec: &TaskSpec) -> Self {
        let command =
            (spec.kind == task_spec::EXEC).then(|| serde_json::from_slice::<Self>(&spec.payload).ok());
        let Self { env, mut secrets } = command.flatten().unwrap_or_default();
        // An invalid variable may be the reason why the task has failed, and must not make its hook fail too.
        let is_valid =
            |name: &str| !name.is_empty() && !name.contains(['=', '\0']) && !environment::is_withheld(name);
        let sizes = env.into_iter().filter(|(name, value)| is_valid(name) && !value.contains('\0'));
        let mut sizes: Vec<_> =
            sizes.map(|(name, value)| (json_bytes(&name) + json_bytes(&value) + 2, name, value)).collect();
        sizes.sort_unstable();
        let mut total = 0;
        let env = sizes.into_iter().map_while(|(bytes, name, value)| {
            total += bytes;
            (total <= VARIABLES_BYTES_MAX).then_some((name, value))
        });
        let env: BTreeMap<_, _> = env.collect();
        if secret::check(&ExecPayload {
            env: env.clone(),
            secrets: secrets.clone(),
            ..ExecPayload::default()
        })
        .is_err()
        {
            secrets.clear();
        }
        Self { env, secrets }
    }
}

fn json_bytes(text: &str) -> usize {
    serde_json::to_string(text).map_or(usize::MAX / 4, |json| json.len())
}

impl Core {
    /// Stores the settings that the hook of a new task will inherit, because the task's payload is stored separately.
    pub(super) fn keep_for_hook(&mut self, id: TaskId, spec: &TaskSpec) {
        let has_hook = spec.rules().on_failure.as_ref().is_some_and(|command| !command.is_empty());
        if has_hook && spec.kind == task_spec::EXEC && self.settings.levels.borrow().cluster >= level::THIRD {
            self.db.put_entry(Owner::Task(id), INHERITED, &Inherited::of(spec));
        }
    }

    /// Adds the variables, the secrets and the output of a failed task to the command of its own hook.
    pub(super) fn inherit(&self, task: &Task, hook: &mut ExecPayload) {
        let owner = Owner::Task(task.id());
        let Inherited { env, mut secrets } =
            self.db.entry(owner, INHERITED).unwrap_or_else(|| Inherited::of(&task.spec));
        if let Some(tail) = self.db.entry::<String>(owner, TAIL) {
            let mut tail = tail.as_str();
            while json_bytes(tail) > OUTPUT_BYTES_MAX {
                tail = &tail[tail.ceil_char_boundary(tail.len() / 4)..];
            }
            hook.env.insert(OUTPUT_VARIABLE.to_owned(), tail.replace('\0', " "));
            hook.stdin = Some(tail.to_owned());
        }
        // A secret that no node has may be the reason why the task has failed.
        secrets.retain(|name, file| {
            !hook.env.contains_key(name)
                && self.db.meta().was_offered(&secret::ability(file), self.db.wall_ms())
        });
        if let Some(shell) = hook.argv.first_mut().filter(|_| env.contains_key("PATH")) {
            "/bin/sh".clone_into(shell);
        }
        hook.secrets = secrets;
        hook.env = env.into_iter().chain(std::mem::take(&mut hook.env)).collect();
    }
}
