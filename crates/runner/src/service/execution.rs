//! The runner's own description of an attempt's work.

use futures::TryFutureExt;

use super::exec::TaskOptions;
use super::{InvalidPayload, Process, Services, Task, Work};
use crate::in_process::{InProcessWork, failed};

/// The way in which the runner executes an attempt. Unlike [`Work`], which embedders match exhaustively, this type can gain
/// variants and fields.
pub(crate) enum Execution {
    /// A command under a shim.
    Command { process: Box<Process>, options: TaskOptions },
    /// A future inside the daemon.
    InProcess(InProcessWork),
}

impl Services {
    /// Prepares an attempt with the service for `kind`. This is the only place where the runner reads a [`Work`].
    pub(crate) fn prepare(&self, kind: &str, task: Task) -> Result<Execution, InvalidPayload> {
        let options = TaskOptions::of(kind, &task.payload);
        Ok(match self.get(kind)?.prepare(task)? {
            Work::Process(process) => Execution::Command { process: Box::new(process), options },
            Work::InProcess(future) => Execution::InProcess(Box::pin(future.map_err(failed))),
        })
    }
}
