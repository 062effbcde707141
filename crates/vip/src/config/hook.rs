//! The hooks of a service: `[[service.NAME.hook]]`.

use std::fmt;
use std::time::Duration;

use proto::NodeId;
use sections::{Field, Problems};

use super::parse::{HOUR, MS_100, only_on, script};
use crate::hooks::WITHIN;

/// The maximum number of hooks in a service, which permits separate hooks for each event on a dozen nodes.
pub(crate) const HOOKS_MAX: usize = 64;

/// A script that runs when the state of a service on a node changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hook {
    /// The event that starts the script (`on`).
    pub on: HookEvent,
    /// The program's absolute path and its arguments (`script`).
    pub script: Vec<String>,
    /// The time after which the script is killed (`timeout`, default 10 s).
    pub timeout: Duration,
    /// True if a take hook is repeated until it succeeds, and is killed when the addresses are removed
    /// (`retry`).
    pub retry: bool,
    /// The nodes that run the hook (`nodes`). If empty, all nodes do.
    pub nodes: Vec<NodeId>,
}

/// A change of a service's state on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HookEvent {
    /// The node added the addresses.
    Take,
    /// The node removed the addresses. One of the following events describes its new state.
    Release,
    /// The node is healthy and does not have the addresses.
    Standby,
    /// The node is unhealthy and does not have the addresses.
    Fault,
    /// The node is shutting down, or the service was disabled or removed.
    Stop,
}

impl HookEvent {
    const ALL: [Self; 5] = [Self::Take, Self::Release, Self::Standby, Self::Fault, Self::Stop];

    /// Returns the event's name in the configuration.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Take => "take",
            Self::Release => "release",
            Self::Standby => "standby",
            Self::Fault => "fault",
            Self::Stop => "stop",
        }
    }
}

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timeout = humantime::format_duration(self.timeout);
        write!(f, "on {}: {} within {timeout}", self.on.name(), self.script.join(" "))?;
        if self.retry {
            f.write_str(", retried")?;
        }
        super::write_nodes(f, &self.nodes)
    }
}

pub(super) fn parse_all(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Vec<Hook> {
    let list = field.list(problems, HOOKS_MAX, r#"hook = [{ on = "take", script = ["/path/to/script"] }]"#);
    list.iter().filter_map(|field| parse(field, problems)).collect()
}

fn parse(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<Hook> {
    const EXAMPLE: &str = r#"{ on = "take", script = ["/path/to/script"] }"#;
    const EVENTS: &str = "take, release, standby, fault or stop";
    let mut section = field.table(problems, EXAMPLE)?;
    let (on, command) = (section.take("on"), section.take("script"));
    if on.is_none() || command.is_none() {
        field.reject(problems, format!("requires the keys on and script: expected {EXAMPLE}"));
    }
    let event = |name: &str| {
        let found = HookEvent::ALL.into_iter().find(|event| event.name() == name);
        found.ok_or_else(|| format!("unknown event {name:?}: expected {EVENTS}"))
    };
    let on = on.and_then(|field| field.parsed(problems, EVENTS, event));
    let command = command.and_then(|field| script(&field, problems));
    let timeout = section.duration(problems, "timeout", WITHIN, MS_100..=HOUR);
    let retry = section.flag(problems, "retry", false);
    if retry && on.is_some_and(|event| event != HookEvent::Take) {
        field.reject(problems, r#"retry requires on = "take""#);
    }
    let nodes = only_on(&mut section, problems);
    section.end(problems);
    Some(Hook { on: on?, script: command?, timeout, retry, nodes })
}
