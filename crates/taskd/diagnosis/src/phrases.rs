//! Formats durations, lists and names for the messages of `taskd cluster status`.

use std::time::Duration;

use proto::status::{CoordinationKind, ServerState, ServerStatus};
use text::and;
pub(crate) use text::span;

use crate::input::Service;

/// Describes a clock offset, such as "1 h ahead of ZooKeeper's" or "12.0 s behind ZooKeeper's".
pub(crate) fn apart(off_ms: i64, whose: &str) -> String {
    let direction = if off_ms < 0 { "behind" } else { "ahead of" };
    format!("{} {direction} {whose}", span(Duration::from_millis(off_ms.unsigned_abs())))
}

/// Returns the name of the coordination service for messages about its clock.
pub(crate) const fn clock_of(service: &Service) -> &'static str {
    // "The embedded keeper" would be read as the described node's, but it belongs to the responding node.
    if service.embedded { "the keeper" } else { name(service) }
}

/// The name of the reference if it is a majority of the nodes' clocks.
pub(crate) const CLOCK_MAJORITY: &str = "the clocks of most nodes";

/// Names the clock with which the nodes' clocks are compared, such as "ZooKeeper's".
pub(crate) fn reference_clock(service: &Service) -> String {
    if service.has_clock_majority { CLOCK_MAJORITY.to_owned() } else { format!("{}'s", clock_of(service)) }
}

/// Formats a number of past events: "its last term" or, for example, "its last 3 terms".
fn times(count: u32, what: &str) -> String {
    if count == 1 { format!("its last {what}") } else { format!("its last {count} {what}s") }
}

/// Formats "its last 3 terms failed (why)".
pub(crate) fn failed_terms(count: u32, reason: &str) -> String {
    format!("{} failed ({reason})", times(count, "term"))
}

/// Returns the name of the coordination service for messages.
pub(crate) const fn name(service: &Service) -> &'static str {
    match (service.embedded, service.kind) {
        (true, _) => "the embedded keeper",
        (false, Some(CoordinationKind::Keeper | CoordinationKind::EmbeddedKeeper)) => "the keeper",
        _ => "ZooKeeper",
    }
}

/// Formats the servers' states: "10.0.0.1:2181 refuses connections; …". The result is empty if none was queried.
pub(crate) fn servers(service: &Service) -> String {
    let mut groups: Vec<(ServerState, Vec<String>)> = Vec::new();
    for server in service.servers.iter().filter(|server| server.tls_error.is_none()) {
        match groups.iter_mut().find(|(state, _)| *state == server.state) {
            Some((_, addresses)) => addresses.push(server.address.clone()),
            None => groups.push((server.state, vec![server.address.clone()])),
        }
    }
    let without_tls = service.servers.iter().filter(|server| server.tls_error.is_some());
    let each: Vec<_> = groups
        .iter()
        .map(|(state, addresses)| match addresses.as_slice() {
            [one] => format!("{one} {state}"),
            several => format!("{} {}", and(several), many(*state)),
        })
        .chain(without_tls.map(|server| format!("{} {}", server.address, server_state(server))))
        .collect();
    each.join("; ")
}

/// Describes the state of a server, as a clause that follows its address.
pub fn server_state(server: &ServerStatus) -> String {
    match &server.tls_error {
        Some(error) => format!("fails the TLS handshake ({error})"),
        None => server.state.to_string(),
    }
}

/// Describes a state that several servers have in common.
const fn many(state: ServerState) -> &'static str {
    match state {
        ServerState::Serves => "are serving requests",
        ServerState::NoQuorum => "are running but have no quorum",
        ServerState::Refuses => "refuse connections",
        ServerState::Closes => "close connections immediately",
        ServerState::Silent => "accept connections but do not respond",
        ServerState::NoAnswer => "do not respond",
        ServerState::NoRoute => "are unreachable (no route to host)",
        ServerState::UnknownName => "cannot be resolved",
    }
}
