//! Decides which tasks can be packed, and what is known about them without decoding.

use std::sync::Arc;

use proto::task::TaskState;

use crate::database::accounts::narrow;
use crate::database::retention::purgeable;
use crate::database::usage::{Used, weigh};
use crate::record::Task;

/// The properties of a packed task by which scans of the whole table select.
#[derive(Debug)]
pub(in crate::database) enum Summary {
    /// A workflow, one of its gates or a waiting worker task, with neither a schedule nor `warn_after`.
    Unfinished { kind: Arc<String>, payload_bytes: u32, is_queued: bool, is_run: bool },
    /// A finished task whose attempts have all finished too.
    Finished { archive: u64, is_run: bool, has_schedule: bool, needs_recovery: bool },
}

impl Summary {
    /// Returns `None` if the task cannot be packed. Consecutive tasks of one kind share `last_kind`.
    pub(super) fn of(task: &Task, last_kind: &mut Arc<String>) -> Option<Self> {
        let is_run = task.run.is_some();
        let has_schedule = task.spec.origin.is_some();
        if task.state().is_final() {
            let needs_recovery = needs_recovery(task);
            return purgeable(task).map(|_| Self::Finished {
                archive: task.archive,
                is_run,
                has_schedule,
                needs_recovery,
            });
        }
        let rules = task.spec.rules();
        let used = weigh(task);
        let is_queued = used.queued > 0;
        let waits = rules.workflow || is_queued && !is_run && (task.is_for_worker() || task.is_in_workflow());
        if !waits || has_schedule || rules.warn_after_ms.is_some() {
            return None;
        }
        if **last_kind != task.spec.kind {
            *last_kind = Arc::new(task.spec.kind.clone());
        }
        Some(Self::Unfinished {
            kind: Arc::clone(last_kind),
            payload_bytes: narrow(used.bytes),
            is_queued,
            is_run,
        })
    }

    pub(in crate::database) const fn is_run(&self) -> bool {
        matches!(self, Self::Unfinished { is_run: true, .. } | Self::Finished { is_run: true, .. })
    }

    /// Returns true if a new leader has to read the task.
    pub(in crate::database) const fn needs_recovery(&self) -> bool {
        !matches!(self, Self::Finished { needs_recovery: false, .. })
    }

    /// Returns the kind of an unfinished task, and its contribution to that kind's quota.
    pub(super) fn weight(&self) -> Option<(&str, Used)> {
        let Self::Unfinished { kind, payload_bytes, is_queued, .. } = self else { return None };
        Some((kind, Used { queued: (*is_queued).into(), bytes: (*payload_bytes).into() }))
    }
}

/// Returns true if a new leader can derive any state from a finished task.
fn needs_recovery(task: &Task) -> bool {
    task.state() != TaskState::Succeeded
        || task.run.is_some()
        || task.step_of().is_some()
        || task.spec.origin.is_some()
        || task.rate().is_some()
        || task.bodies().next().is_some()
        || task.has_lost_result()
        || task.hook_due
}
