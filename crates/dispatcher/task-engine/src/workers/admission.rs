//! The limits on sessions, and the requirements for the tasks of workers.

use std::collections::BTreeSet;

use attempts::{Attempts, WorkerId};
use proto::api::{ApiError, ApiErrorKind};
use proto::task::TaskSpec;
use proto::worker::SyncRequest;
use task_store::Database;

use super::{WorkerSync, Workers};
use crate::errors::{invalid, superseded};

/// Maximum number of relay sessions of one caller.
const RELAYS_MAX: usize = 500;

/// Maximum number of outboxes that the relays of one caller report.
const OUTBOXES_MAX: usize = 50;

/// The session to which an admitted request belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Known,
    /// A session that this leader has not seen. Its attempts from earlier terms occupy `slots_used`.
    New {
        slots_used: u32,
    },
}

impl Workers {
    /// Checks whether a request may be [accepted](Self::accept). Calls `check_level` only for a new session.
    ///
    /// # Errors
    /// The name is in use, the request is superseded, `check_level` fails, or there are too many sessions.
    pub(crate) fn check_request(
        &self,
        sync: &WorkerSync,
        attempts: &Attempts,
        check_level: impl FnOnce() -> Result<(), ApiError>,
    ) -> Result<Admission, ApiError> {
        let WorkerSync { id, principal, request, .. } = sync;
        let known = self.sessions.get(&id.name);
        match known {
            Some(worker) if worker.incarnation != id.incarnation => return Err(name_in_use(id)),
            Some(worker) if worker.seq >= request.seq => return Err(superseded()),
            Some(_) => {}
            None => check_level()?,
        }
        let reported = known.and_then(|worker| worker.relay.as_ref()).map(|relay| &relay.outbox);
        if let (Some(relay), Some(caller)) = (&request.relay, principal.as_deref())
            && reported != Some(&relay.outbox)
        {
            self.check_relay_room(caller, &relay.outbox)?;
        }
        let is_new = known.is_none();
        // After a leader change, the lease of a session with attempts must be renewed regardless of the
        // limits.
        let slots_used = if is_new { attempts.slots_on(&id.name, id.incarnation) } else { 0 };
        if slots_used == 0 && !self.sessions.has_room(&id.name, principal.as_deref(), counted_kinds(request))
        {
            let message =
                "too many worker sessions, or too many kinds in the sessions of this caller; try again later";
            return Err(ApiError::new(ApiErrorKind::Full, message));
        }
        Ok(if is_new { Admission::New { slots_used } } else { Admission::Known })
    }

    /// Keeps one caller from displacing the relays of others in the worker list and the metrics.
    fn check_relay_room(&self, caller: &str, outbox: &str) -> Result<(), ApiError> {
        let own = self.sessions.iter().filter(|(_, worker)| worker.principal.as_deref() == Some(caller));
        let relays =
            own.filter(|(_, worker)| !worker.is_leaving).filter_map(|(_, worker)| worker.relay.as_ref());
        let names: Vec<&str> = relays.map(|relay| &*relay.outbox).chain([outbox]).collect();
        if names.len() > RELAYS_MAX || names.iter().collect::<BTreeSet<_>>().len() > OUTBOXES_MAX {
            let message =
                format!("a caller can have at most {RELAYS_MAX} relays, for {OUTBOXES_MAX} outboxes");
            return Err(ApiError::new(ApiErrorKind::Full, message));
        }
        Ok(())
    }
}

/// Returns the number of kinds that a request counts as, for the limit of its caller.
pub(super) fn counted_kinds(request: &SyncRequest) -> usize {
    let declared = request.app.as_ref().map_or(0, |app| app.schedules.len().max(app.other_kinds.len()));
    request.kinds.len().max(request.versions.len()).max(request.schedules.len()).max(declared)
}

/// Returns the error for a session whose name belongs to another session or to a node.
pub(crate) fn name_in_use(id: &WorkerId) -> ApiError {
    invalid(format!("the worker name {} is in use; start a new session", id.name))
}

/// Checks a task that is marked for workers.
///
/// # Errors
/// A worker cannot run such a task, or too many dependencies are pending.
pub(crate) fn check_worker_task(db: &Database, spec: &TaskSpec) -> Result<(), ApiError> {
    proto::operate::check_kind(&spec.kind).map_err(invalid)?;
    if spec.kind == task_spec::EXEC {
        return Err(invalid("workers do not run commands: specify a kind, or omit worker"));
    }
    if !spec.rules().after.is_empty() && !db.has_room_for_inputs(&spec.kind) {
        let message =
            "too many dependencies of worker tasks are pending; nothing was queued. Try again later";
        return Err(ApiError::new(ApiErrorKind::Full, message));
    }
    match str::from_utf8(&spec.payload) {
        Ok(_) => Ok(()),
        Err(error) => Err(invalid(format!("the payload of a worker task must be UTF-8: {error}"))),
    }
}
