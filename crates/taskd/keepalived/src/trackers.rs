//! Converts tracked scripts, processes, files and interfaces to checks.

use std::collections::BTreeMap;

use crate::command::{self, Probe};
use crate::output::{duration, validate_entry};
use crate::report::{Place, Report, Severity};
use crate::syntax::Statement;
use crate::{keywords, names};

/// The longest timeout of a check, in milliseconds.
const TIMEOUT_MS_MAX: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Script,
    Process,
    File,
    Interface,
}

/// A check of a service on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) name: String,
    /// The other keys of the check, as TOML.
    pub(crate) keys: String,
    pub(crate) is_script: bool,
    pub(crate) weight: i32,
}

/// The definition of something that an instance can track.
#[derive(Clone, Debug)]
struct Tracker {
    at: Place,
    /// The condition, or `None` if it could not be converted.
    probe: Option<Probe>,
    interval_ms: u64,
    timeout_ms: Option<u64>,
    fall: i32,
    rise: i32,
    weight: i32,
    is_reversed: bool,
    is_used: bool,
}

impl Tracker {
    fn new(at: &Place) -> Self {
        let at = at.clone();
        Self {
            at,
            probe: None,
            interval_ms: 1000,
            timeout_ms: None,
            fall: 1,
            rise: 1,
            weight: 0,
            is_reversed: false,
            is_used: false,
        }
    }

    fn read(&mut self, kind: Kind, statement: &Statement, report: &mut Report) {
        let Statement { at, keyword, arguments, .. } = statement;
        // keepalived reacts to process events, whereas taskd polls once per second.
        let polls = |ms: u64| i32::try_from(ms.div_ceil(1000) + 1).unwrap_or(i32::MAX);
        match (kind, keyword.as_str()) {
            (_, "weight") => {
                self.weight = statement.integer(-254..=254, report).unwrap_or(self.weight);
                self.is_reversed = arguments.get(1).is_some_and(|word| word == "reverse");
            }
            (Kind::Script, "script") => {
                if arguments.len() > 1 {
                    report.warn(
                        at,
                        "keepalived ignores the words after an unquoted program, and so does the import",
                    );
                }
                self.probe = statement.value(report).and_then(|command| command::probe(at, command, report));
            }
            (Kind::Script, "interval") => {
                self.interval_ms = statement.milliseconds(report).filter(|ms| *ms > 0).unwrap_or(1000)
            }
            (Kind::Script, "timeout") => {
                self.timeout_ms = statement.milliseconds(report).filter(|ms| *ms > 0)
            }
            (Kind::Script, "fall") => self.fall = statement.integer(1..=100, report).unwrap_or(1),
            (Kind::Script, "rise") => self.rise = statement.integer(1..=100, report).unwrap_or(1),
            (Kind::Script, "init_fail") => {
                report.add(
                    at,
                    Severity::NotNeeded,
                    "init_fail: a node is not eligible until its checks have a result",
                );
            }
            (Kind::Process, "process") => {
                if arguments.len() > 1 {
                    report.reject(at, "a process check matches only the name, not the arguments");
                }
                let name = statement.value(report).and_then(|path| path.rsplit('/').next());
                self.probe = name.map(|name| Probe::Process(name.to_owned()));
            }
            (Kind::Process, "delay" | "fork_delay" | "terminate_delay") => {
                let count = statement.milliseconds(report).map_or(1, polls);
                self.fall = if keyword == "fork_delay" { self.fall } else { count };
                self.rise = if keyword == "terminate_delay" { self.rise } else { count };
            }
            (Kind::Process, "quorum") if arguments == &["1"] => {}
            (Kind::Process, "quorum" | "quorum_max" | "param_match" | "full_command") => {
                report.reject(
                    at,
                    format!("{keyword}: a process check tests only whether a process has the name"),
                );
            }
            (Kind::File, "file") => {
                let is_zero = r#"read -r value 2>/dev/null <"$1"; [ "${value:-0}" = 0 ]"#;
                self.probe = statement.value(report).map(|path| command::shell(is_zero, &[path.to_owned()]));
            }
            (Kind::File, "init_file") if arguments.is_empty() || arguments == &["0"] => {
                report.add(at, Severity::NotNeeded, "init_file: a missing file counts as 0");
            }
            _ => keywords::report(statement, report),
        }
    }

    /// Applies the options of an entry in a `track_*` block.
    fn override_weight(&mut self, entry: &Statement, report: &mut Report) {
        let tokens: Vec<_> = entry.arguments.iter().map(String::as_str).collect();
        let (weight, is_reversed) = match tokens.as_slice() {
            [] => return,
            ["weight", weight] => (*weight, self.is_reversed),
            ["weight", weight, "reverse"] => (*weight, true),
            ["weight", weight, "noreverse" | "no_reverse"] => (*weight, false),
            _ => ("", false),
        };
        match weight.parse().ok().filter(|weight| (-254..=254).contains(weight)) {
            Some(weight) => (self.weight, self.is_reversed) = (weight, is_reversed),
            None => report.reject(&entry.at, "invalid options: expected weight -254..254 [reverse]"),
        }
    }

