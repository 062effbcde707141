//! Describes the differences between the cluster's current workload and a configuration, for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use ordered::CollectMap as _;
use proto::config::{PlannedSchedule, PresentWorkload, Workload};
use proto::job::Job;
use proto::message::ConfigSection;
use proto::notify::Route;

use crate::write::{Entry, entries, job_entries, limits, param_entries, route_entries, step_entries};

/// Returns one line for each change that applying `new` would make. Omits schedules and quotas that neither `new` nor an earlier
/// configuration defines, because they are left unchanged.
///
/// The lines use the file's key names. They omit values that may be confidential, such as those of environment variables, because
/// they often appear in CI logs.
pub fn diff(present: &PresentWorkload, new: &Workload) -> Vec<String> {
    let mut lines = sections(ConfigSection::Job.prefix(), &present.jobs, &new.jobs, job_changes);
    let configured = present.schedules.iter().filter(|(_, schedule)| schedule.configured);
    let names: BTreeSet<_> = configured.map(|(name, _)| name).chain(new.schedules.keys()).collect();
    for name in names {
        let mut changes = Vec::new();
        let old = present.schedules.get(name);
        match (old, new.schedules.get(name)) {
            (Some(_), None) | (None, None) => changes.push("removed".to_owned()),
            (old, Some(PlannedSchedule { spec, paused })) => {
                let before = old.map(|old| entries(&old.spec)).unwrap_or_default();
                let (was, is) = (old.is_some_and(|old| old.paused), *paused);
                match old {
                    None => changes.push("new".to_owned()),
                    Some(old) if !old.configured => changes.push(ADOPTED.to_owned()),
                    Some(_) => {}
                }
                changes.extend(compare(&before, &entries(spec), old.is_none()));
                if let Some(is) = is.filter(|is| *is != was) {
                    changes.push(format!("paused {was} → {is}"));
                }
            }
        }
        let prefix = ConfigSection::Schedule.prefix();
        lines.extend(changes.into_iter().map(|what| format!("{prefix}{name}: {what}")));
    }
    let configured = present.quotas.iter().filter(|(_, quota)| quota.configured);
    let kinds: BTreeSet<_> = configured.map(|(kind, _)| kind).chain(new.quotas.keys()).collect();
    for kind in kinds {
        let mut changes = Vec::new();
        let old = present.quotas.get(kind);
        match new.quotas.get(kind) {
            None => changes.push("removed".to_owned()),
            Some(quota) => {
                let before = old.map(|old| limits(&old.quota)).unwrap_or_default();
                match old {
                    None => changes.push("new".to_owned()),
                    Some(old) if !old.configured => changes.push(ADOPTED.to_owned()),
                    Some(_) => {}
                }
                changes.extend(compare(&before, &limits(quota), old.is_none()));
            }
        }
        let prefix = ConfigSection::Quota.prefix();
        lines.extend(changes.into_iter().map(|what| format!("{prefix}{kind}: {what}")));
    }
    lines.extend(sections(ConfigSection::Notify.prefix(), &present.routes, &new.routes, route_changes));
    lines
}

/// Describes the sections that are removed, new or changed. `changes` describes the settings of the last two.
fn sections<K: Ord + Display, V: PartialEq>(
    prefix: &str,
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    changes: impl Fn(Option<&V>, &V) -> Vec<String>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let mut found = match (old.get(name), new.get(name)) {
            (old, new) if old == new => continue,
            (_, None) => vec!["removed".to_owned()],
            (None, Some(new)) => ["new".to_owned()].into_iter().chain(changes(None, new)).collect(),
            (old, Some(new)) => changes(old, new),
        };
        // The difference can be in a part that is not shown, such as the middle of a long list.
        found.extend(found.is_empty().then(|| "changed".to_owned()));
        lines.extend(found.into_iter().map(|what| format!("{prefix}{name}: {what}")));
    }
    lines
}

fn job_changes(old: Option<&Job>, new: &Job) -> Vec<String> {
    let empty = Job::default();
    let before = old.unwrap_or(&empty);
    let mut lines = settings(old, new, job_entries);
    lines.extend(parts("parameter", &before.params, &new.params, |param| &param.name, param_entries));
    lines.extend(parts("step", &before.steps, &new.steps, |step| &step.name, step_entries));
    lines
}

/// Describes the changes to the parameters or the steps of a job, whose order is significant.
fn parts<T: PartialEq>(
    noun: &str,
    old: &[T],
    new: &[T],
    name: fn(&T) -> &String,
    entries: fn(&T) -> Vec<Entry>,
) -> Vec<String> {
    let [before, after] = [old, new].map(|all| all.iter().map(|part| (name(part), part)).collect_map());
    let mut lines =
        sections(&format!("{noun} "), &before, &after, |old, new| settings(old.copied(), *new, entries));
    let retained = |name: &&String| before.contains_key(name) && after.contains_key(name);
    if old.iter().map(name).filter(retained).ne(new.iter().map(name).filter(retained)) {
        lines.push(format!("the order of the {noun}s changed"));
    }
    lines
}

/// Describes a notification target without its delivery settings, because a URL can be a credential.
fn route_changes(old: Option<&Route>, new: &Route) -> Vec<String> {
    let mut lines = settings(old, new, route_entries);
    if old.is_some_and(|old| old.delivery_checksum != new.delivery_checksum) {
        lines.push("delivery settings changed".to_owned());
    }
    lines
}

fn settings<T>(old: Option<&T>, new: &T, entries: fn(&T) -> Vec<Entry>) -> Vec<String> {
    compare(&old.map(entries).unwrap_or_default(), &entries(new), old.is_none())
}

/// The description of a manually added entry that the file also defines.
const ADOPTED: &str = "was added manually and will be managed by the configuration";

/// Describes each setting that differs. If `new` is set, the previous values are omitted.
fn compare(before: &[Entry], after: &[Entry], new: bool) -> Vec<String> {
    let by_key = |entries: &[Entry]| -> BTreeMap<(usize, String), Entry> {
        let place = |entry: &Entry| {
            let same = |other: &&Entry| other.key == entry.key;
            let at = before.iter().chain(after).position(|other| same(&other)).unwrap_or(usize::MAX);
            (at, entry.name.clone())
        };
        entries.iter().map(|entry| (place(entry), entry.clone())).collect()
    };
    let (before, after) = (by_key(before), by_key(after));
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let mut lines = Vec::new();
    for key in keys {
        let (old, now) = (before.get(key), after.get(key));
        let Some(entry) = now.or(old).filter(|_| old != now) else { continue };
        let title = if entry.name.is_empty() {
            entry.key.to_owned()
        } else {
            format!("{}.{}", entry.key, entry.name)
        };
        let value = |entry: Option<&Entry>| match entry {
            None => "none".to_owned(),
            Some(entry) if entry.is_private() => "(not shown)".to_owned(),
            Some(entry) => entry.value.clone(),
        };
        lines.push(match (old, now) {
            (_, Some(_)) if new => format!("{title} {}", value(now)),
            (Some(old), Some(_)) if old.is_private() => format!("{title} changed"),
            _ => format!("{title} {} → {}", value(old), value(now)),
        });
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_a_service_is_recognized() {
        let change = vip::config::Change { service: "web".parse().unwrap(), what: "new".to_owned() };
        assert_eq!(ConfigSection::of_change(&change.to_string()), Some(ConfigSection::Service));
    }
}
