//! A command to run as a task, with its options.

use proto::task::{ExecPayload, PidNamespace, TaskSpec};
use task_spec::{Document, EXEC};

use super::Task;

/// A command to run as an `exec` task. Convert it with [`Task::from`] to set the options that apply to all task kinds:
/// `Task::from(Command::new(["scrub", "v1"]).user("backup")).retries(3)`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a command does nothing until it is converted with `Task::from` and submitted"]
pub struct Command {
    command: ExecPayload,
}

impl Command {
    /// Creates a command from a program and its arguments. They are not interpreted by a shell.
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
