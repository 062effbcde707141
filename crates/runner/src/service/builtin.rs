//! The built-in services `noop` and `sleep`: for benchmarks and tests, and as examples of services inside the daemon.

use std::time::Duration;

use proto::task::SleepPayload;

use super::{InvalidPayload, Task, TaskService, Work};

/// Service `noop`: succeeds immediately, regardless of the payload.
#[derive(Clone, Copy, Debug)]
pub struct Noop;

impl TaskService for Noop {
    fn prepare(&self, _: Task) -> Result<Work, InvalidPayload> {
        Ok(Work::InProcess(Box::pin(std::future::ready(Ok(Vec::new())))))
    }
}

/// Service `sleep`: succeeds after the duration in its payload, a [`SleepPayload`].
#[derive(Clone, Copy, Debug)]
pub struct Sleep;

impl TaskService for Sleep {
    fn prepare(&self, task: Task) -> Result<Work, InvalidPayload> {
        let payload: SleepPayload = serde_json::from_slice(&task.payload).map_err(|error| {
            InvalidPayload(format!("invalid sleep payload, expected {{\"ms\": N}}: {error}"))
        })?;
        Ok(Work::InProcess(Box::pin(async move {
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(payload.ms)) => Ok(Vec::new()),
                () = task.cancelled.cancelled() => Err("interrupted".into()),
            }
        })))
    }
}
