//! Users and abilities that commands ask for, among them the files of secrets. Nodes offer them like labels: the leader copies
//! them from the payload into the spec, and places the task on a node that offers them. If no node of the cluster does, the task
//! fails soon after its submission.
//!
//! A node that is away for a while still belongs to the cluster, so the log remembers what nodes have offered.

use std::collections::{BTreeMap, BTreeSet};

use proto::placing::Placing;
use proto::task::{Ability, PidNamespace, TaskLimits, TaskSpec, secret};
use serde::Deserialize;

/// Kind of the tasks that run commands. Only their payloads name users and abilities.
const KIND: &str = "exec";

/// Texts of which at least one occurs in every payload that asks for a user or an ability. Payloads without them need not be
/// parsed.
const ASKING: [&str; 4] = ["\"user\"", "\"task_limits\"", "\"pid_namespace\"", "\"secrets\""];

/// Maximum length of a user's name on Linux, in bytes. Runners refuse longer names.
const NAME_BYTES_MAX: usize = 256;

/// Copies the user and the abilities that a command asks for from its payload to the task's rules, where the choice of a node
/// finds them.
pub(crate) fn take_out(spec: &mut TaskSpec) {
    let asked = Asked::of(spec);
    if asked == Asked::written(spec) {
        return;
    }
    let rules = spec.rules.get_or_insert_default();
    let placing = rules.placing.get_or_insert_default();
    (placing.user, placing.abilities) = (asked.user, asked.abilities);
    if **placing == Placing::default() {
        rules.placing = None;
    }
}

/// Returns true if the user and the abilities that a command asks for still have to be copied from its payload. That is the case
/// for tasks that an earlier release has accepted.
pub(crate) fn is_hidden(spec: &TaskSpec) -> bool {
    let written = Asked::written(spec);
    written == Asked::default() && Asked::of(spec) != written
}

/// User and abilities that a command asks for.
#[derive(Debug, Default, PartialEq, Eq)]
struct Asked {
    user: Option<String>,
    abilities: Vec<String>,
}

impl Asked {
    fn written(spec: &TaskSpec) -> Self {
        let placing = spec.rules().placing.as_deref();
        placing.map_or_else(Self::default, |placing| Self {
            user: placing.user.clone(),
            abilities: placing.abilities.clone(),
        })
    }

    fn of(spec: &TaskSpec) -> Self {
        #[derive(Deserialize)]
        struct Named {
            user: Option<String>,
            #[serde(default)]
            task_limits: TaskLimits,
            #[serde(default)]
            pid_namespace: PidNamespace,
            #[serde(default)]
            secrets: BTreeMap<String, String>,
        }
        let text = std::str::from_utf8(&spec.payload).ok().filter(|_| spec.kind == KIND);
        // A payload beyond the limit is rejected anyway.
        let text = text.filter(|text| text.len() <= proto::PAYLOAD_BYTES_MAX);
        // Most payloads have none of the keys, and need not be parsed.
        let asks = |text: &&str| ASKING.iter().any(|key| text.contains(key));
        let Some(named) = text.filter(asks).and_then(|text| serde_json::from_str::<Named>(text).ok()) else {
            return Self::default();
        };
        let abilities = Ability::of(&named.task_limits, named.pid_namespace);
        // Runners refuse commands with other names, or with more secrets.
        let files = named.secrets.into_values().filter(|file| secret::check_file(file).is_ok());
        let files: BTreeSet<_> = files.take(secret::COUNT_MAX).collect();
        Self {
            user: named.user.filter(|user| user.len() <= NAME_BYTES_MAX),
            abilities: abilities
                .iter()
                .map(ToString::to_string)
                .chain(files.iter().map(|file| secret::ability(file)))
                .collect(),
        }
    }
}

/// Returns true if the task runs a command that asks for abilities or secrets of its node. Nodes below the feature level
/// [`level::ABILITIES`](proto::level::ABILITIES) cannot run such a command.
pub fn asks_for_abilities(spec: &TaskSpec) -> bool {
    !Asked::of(spec).abilities.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user_named(spec: &TaskSpec) -> Option<&str> {
        spec.rules().placing.as_deref().and_then(|placing| placing.user.as_deref())
    }

    #[test]
    fn the_user_is_taken_out_of_the_payload() {
        let rows = [
            ("exec", r#"{"argv": ["id"], "user": "nobody"}"#, Some("nobody")),
            ("exec", r#"{"argv": ["echo", "\"user\""]}"#, None),
            ("exec", r#"{"argv": ["id"], "user": null}"#, None),
            ("exec", r#"{"user": 7}"#, None),
            ("exec", r#"no JSON with "user""#, None),
            ("sleep", r#"{"user": "nobody"}"#, None),
        ];
        for (kind, payload, user) in rows {
            let mut spec = TaskSpec::new(kind, payload.into());
            take_out(&mut spec);
            assert_eq!(user_named(&spec), user, "{payload}");
            assert_eq!(spec.rules().placing.is_some(), user.is_some(), "nothing else is asked for");
            // What somebody else has written there does not count.
            let placing = Placing { user: Some("root".to_owned()), slots: 2, ..Placing::default() };
            spec.rules.get_or_insert_default().placing = Some(Box::new(placing));
            take_out(&mut spec);
            assert_eq!(user_named(&spec), user);
            assert_eq!(spec.rules().placing.as_deref().map(|placing| placing.slots), Some(2));
        }
    }

    #[test]
    fn what_only_some_nodes_can_do_is_taken_out_too() {
        let payload = r#"{"argv": ["id"], "pid_namespace": "never", "task_limits": {"memory_bytes": 9}}"#;
        let mut spec = TaskSpec::new("exec", payload.into());
        assert!(is_hidden(&spec) && asks_for_abilities(&spec));
        take_out(&mut spec);
        let placing = spec.rules().placing.as_deref().cloned().unwrap_or_default();
        assert_eq!(placing.abilities, ["--pid-namespace never", "--task-memory-max"]);
        assert!(!is_hidden(&spec));
        let secrets = r#"{"argv": ["id"], "secrets": {"B": "vault-db", "A": "vault-db", "C": "../shadow"}}"#;
        spec.payload = secrets.into();
        assert!(asks_for_abilities(&spec));
        take_out(&mut spec);
        let placing = spec.rules().placing.as_deref().cloned().unwrap_or_default();
        assert_eq!(placing.abilities, ["--secret vault-db"]);
        spec.payload = br#"{"argv": ["id"], "task_limits": {}}"#.to_vec();
        take_out(&mut spec);
        assert_eq!(spec.rules().placing, None);
        assert!(!asks_for_abilities(&spec));
    }
}
