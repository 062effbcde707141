//! Whether the running node has applied its current configuration file.

use node_config::{Change, is_confidential_key};

use crate::report::{Finding, Report};

pub(crate) const CHECK: &str = "running configuration";

/// Upper bound on the changes that one finding lists.
const LISTED_MAX: usize = 8;

/// Upper bound on a printed value, in bytes.
const VALUE_BYTES_MAX: usize = 200;

/// Reports the `changes` to `file` that the node with this `pid` has not applied. `unit` is the unit that runs the node.
pub(crate) fn running(changes: &[Change], file: &str, pid: u32, unit: Option<&str>) -> Report {
    let finding = (!changes.is_empty()).then(|| {
        let mut listed: Vec<_> = changes.iter().take(LISTED_MAX).map(describe).collect();
        if let more @ 1.. = changes.len().saturating_sub(LISTED_MAX) {
            listed.push(format!("and {more} more"));
        }
        let problem = format!("{file} differs from the running configuration: {}", listed.join("; "));
        // A restart also applies everything that a reload would.
        if changes.iter().any(|change| change.needs_restart) {
            let command = unit.map(|unit| format!(": systemctl restart {unit}")).unwrap_or_default();
            let consequence =
                "the node uses the old settings until it is restarted; a reload is not sufficient";
            Finding::warning(
                "config-needs-restart",
                problem,
                consequence,
                format!("restart the node{command}"),
            )
        } else {
            let command =
                unit.map_or_else(|| format!("kill -HUP {pid}"), |unit| format!("systemctl reload {unit}"));
            let consequence = "the node uses the old settings until it is reloaded";
            Finding::warning(
                "config-needs-reload",
                problem,
                consequence,
                format!("reload the node: {command}"),
            )
        }
    });
    Report::of(CHECK, finding.into_iter().collect(), format!("matches {file}"))
}

fn describe(Change { key, values, .. }: &Change) -> String {
    let short = |value| text::excerpt(value, VALUE_BYTES_MAX);
    match values {
        Some(_) if is_confidential_key(key) => format!("{key} changed"),
        Some((old, new)) => format!("{key} changed from {} to {}", short(old), short(new)),
        None => format!("the contents of {key} changed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confidential_values_are_not_printed() {
        let values = Some(("notify --token old".to_owned(), "notify --token new".to_owned()));
        let change = Change { key: "tasks.on_failure".to_owned(), values, needs_restart: true };
        assert_eq!(describe(&change), "tasks.on_failure changed");
    }

    #[test]
    fn the_hint_names_the_least_disruptive_action() {
        let rules = Change { key: "access.file".to_owned(), values: None, needs_restart: false };
        let values = Some(("2".to_owned(), "4".to_owned()));
        let slots = Change { key: "node.slots".to_owned(), values, needs_restart: true };
        let found = |changes: &[Change], unit| running(changes, "n.toml", 812, unit).findings.pop();
        assert_eq!(found(&[], None), None);
        let both = [rules, slots];
        assert_eq!(found(&both[..1], None).unwrap().remedy, "reload the node: kill -HUP 812");
        let finding = found(&both, Some("taskd-node")).unwrap();
        assert_eq!(finding.remedy, "restart the node: systemctl restart taskd-node");
        assert!(finding.problem.ends_with("access.file changed; node.slots changed from 2 to 4"));
    }
}
