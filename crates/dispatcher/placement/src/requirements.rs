//! Users and capabilities that commands require, including secret files. Nodes advertise them like labels: the leader copies them
//! from the payload into the spec, and places the task on a node that has them. If no node of the cluster does, the task fails
//! soon after its submission.
//!
//! A temporarily absent node still belongs to the cluster, so the log retains what nodes have advertised.

use proto::placement::Placing;
use proto::task::TaskSpec;
use task_spec::Requirements;

/// Copies the user and the capabilities that a command requires from its payload to the task's rules, where placement reads them.
pub fn extract_requirements(spec: &mut TaskSpec) {
    let required = Requirements::of(spec);
    if required == written(spec) {
        return;
    }
    let rules = spec.rules.get_or_insert_default();
    let placement = rules.placing.get_or_insert_default();
    (placement.user, placement.abilities) = (required.user, required.capabilities);
    if **placement == Placing::default() {
        rules.placing = None;
    }
}

/// Returns true if the user and the capabilities that a command requests still have to be copied from its payload. That is the case
/// for tasks that an earlier release has accepted.
pub fn lacks_requirements(spec: &TaskSpec) -> bool {
    let written = written(spec);
    written == Requirements::default() && Requirements::of(spec) != written
}

/// Returns the requirements that were copied to the task's rules.
fn written(spec: &TaskSpec) -> Requirements {
    let placement = spec.rules().placing.as_deref();
    placement.map_or_else(Requirements::default, |placement| Requirements {
        user: placement.user.clone(),
        capabilities: placement.abilities.clone(),
    })
}

/// Returns true if the task runs a command that requests capabilities or secrets of its node. Nodes without
/// [`Feature::Capabilities`](proto::level::Feature::Capabilities) cannot run such a command.
pub fn requires_capabilities(spec: &TaskSpec) -> bool {
    !Requirements::of(spec).capabilities.is_empty()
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
            extract_requirements(&mut spec);
            assert_eq!(user_named(&spec), user, "{payload}");
            assert_eq!(spec.rules().placing.is_some(), user.is_some(), "nothing else is asked for");
            // A user that the client has set in the rules is overwritten.
            let placing = Placing { user: Some("root".to_owned()), slots: 2, ..Placing::default() };
            spec.rules.get_or_insert_default().placing = Some(Box::new(placing));
            extract_requirements(&mut spec);
            assert_eq!(user_named(&spec), user);
            assert_eq!(spec.rules().placing.as_deref().map(|placing| placing.slots), Some(2));
        }
    }

    #[test]
    fn what_only_some_nodes_can_do_is_taken_out_too() {
        let payload = r#"{"argv": ["id"], "pid_namespace": "never", "task_limits": {"memory_bytes": 9}}"#;
        let mut spec = TaskSpec::new("exec", payload.into());
        assert!(lacks_requirements(&spec) && requires_capabilities(&spec));
        extract_requirements(&mut spec);
        let placing = spec.rules().placing.as_deref().cloned().unwrap_or_default();
        assert_eq!(placing.abilities, ["--pid-namespace never", "--task-memory-max"]);
        assert!(!lacks_requirements(&spec));
        let secrets = r#"{"argv": ["id"], "secrets": {"B": "vault-db", "A": "vault-db", "C": "../shadow"}}"#;
        spec.payload = secrets.into();
        assert!(requires_capabilities(&spec));
        extract_requirements(&mut spec);
        let placing = spec.rules().placing.as_deref().cloned().unwrap_or_default();
        assert_eq!(placing.abilities, ["--secret vault-db"]);
        spec.payload = br#"{"argv": ["id"], "task_limits": {}}"#.to_vec();
        extract_requirements(&mut spec);
        assert_eq!(spec.rules().placing, None);
        assert!(!requires_capabilities(&spec));
    }
}
