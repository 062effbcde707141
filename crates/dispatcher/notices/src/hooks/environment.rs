//! The environment of a task's own hook: the task's variables and secrets, and the tail of its output.

use proto::task::{ExecPayload, secret};
use task_engine::{Engine, Inherited, json_bytes};
use task_store::Task;

/// Maximum size of the output as JSON, in bytes. Control characters take six bytes each.
const OUTPUT_BYTES_MAX: usize = 5 * 1024;

/// The variable that contains the tail of the failed task's output.
const OUTPUT_VARIABLE: &str = "FAILED_TASK_OUTPUT";

/// Adds the variables, the secrets and the output of a failed task to the command of its own hook.
pub(crate) fn inherit(engine: &Engine, task: &Task, hook: &mut ExecPayload) {
    let Inherited { env, mut secrets } = engine.inherited(task);
    if let Some(tail) = engine.output_tail(task.id()) {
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
            && engine.db().meta().was_offered(&secret::ability(file), engine.db().wall_ms())
    });
    if let Some(shell) = hook.argv.first_mut().filter(|_| env.contains_key("PATH")) {
        "/bin/sh".clone_into(shell);
    }
    hook.secrets = secrets;
    hook.env = env.into_iter().chain(std::mem::take(&mut hook.env)).collect();
}