    /// Expresses the weight of a file, which multiplies the file's value, as that of a check that passes while the value is 0.
    fn scale_file_weight(&mut self, at: &Place, report: &mut Report) {
        if self.weight == 0 {
            return;
        }
        report.warn(at, "the check treats every value in the file other than 0 as 1, instead of multiplying the weight by it");
        let weight = if self.is_reversed { -self.weight } else { self.weight };
        (self.weight, self.is_reversed) =
            if weight == -254 { (0, false) } else { (-weight.abs(), weight > 0) };
    }

    fn into_check(mut self, entry: &Statement, report: &mut Report) -> Option<Check> {
        let mut probe = self.probe?;
        if self.is_reversed {
            let Some(negated) = probe.negated() else {
                report.reject(&entry.at, "reverse is not supported for this type of check");
                return None;
            };
            (probe, self.weight, self.fall, self.rise) = (negated, -self.weight, self.rise, self.fall);
        }
        let timeout_ms = self.timeout_ms.unwrap_or(self.interval_ms);
        if timeout_ms > TIMEOUT_MS_MAX {
            report.warn(&self.at, "the timeout is reduced to the limit of 60 s");
        }
        let mut keys = probe.toml();
        for (key, ms) in [("interval", self.interval_ms), ("timeout", timeout_ms.min(TIMEOUT_MS_MAX))] {
            keys.extend((ms != 1000).then(|| format!(", {key} = {}", duration(ms))));
        }
        keys.push_str(&format!(", fall = {}, rise = {}", self.fall, self.rise));
        keys.extend((self.weight != 0).then(|| format!(", weight = {}", self.weight)));
        validate_entry("check", &keys).map_err(|reason| report.reject(&self.at, reason)).ok()?;
        let name = Some(names::label(&entry.keyword)).filter(|name| !name.is_empty());
        let (is_script, weight) = (matches!(probe, Probe::Script(_)), self.weight);
        Some(Check { name: name.unwrap_or_else(|| "check".to_owned()), keys, is_script, weight })
    }
}

/// The definitions in one node's configuration.
#[derive(Debug, Default)]
pub(crate) struct Trackers(BTreeMap<(Kind, String), Tracker>);

impl Trackers {
    pub(crate) fn define(&mut self, kind: Kind, definition: &Statement, report: &mut Report) {
        let Some(name) = definition.value(report) else { return };
        let mut tracker = Tracker { weight: i32::from(kind == Kind::File), ..Tracker::new(&definition.at) };
        definition.block.iter().for_each(|statement| tracker.read(kind, statement, report));
        if tracker.probe.is_none() {
            report.reject(&definition.at, format!("{} {name} has nothing to check", definition.keyword));
        }
        if let Some(earlier) = self.0.insert((kind, name.to_owned()), tracker) {
            report.reject(&earlier.at, format!("{name} is defined again at {}", definition.at));
        }
    }

    /// Converts an entry of a `track_*` block. Without `allows_weights`, it treats weights as keepalived does in a sync group.
    pub(crate) fn check(
        &mut self,
        kind: Kind,
        entry: &Statement,
        allows_weights: bool,
        report: &mut Report,
    ) -> Option<Check> {
        let Statement { at, keyword: name, .. } = entry;
        let mut tracker = match self.0.get_mut(&(kind, name.clone())) {
            _ if kind == Kind::Interface => {
                Tracker { probe: Some(Probe::Carrier(name.clone())), ..Tracker::new(at) }
            }
            Some(tracker) => {
                tracker.is_used = true;
                tracker.clone()
            }
            None => {
                report.warn(
                    at,
                    format!("{name} is not defined; keepalived ignores it, and so does the import"),
                );
                return None;
            }
        };
        if tracker.at.file == at.file && tracker.at.line > at.line {
            report.warn(
                at,
                format!("{name} is defined after its use; keepalived ignores it, but taskd runs the check"),
            );
        }
        tracker.override_weight(entry, report);
        if tracker.weight != 0 && !allows_weights {
            let is_ignored = kind == Kind::Script || (kind == Kind::File && tracker.weight.abs() != 254);
            let ignored = if is_ignored { "the check" } else { "the weight" };
            report.warn(at, format!("keepalived ignores {ignored} in a sync group without sync_group_tracking_weight, and so does the import"));
            if is_ignored {
                return None;
            }
            tracker.weight = 0;
        }
        if kind == Kind::File {
            tracker.scale_file_weight(at, report);
        }
        tracker.into_check(entry, report)
    }

    pub(crate) fn report_unused(&self, report: &mut Report) {
        for ((_, name), tracker) in self.0.iter().filter(|(_, tracker)| !tracker.is_used) {
            report.add(&tracker.at, Severity::NotNeeded, format!("{name}: no instance tracks it"));
        }
    }
}
