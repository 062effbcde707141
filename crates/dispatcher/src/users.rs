//! Users and abilities that commands ask for, among them the files of secrets. Nodes offer them like labels: the leader copies
//! them from the payload into the spec, and places the task on a node that offers them. If no node of the cluster does, the task
//! fails soon after its submission.
//!
//! A node that is away for a while still belongs to the cluster, so the log remembers what nodes have offered.

use std::collections::BTreeMap;

use proto::placing::Placing;
use proto::task::TaskSpec;
use task_spec::Requirements as Asked;

/// Time for which a user or ability is remembered after a node last offered it, in milliseconds.
pub(crate) const REMEMBERED_MS: u64 = 7 * 24 * 3_600_000;

/// Time after which it is recorded again that a node still offers a user or ability, in milliseconds.
const REFRESHED_MS: u64 = 24 * 3_600_000;

/// Upper bound on the number of users and abilities that are remembered.
const USERS_MAX: usize = 256;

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

/// Users and abilities that nodes have recently offered, each with the time at which this was recorded, in milliseconds since
/// 1970.
pub(crate) type Remembered = BTreeMap<String, u64>;

/// Remembers the users and abilities that a node offers. Returns true if `known` has changed and has to be written to the log.
pub(crate) fn remember(known: &mut Remembered, users: &[String], wall_ms: u64) -> bool {
    let is_old = |at_ms: &u64| wall_ms.saturating_sub(*at_ms) >= REFRESHED_MS;
    let news: Vec<_> = users.iter().filter(|user| known.get(*user).is_none_or(is_old)).cloned().collect();
    if news.is_empty() {
        return false;
    }
    known.retain(|_, at_ms| wall_ms.saturating_sub(*at_ms) < REMEMBERED_MS);
    let mut written = false;
    for user in news {
        if known.len() < USERS_MAX || known.contains_key(&user) {
            known.insert(user, wall_ms);
            written = true;
        }
    }
    written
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

    #[test]
    fn users_are_remembered_for_a_week_and_written_down_daily() {
        let day = REFRESHED_MS;
        let mut known = Remembered::new();
        let [backup, nobody] = [["backup".to_owned()], ["nobody".to_owned()]];
        assert!(remember(&mut known, &backup, 0));
        assert!(!remember(&mut known, &backup, day - 1));
        assert!(remember(&mut known, &backup, day));
        assert!(remember(&mut known, &nobody, 8 * day));
        assert_eq!(known.into_keys().collect::<Vec<_>>(), nobody, "a week has passed");
        let mut known = Remembered::new();
        let many: Vec<_> = (0..1_000).map(|n| n.to_string()).collect();
        assert!(remember(&mut known, &many, 0));
        assert_eq!(known.len(), USERS_MAX);
        assert!(!remember(&mut known, &many, 1), "for those without room nothing is written again");
        assert!(remember(&mut known, &many, day));
        assert_eq!(known.values().filter(|at_ms| **at_ms == day).count(), USERS_MAX);
    }
}
