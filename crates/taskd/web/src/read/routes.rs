//! The right and the size limit of each route that has a body.

use crate::backend::Right;

/// Upper bound on a body that needs no authorization, in bytes. A token has about 50.
const LOGIN_BYTES_MAX: usize = 4 << 10;

/// Upper bound on the options of a command, in bytes. The longest is a free-text reason.
const OPTIONS_BYTES_MAX: usize = 64 << 10;

/// Upper bound on a schedule or the cluster's configuration, in bytes. Above what the API accepts of either, so that the API's own
/// message reports a text that is slightly too long.
const DOCUMENT_BYTES_MAX: usize = 512 << 10;

/// Upper bound on the sync of a worker, in bytes. It leaves room for escaped results, and keeps a forwarded sync within one frame.
const SYNC_BYTES_MAX: usize = 6 << 20;

/// The conditions under which the body of a request is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route<'a> {
    /// The RPC that the request becomes and the right that it needs, or `None` if anyone may send the request.
    pub(super) call: Option<(&'static str, Right)>,
    /// The task, job, schedule, node or service in the path.
    pub(super) object: Option<&'a str>,
    /// Upper bound on the body, in bytes, in addition to the server's.
    pub(super) bytes_max: usize,
}

impl<'a> Route<'a> {
    /// Returns the conditions for `path`. An unlisted route requires the operator role.
    pub(super) fn of(path: &'a str) -> Self {
        let segments: Vec<_> = path.split('/').skip(2).take(3).collect();
        let (call, right, object, bytes_max) = match *segments.as_slice() {
            ["login" | "logout"] => return Self { call: None, object: None, bytes_max: LOGIN_BYTES_MAX },
            ["tasks"] => ("submit", Right::Submit, None, usize::MAX),
            ["tasks", "bulk"] => ("bulk", Right::OwnTask, None, OPTIONS_BYTES_MAX),
            ["tasks", "wait"] => ("wait", Right::Wait, None, OPTIONS_BYTES_MAX),
            ["workers", _, "sync"] => ("worker_sync", Right::Work, None, SYNC_BYTES_MAX),
            ["tasks", id] => ("submit", Right::Submit, Some(id), usize::MAX),
            ["tasks", id, "cancel"] => ("cancel", Right::OwnTask, Some(id), OPTIONS_BYTES_MAX),
            ["tasks", id, "cancel-waiting"] => {
                ("cancel_waiting", Right::OwnTask, Some(id), OPTIONS_BYTES_MAX)
            }
            ["tasks", id, "retry"] => ("retry", Right::OwnTask, Some(id), OPTIONS_BYTES_MAX),
            ["tasks", id, "run-now"] => ("run_now", Right::OwnTask, Some(id), OPTIONS_BYTES_MAX),
            ["tasks", id, "acknowledge"] => ("acknowledge", Right::OwnTask, Some(id), OPTIONS_BYTES_MAX),
            ["tasks", id, "signals"] => ("signal", Right::Signal, Some(id), OPTIONS_BYTES_MAX),
            ["tasks", id, "messages"] => ("send_message", Right::Signal, Some(id), OPTIONS_BYTES_MAX),
            ["jobs", name, "runs"] => ("submit", Right::Submit, Some(name), OPTIONS_BYTES_MAX),
            ["runs", id, "resume"] => ("resume_run", Right::Operate, Some(id), OPTIONS_BYTES_MAX),
            ["runs", id, "wake"] => ("wake", Right::Operate, Some(id), OPTIONS_BYTES_MAX),
            ["runs", id, _] => ("cancel_without_cleanup", Right::Operate, Some(id), OPTIONS_BYTES_MAX),
            ["schedules", name] => ("schedule_order", Right::Submit, Some(name), DOCUMENT_BYTES_MAX),
            ["schedules", name, "backfill"] => ("backfill", Right::Submit, Some(name), OPTIONS_BYTES_MAX),
            ["schedules", name, _] => ("schedule_order", Right::Submit, Some(name), OPTIONS_BYTES_MAX),
            ["failures", "bulk"] => ("bulk_group", Right::OwnTask, None, OPTIONS_BYTES_MAX),
            ["kinds", kind, _] => ("pause_kind", Right::Operate, Some(kind), OPTIONS_BYTES_MAX),
            ["config"] => ("config_change", Right::Operate, None, DOCUMENT_BYTES_MAX),
            ["cluster", "handover"] => ("handover", Right::Operate, None, OPTIONS_BYTES_MAX),
            ["vips", name, _] => ("vip_order", Right::Operate, Some(name), OPTIONS_BYTES_MAX),
            ["nodes", id, "release"] => ("release_node", Right::Operate, Some(id), OPTIONS_BYTES_MAX),
            ["nodes", id, "maintenance"] => ("set_maintenance", Right::Operate, Some(id), OPTIONS_BYTES_MAX),
            ["nodes", id, _] => ("operate", Right::Operate, Some(id), OPTIONS_BYTES_MAX),
            _ => ("operate", Right::Operate, None, OPTIONS_BYTES_MAX),
        };
        Self { call: Some((call, right)), object, bytes_max }
    }
}
