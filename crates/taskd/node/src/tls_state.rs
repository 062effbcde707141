//! The TLS state that this node publishes to the other members, and the effect of an exclusion on its heartbeats.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use proto::leader::Heartbeat;
use proto::runner::NodeFault;
use quorum::{TlsState, TlsStep, View};

use crate::config::TlsPeers;

/// Returns the state of a node at `step` that uses the certificates of `tls`.
pub(crate) fn of(step: Option<TlsPeers>, tls: &tls::Tls) -> TlsState {
    let step = match step {
        None => return TlsState::default(),
        Some(TlsPeers::Accept) => TlsStep::Accept,
        Some(TlsPeers::Dial) => TlsStep::Dial,
        Some(TlsPeers::Require) => TlsStep::Require,
    };
    TlsState::new(step, host(), tls::own_names(tls), tls::denied_names(tls))
}

/// Identifies this node's network namespace among those of all machines. `None` if `/proc` does not show it.
fn host() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = fs::metadata("/proc/thread-self/ns/net").ok()?.ino();
    Some(format!("{}/{namespace}", boot.trim()))
}

/// Reports this node as unable to run tasks if it is excluded. A leader of any release then places no task here.
pub(crate) fn restrict(mut heartbeat: Heartbeat, view: Option<&View>) -> Heartbeat {
    if let Some((own, since_ms)) = view.and_then(|view| view.exclusions.own.as_ref()) {
        let capacity = &mut heartbeat.capacity;
        (capacity.free, capacity.draining) = (0, true);
        capacity.fault = Some(NodeFault { words: own.problem(), remedy: own.hint(), since_ms: *since_ms });
    }
    heartbeat
}
