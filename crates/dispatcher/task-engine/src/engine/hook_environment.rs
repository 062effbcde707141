//! Retains the variables and secrets that a hook inherits, which are unavailable later if the payload is stored separately.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::TaskId;
use proto::level::Feature;
use proto::task::{ExecPayload, TaskSpec, environment, secret};
use serde::{Deserialize, Serialize};
use task_store::{Owner, Task, has_own_hook};

use super::Engine;

/// The name of a task's entry that contains its [`Inherited`] settings, if its payload is stored separately.
const INHERITED: &str = "hook";

/// Maximum size of the inherited variables as JSON, in bytes. The hook's payload must fit into its record.
const VARIABLES_BYTES_MAX: usize = 8 * 1024;

/// The fields of a command that its hook inherits.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Inherited {
    /// The environment variables.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The file of each secret, by variable.
    #[serde(default)]
    pub secrets: BTreeMap<String, String>,
    /// The files of variables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_files: Vec<String>,
}

impl Inherited {
    /// Reads the fields from a command. If the variables exceed their limit, the largest ones are left out.
    fn of(spec: &TaskSpec) -> Self {
        let command =
            (spec.kind == task_spec::EXEC).then(|| serde_json::from_slice::<Self>(&spec.payload).ok());
        let Self { env, mut secrets, mut env_files } = command.flatten().unwrap_or_default();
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
        let env = env.collect_map();
        if secret::check(&ExecPayload {
            env: env.clone(),
            secrets: secrets.clone(),
            ..ExecPayload::default()
        })
        .is_err()
        {
            secrets.clear();
        }
        env_files.retain(|file| secret::check_file(file).is_ok());
        env_files.truncate(secret::ENV_FILES_MAX);
        Self { env, secrets, env_files }
    }
}

impl Engine {
    /// Stores the settings that the hook of a new task will inherit, because the task's payload is stored separately.
    pub(super) fn keep_for_hook(&mut self, id: TaskId, spec: &TaskSpec) {
        if has_own_hook(spec) && spec.kind == task_spec::EXEC && self.has_feature(Feature::HookInheritance) {
            self.db.put_entry(Owner::Task(id), INHERITED, &Inherited::of(spec));
        }
    }

    /// Returns the settings that a task's own hook inherits.
    pub fn inherited(&self, task: &Task) -> Inherited {
        self.db.entry(Owner::Task(task.id()), INHERITED).unwrap_or_else(|| Inherited::of(&task.spec))
    }
}

/// Returns the size of a text as a JSON string.
pub fn json_bytes(text: &str) -> usize {
    serde_json::to_string(text).map_or(usize::MAX / 4, |json| json.len())
}
