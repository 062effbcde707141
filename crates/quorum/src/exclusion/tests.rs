use std::sync::Arc;

use super::rule::{Peer, Rule};
use super::*;

/// Parses members such as `n1:require:-n3 n2:accept:@a n3:plain n4:old`. `-NAME` denies a certificate, and `@HOST` names the
/// host, of which each member has its own by default.
fn peers(text: &str) -> Vec<Peer> {
    let peer = |text: &str| {
        let parts: Vec<_> = text.split(':').collect();
        let node = parts[0].to_owned();
        let marked = |mark| parts.iter().filter_map(move |part| Some(part.strip_prefix(mark)?.to_owned()));
        let host = Some(marked('@').next().unwrap_or(node.clone())).filter(|host| !host.is_empty());
        let names = [node.clone(), "node.taskd".to_owned()].into();
        let state = match parts[1] {
            "old" => None,
            "plain" => Some(TlsState::default()),
            step => {
                let step = serde_json::from_value(step.into()).unwrap();
                Some(TlsState::new(step, host, names, marked('-').collect()))
            }
        };
        Peer { node: node.parse().unwrap(), address: node, state: state.map(Arc::new) }
    };
    text.split_whitespace().map(peer).collect()
}

/// Returns the names of the excluded members, after checking that all members agree on them.
fn excluded(peers: &[Peer]) -> String {
    let seen_by = |index| {
        let mut others = peers.to_vec();
        let own = others.remove(index);
        let verdict = Rule::default().apply(own, others);
        assert!(verdict.has_conflict || verdict.own.is_none() && verdict.others.is_empty());
        names(verdict.own.iter().chain(&verdict.others).map(|exclusion| &exclusion.node))
    };
    assert!((1..peers.len()).all(|index| seen_by(index) == seen_by(0)), "{peers:?}");
    seen_by(0)
}

#[test]
fn excludes_members_that_the_others_reject() {
    for (members, expected) in [
        ("n1:require:-n3 n2:require:-n3 n3:require", "n3"),
        ("n1:require:-n2 n2:require", "n2"),
        ("n1:accept:-n3 n2:accept:-n3 n3:accept:-n3", "n3"),
        // The list of a stolen node does not protect it, and its requirement does not count.
        ("n1:require:-n3 n2:require:-n3 n3:require:-n1:-n2", "n3"),
        ("n1:accept:-n3 n2:dial:-n3 n3:require", "n3"),
        ("n1:dial:-n4:-n5 n2:dial:-n4:-n5 n3:dial:-n4:-n5 n4:dial n5:dial", "n4 and n5"),
        // One misconfigured member.
        ("n1:require n2:require n3:require:-n1", ""),
        ("n1:require n2:require n3:require:-node.taskd", ""),
        ("n1:require:-n1", ""),
        ("n1:plain n2:plain n3:require", ""),
        // A rule that would exclude all members excludes none.
        ("n1:require:-n2 n2:require:-n1", ""),
        ("n1:require n2:plain", "n2"),
        ("n1:require n2:accept", "n2"),
        ("n1:require n2:require n3:plain n4:accept", "n3 and n4"),
        // Connections within a host need no TLS, but n1 opens its own with TLS.
        ("n1:require:@a n2:accept:@a", ""),
        ("n1:require:@a n2:accept:@", ""),
        ("n1:require:@a n2:plain:@a", "n2"),
        // Older and later releases.
        ("n1:require n2:old", ""),
        ("n1:require n2:plain n3:old", ""),
        ("n1:require n2:require n3:plain n4:old", "n3"),
        ("n1:require:-n2 n2:require n3:old", ""),
        ("n1:require n2:later", ""),
    ] {
        assert_eq!(excluded(&peers(members)), expected, "{members}");
    }
}

#[test]
fn adjacent_steps_of_a_migration_never_conflict() {
    for steps in ["plain", "accept", "dial", "require"].windows(2) {
        for ahead in 0..=4 {
            let members = (0..4).map(|index| format!("n{index}:{} ", steps[usize::from(index < ahead)]));
            let mut others = peers(&members.collect::<String>());
            let own = others.remove(0);
            assert!(!Rule::default().apply(own, others).has_conflict, "{steps:?}, {ahead} ahead");
        }
    }
}

#[test]
fn no_cluster_of_three_is_excluded_entirely() {
    let mut states = vec!["plain".to_owned(), "old".to_owned()];
    for step in ["accept", "dial", "require"] {
        states.extend(["", ":-n1", ":-n2", ":-n3", ":-node.taskd"].map(|denied| format!("{step}{denied}")));
    }
    for a in &states {
        for b in &states {
            for c in &states {
                let members = format!("n1:{a} n2:{b} n3:{c}");
                assert_ne!(excluded(&peers(&members)), "n1, n2 and n3", "{members}");
            }
        }
    }
}

#[test]
fn the_departure_of_rejecting_members_lifts_no_exclusion() {
    let (mut rule, own) = (Rule::default(), peers("n3:require").remove(0));
    for (others, expected) in [
        ("", None),
        ("n1:require:-n3 n2:require:-n3", Some(false)),
        ("n1:require:-n3", Some(false)),
        ("", Some(true)),
        ("n4:require", Some(true)),
        ("n1:require", None),
        ("", None),
    ] {
        let verdict = rule.apply(own.clone(), peers(others));
        assert_eq!(verdict.own.map(|own| own.is_retained), expected, "{others}");
    }
    // A plain cluster recovers if a node that requires TLS starts first.
    let own = peers("n1:plain").remove(0);
    assert!(rule.apply(own.clone(), peers("n5:require")).own.is_some());
    assert!(rule.apply(own, peers("n5:require n2:plain")).own.is_none());
}

#[test]
fn published_states_are_bounded() {
    assert_eq!(crate::record::encode(&TlsState::default()), b"{}");
    let many = || (0..10_000).map(|index| format!("laptop-{index}")).collect();
    let state = TlsState::new(TlsStep::Require, None, many(), many());
    assert!(state.denied.len() > 1_000 && crate::record::encode(&state).len() < 2 * NAMES_BYTES_MAX + 100);
}
