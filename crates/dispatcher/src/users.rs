//! Users and abilities that commands ask for, among them the files of secrets. Nodes offer them like labels: the leader copies
//! them from the payload into the spec, and places the task on a node that offers them. If no node of the cluster does, the task
//! fails soon after its submission.
//!
//! A node that is away for a while still belongs to the cluster, so the log remembers what nodes have offered.

use proto::placing::Placing;
use proto::task::TaskSpec;
use task_spec::Requirements as Asked;

/// Copies the user and the abilities that a command asks for from its payload to the task's rules, where the choice of a node
/// finds them.
pub(crate) fn take_out(spec: &mut TaskSpec) {
    let asked = Asked::of(spec);
    if asked == written(spec) {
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
    let written = written(spec);
    written == Asked::default() && Asked::of(spec) != written
}

/// Returns the requirements that were copied to the task's rules.
fn written(spec: &TaskSpec) -> Asked {
    let placing = spec.rules().placing.as_deref();
    placing.map_or_else(Asked::default, |placing| Asked {
        user: placing.user.clone(),
        abilities: placing.abilities.clone(),
    })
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
