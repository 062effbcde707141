//! Parses the `[notify.NAME]` sections of the cluster configuration.

mod credentials;
mod endpoint;
mod method;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use proto::NodeId;
use proto::notify::{APPROVAL, Condition, Event, RUN_EVENTS, Route, TARGETS_MAX};
use sections::{Field, Problems, Section};

use crate::target::Method;
pub use crate::target::Target;
use crate::url::Url;

/// The maximum number of patterns in one list. An imported crontab names each of its schedules.
const PATTERNS_MAX: usize = 1000;
/// The maximum length of a pattern, in bytes. No schedule, job or kind has a longer name.
const PATTERN_BYTES_MAX: usize = 64;

const LATE_AFTER: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);

/// The additional default events of a target without patterns.
const CLUSTER_EVENTS: [Event; 3] = [Event::NodeLost, Event::NodeReturned, Event::VipMoved];

/// Takes the notification targets out of the root of a cluster configuration, and adds their errors to `problems`.
pub fn take(root: &mut Section<'_, '_>, problems: &mut Problems<'_>) -> BTreeMap<String, Target> {
    let mut targets = BTreeMap::new();
    let Some(field) = root.take("notify") else { return targets };
    let Some(section) = field.table(problems, "[notify.NAME] tables") else { return targets };
    let entries = section.entries();
    if entries.len() > TARGETS_MAX {
        let count = entries.len();
        field.reject(problems, format!("has {count} targets, but at most {TARGETS_MAX} are allowed"));
    }
    for (name, span, field) in entries.into_iter().take(TARGETS_MAX) {
        // Targets are named like nodes.
        if name.parse::<NodeId>().is_err() {
            let what = "invalid target name: expected 1 to 63 lowercase letters, digits or hyphens, with no \
                        leading or trailing hyphen";
            problems.add(&span, field.key.clone(), what);
        }
        let Some(mut section) = field.table(problems, "a [notify.NAME] table") else { continue };
        targets.extend(target(&mut section, &span, problems).map(|target| (name.to_owned(), target)));
        section.end(problems);
    }
    targets
}

fn target(section: &mut Section<'_, '_>, name: &Range<usize>, problems: &mut Problems<'_>) -> Option<Target> {
    let method = method::take(section, name, problems);
    let thresholds = Condition::ALL.map(|condition| {
        let field = section.take(condition.key())?;
        if matches!(method, Some(Method::Ping(_))) {
            field.reject(problems, "cannot be used with ping");
        }
        Some(proto::millis(section.duration(problems, condition.key(), LATE_AFTER, SECOND..=7 * DAY)))
    });
    let has_conditions = thresholds.iter().any(Option::is_some);
    let [backlog_after_ms, failing_after_ms, degraded_after_ms] = thresholds;
    let (events, approval) =
        section.take("events").map(|field| events(&field, has_conditions, problems)).unzip();
    let lists =
        ["schedules", "jobs", "kinds"].map(|key| section.take(key).map(|field| patterns(&field, problems)));
    let has_patterns = lists.iter().any(Option::is_some);
    let [schedules, jobs, kinds] = lists.map(Option::unwrap_or_default);
    let late_after = section.duration(problems, "late_after", LATE_AFTER, SECOND..=7 * DAY);
    let lists_output = events.as_ref().is_some_and(|events| events.contains(&Event::Output));
    let output = section.flag(problems, "output", lists_output);
    let interval = section.duration(problems, "interval", INTERVAL, Duration::ZERO..=DAY);
    let link = section.take("link").and_then(|field| field.parsed(problems, "the URL of the web UI", link));
    let ca = section.take("ca").and_then(|field| field.parsed(problems, "the path of a PEM file", ca));

    let method = method?;
    let is_ping = matches!(method, Method::Ping(_));
    if is_ping && !has_patterns {
        let what =
            "a ping requires schedules, jobs or kinds; otherwise any run would satisfy the dead man's switch";
        problems.add(name, section.key.clone(), what);
    }
    let lists_approvals = approval == Some(true);
    if is_ping && lists_approvals {
        problems.add(name, section.key.clone(), "a ping cannot report the event approval");
    }
    let events = events.unwrap_or_else(|| match (is_ping, has_patterns) {
        (true, _) => [Event::Succeeded].into(),
        (false, true) => RUN_EVENTS.into(),
        (false, false) => RUN_EVENTS.into_iter().chain(CLUSTER_EVENTS).collect(),
    });
    let mut recorded = events.clone();
    if is_ping && events.iter().any(|event| is_success(*event)) {
        recorded.insert(Event::Failed);
    }
    let late_after_ms = proto::millis(late_after);
    let route = Route {
        events: recorded,
        schedules,
        jobs,
        kinds,
        late_after_ms,
        output,
        delivery_checksum: 0,
        backlog_after_ms,
        failing_after_ms,
        degraded_after_ms,
        approval: None,
    };
    let mut target = Target { route, events, lists_approvals, method, interval, link, ca };
    let is_implied = target.route.wants_approvals();
    target.route.approval = approval.filter(|is_listed| *is_listed != is_implied);
    target.route.delivery_checksum = target.delivery_checksum();
    Some(target)
}

