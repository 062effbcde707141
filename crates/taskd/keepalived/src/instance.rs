//! Converts the statements of instances and sync groups.

use crate::addresses::{self, Address, Route};
use crate::output::{list, validate_entry};
use crate::report::{Place, Report};
use crate::syntax::Statement;
use crate::trackers::{Check, Kind, Trackers};
use crate::{command, keywords};

/// The events of hooks, each with its `notify_*` keyword and the state that the generic `notify` script receives.
const EVENTS: [(&str, &str, &str); 4] = [
    ("take", "notify_master", "MASTER"),
    ("standby", "notify_backup", "BACKUP"),
    ("fault", "notify_fault", "FAULT"),
    ("stop", "notify_stop", "STOP"),
];

/// The settings that determine which node holds an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Election {
    pub(crate) priority: i32,
    /// The delay in milliseconds after which the node preempts a lower priority, or `None` if it never does.
    pub(crate) preempts_after_ms: Option<u64>,
}

/// The addresses that move together on one node: an instance, or a sync group with its instances.
#[derive(Debug)]
pub(crate) struct Unit {
    pub(crate) at: Place,
    pub(crate) name: String,
    pub(crate) election: Election,
    pub(crate) addresses: Vec<Address>,
    pub(crate) routes: Vec<Route>,
    pub(crate) checks: Vec<Check>,
    /// The keys of each hook, as TOML.
    pub(crate) hooks: Vec<String>,
}

/// The state that is shared while the instances of one node are converted.
pub(crate) struct Reader<'a> {
    pub(crate) trackers: Trackers,
    pub(crate) default_interface: &'a str,
    pub(crate) report: &'a mut Report,
}

impl Reader<'_> {
    pub(crate) fn instance(&mut self, instance: &Statement, allows_weights: bool) -> Unit {
        let name = instance.value(self.report).unwrap_or_default().to_owned();
        let mut unit = Unit {
            at: instance.at.clone(),
            name,
            election: election(instance, self.report),
            addresses: Vec::new(),
            routes: Vec::new(),
            checks: Vec::new(),
            hooks: Vec::new(),
        };
        let primary = last(instance, "interface");
        let interface = primary.and_then(|statement| statement.value(self.report));
        for statement in &instance.block {
            let entries = statement.block.iter();
            match statement.keyword.as_str() {
                "state" | "priority" | "preempt" | "nopreempt" | "preempt_delay" | "interface" => {}
                "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                    let interface = interface.unwrap_or(self.default_interface);
                    unit.addresses.extend(
                        entries.filter_map(|entry| addresses::address(entry, interface, self.report)),
                    );
                }
                "virtual_routes" => {
                    unit.routes.extend(entries.filter_map(|entry| addresses::route(entry, self.report)))
                }
                _ => {
                    let subject =
                        ["INSTANCE".to_owned(), unit.name.clone(), unit.election.priority.to_string()];
                    self.common(statement, &subject, allows_weights, &mut unit);
                }
            }
        }
        // keepalived tracks the interface of the VRRP packets, whereas taskd tracks those of the addresses.
        if let (Some(primary), Some(interface)) = (primary, interface)
            && last(instance, "dont_track_primary").is_none()
            && unit.addresses.iter().all(|address| address.interface != interface)
        {
            let keyword = interface.to_owned();
            let entry =
                Statement { at: primary.at.clone(), keyword, arguments: Vec::new(), block: Vec::new() };
            unit.checks.extend(self.trackers.check(Kind::Interface, &entry, true, self.report));
        }
        unit
    }

    /// Converts a statement that both instances and sync groups can have. `subject` is the type, the name and the priority that
    /// a generic `notify` script receives.
    pub(crate) fn common(
        &mut self,
        statement: &Statement,
        subject: &[String; 3],
        allows_weights: bool,
        unit: &mut Unit,
    ) {
        let keyword = statement.keyword.as_str();
        let kind = match keyword {
            "track_script" => Kind::Script,
            "track_process" => Kind::Process,
            "track_file" => Kind::File,
            "track_interface" => Kind::Interface,
            _ if keyword == "notify" || EVENTS.iter().any(|(_, specific, _)| *specific == keyword) => {
                unit.hooks.extend(hooks(statement, subject, self.report).unwrap_or_default());
                return;
            }
            _ => return keywords::report(statement, self.report),
        };
        if !statement.arguments.is_empty() {
            self.report.reject(&statement.at, format!("{keyword} requires a block in braces"));
        }
        for entry in &statement.block {
            unit.checks.extend(self.trackers.check(kind, entry, allows_weights, self.report));
        }
    }
}

/// Returns the last statement with this keyword in a block, which overrides earlier ones.
pub(crate) fn last<'a>(owner: &'a Statement, keyword: &str) -> Option<&'a Statement> {
    owner.block.iter().rfind(|statement| statement.keyword == keyword)
}

fn election(instance: &Statement, report: &mut Report) -> Election {
    let state = last(instance, "state");
    let is_master = state.and_then(|state| state.value(report)) == Some("MASTER");
    let priority = last(instance, "priority").and_then(|statement| statement.integer(1..=255, report));
    let priority = priority.unwrap_or(if is_master { 255 } else { 100 });
    let mode = instance
        .block
        .iter()
        .rfind(|statement| matches!(statement.keyword.as_str(), "preempt" | "nopreempt"));
    let nopreempt = mode.filter(|statement| statement.keyword == "nopreempt");
    let delay = last(instance, "preempt_delay");
    let delay_ms = delay.and_then(|statement| statement.milliseconds(report)).unwrap_or(0);
    if !is_master && priority < 255 {
        return Election { priority, preempts_after_ms: nopreempt.is_none().then_some(delay_ms) };
    }
    for Statement { at, keyword, .. } in nopreempt.into_iter().chain(delay.filter(|_| delay_ms > 0)) {
        report.warn(
            at,
            format!("keepalived ignores {keyword} with state MASTER or priority 255, and so does the import"),
        );
    }
    Election { priority, preempts_after_ms: Some(0) }
}

fn hooks(
    statement: &Statement,
    [kind, name, priority]: &[String; 3],
    report: &mut Report,
) -> Option<Vec<String>> {
    let Statement { at, keyword, arguments, .. } = statement;
    let is_generic = keyword == "notify";
    let convert = if is_generic { command::open_argv } else { command::argv };
    let argv = convert(at, statement.value(report)?, report)?;
    if arguments.len() > 1 {
        report
            .warn(at, "the words after the command name a user, but all scripts run as the node's exec.user");
    }
    let events = EVENTS.into_iter().filter(|(_, specific, _)| is_generic || specific == keyword);
    let hooks = events.map(|(event, _, state)| {
        let appended = [kind.as_str(), name, state, priority].into_iter().filter(|_| is_generic);
        let argv: Vec<_> = argv.iter().map(String::as_str).chain(appended).collect();
        let keys = format!("on = \"{event}\", script = {}", list(&argv));
        validate_entry("hook", &keys).map(|()| keys)
    });
    hooks.collect::<Result<_, _>>().map_err(|reason| report.reject(at, reason)).ok()
}
