//! A command to run as a task, with its options.

use proto::task::{ExecPayload, PidNamespace, TaskSpec};
use task_spec::{Document, EXEC};

use super::Task;

/// A command to run as a task of kind `exec`. [`Task::from`] creates that task, which has the options that apply to every kind:
/// `Task::from(Command::new(["scrub", "v1"]).user("backup")).retries(3)`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "it becomes a task by `Task::from`"]
pub struct Command {
    command: ExecPayload,
}

impl Command {
    /// Creates a command from a program and its arguments, which no shell interprets.
    pub fn new(argv: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let argv = argv.into_iter().map(Into::into).collect();
        Self { command: ExecPayload { argv, ..ExecPayload::default() } }
    }

    task_spec::command_methods!();
}

impl From<Command> for Task {
    fn from(Command { command }: Command) -> Self {
        TaskSpec::new(EXEC, Document::command_payload(&command)).into()
    }
}