/// Returns whether the event reports a successful run.
pub(crate) const fn is_success(event: Event) -> bool {
    matches!(event, Event::Succeeded | Event::Recovered | Event::Output)
}

/// Returns the elements of a list that must not be empty.
fn filled<'a, 'i>(
    field: &Field<'a, 'i>,
    problems: &mut Problems<'_>,
    max: usize,
    wanted: &str,
) -> Vec<Field<'a, 'i>> {
    let list = field.list(problems, max, wanted);
    if list.is_empty() && field.value.get_ref().is_array() {
        field.reject(problems, format!("must not be empty: expected {wanted}"));
    }
    list
}

/// Returns the listed events, and whether the list contains [`APPROVAL`].
fn events(field: &Field<'_, '_>, may_be_empty: bool, problems: &mut Problems<'_>) -> (BTreeSet<Event>, bool) {
    let event = |name: &str| {
        if name == APPROVAL {
            return Ok(None);
        }
        Event::ALL.into_iter().find(|event| event.as_str() == name).map(Some).ok_or_else(|| {
            if let Some(condition) = Condition::ALL.into_iter().find(|it| it.as_str() == name) {
                return format!("{name} needs a threshold: set {} = \"5m\" instead", condition.key());
            }
            let names = Vec::from_iter(Event::ALL.map(Event::as_str).into_iter().chain([APPROVAL]));
            match text::nearest(name, names.iter().copied()) {
                Some(near) => format!("unknown event {name:?}: did you mean {near}?"),
                None => format!("unknown event {name:?}: expected one of {}", names.join(", ")),
            }
        })
    };
    let (max, wanted) = (Event::ALL.len() + 1, r#"a list such as ["failed", "recovered"]"#);
    let list =
        if may_be_empty { field.list(problems, max, wanted) } else { filled(field, problems, max, wanted) };
    let events: Vec<_> =
        list.iter().filter_map(|field| field.parsed(problems, "the name of an event", event)).collect();
    (events.iter().flatten().copied().collect(), events.contains(&None))
}

fn patterns(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Vec<String> {
    let pattern = |pattern: &str| {
        let fixed = pattern.strip_suffix('*').unwrap_or(pattern);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if fixed.len() <= PATTERN_BYTES_MAX && fixed.bytes().all(is_allowed) {
            Ok(pattern.to_owned())
        } else {
            Err(format!("invalid pattern {pattern:?}: expected a name, or a prefix followed by *"))
        }
    };
    let list = filled(field, problems, PATTERNS_MAX, r#"a list such as ["backup", "db-*"]"#);
    list.iter().filter_map(|field| field.parsed(problems, "a name or a pattern", pattern)).collect()
}

fn link(text: &str) -> Result<String, String> {
    Url::http(text)?;
    if text.contains(['?', '#', '|']) {
        return Err(
            "must not contain ?, # or |: expected a URL such as \"https://taskd.example.com\"".to_owned()
        );
    }
    Ok(text.trim_end_matches('/').to_owned())
}

fn ca(text: &str) -> Result<PathBuf, &'static str> {
    Some(PathBuf::from(text)).filter(|path| path.is_absolute()).ok_or("must be an absolute path")
}
