//! The environment of a task's own hook: the task's variables and secrets, and the tail of its output.

use proto::message::is_env_file_fault;
use proto::task::{ExecPayload, secret};
use task_engine::{Engine, Inherited, json_bytes};
use task_store::Task;

/// Maximum size of the output as JSON, in bytes. Control characters take six bytes each.
const OUTPUT_BYTES_MAX: usize = 5 * 1024;

/// The variable that contains the tail of the failed task's output.
const OUTPUT_VARIABLE: &str = "FAILED_TASK_OUTPUT";

/// Adds the variables, the secrets and the output of a failed task to the command of its own hook.
pub(crate) fn inherit(engine: &Engine, task: &Task, hook: &mut ExecPayload) {
    let Inherited { env, mut secrets, mut env_files } = engine.inherited(task);
    if let Some(tail) = engine.output_tail(task.id()) {
        let mut tail = tail.as_str();
        while json_bytes(tail) > OUTPUT_BYTES_MAX {
            tail = &tail[tail.ceil_char_boundary(tail.len() / 4)..];
        }
        hook.env.insert(OUTPUT_VARIABLE.to_owned(), tail.replace('\0', " "));
        hook.stdin = Some(tail.to_owned());
    }
    // A secret that no node has may be the reason why the task has failed.
    let is_offered =
        |file: &str| engine.db().meta().was_offered(&secret::ability(file), engine.db().wall_ms());
    secrets.retain(|name, file| !hook.env.contains_key(name) && is_offered(file));
    // So may an invalid file of variables, which would prevent the start of the hook too.
    let is_invalid = task.attempts.last().and_then(|it| it.end.as_ref()).is_some_and(is_env_file_fault);
    env_files.retain(|file| !is_invalid && is_offered(file));
    let may_set_path = env.contains_key("PATH") || !env_files.is_empty();
    if let Some(shell) = hook.argv.first_mut().filter(|_| may_set_path) {
        "/bin/sh".clone_into(shell);
    }
    hook.secrets = secrets;
    hook.env_files = env_files;
    hook.env = env.into_iter().chain(std::mem::take(&mut hook.env)).collect();
}
