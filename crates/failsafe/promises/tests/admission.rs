//! The rules for changing the roster, and for continuing the entry of a data directory's previous owner.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic")]

use std::collections::BTreeSet;
use std::time::Duration;

use promises::Departure::{Released, Stopped, Withdrawn};
use promises::Registration::{Listed, Rejected, Succeeded};
use promises::{Departure, Entry, Owner, Registration, Roster, Succession};
use proto::NodeId;
use proto::failsafe::Peer;

const FENCE: Duration = Duration::from_secs(30);

fn node(number: usize) -> NodeId {
    format!("n{number}").parse().unwrap()
}

fn nodes(numbers: &[usize]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(node).collect()
}

fn admitted(number: usize, identity: u32) -> Entry {
    Entry {
        node: node(number),
        peer: Peer { address: String::new(), identity },
        member: format!("member-{identity}"),
        is_admitted: true,
        abstains: false,
        is_off: false,
        promise_ms: 30_000,
        departure: None,
    }
}

fn pending(number: usize, identity: u32) -> Entry {
    Entry { is_admitted: false, ..admitted(number, identity) }
}

fn departed(number: usize, identity: u32, departure: Departure) -> Entry {
    Entry { departure: Some(departure), ..admitted(number, identity) }
}

fn roster<const N: usize>(entries: [Entry; N]) -> Roster {
    Roster { nodes: entries.into() }
}

/// Registers a node that was not renamed, and returns the result with the roster.
fn register(mut roster: Roster, own: Entry, absent: &[usize]) -> (Registration, Roster) {
    (roster.register(own, None, &nodes(absent)), roster)
}

#[test]
fn only_the_first_node_needs_no_sponsor() {
    assert_eq!(register(roster([]), pending(1, 1), &[]), (Listed, roster([admitted(1, 1)])));
    for first in [admitted(1, 1), departed(1, 1, Stopped)] {
        let expected = roster([first.clone(), pending(2, 2)]);
        assert_eq!(register(roster([first]), admitted(2, 2), &[1]), (Listed, expected));
    }
}

#[test]
fn a_returning_node_retains_its_admission_and_its_position() {
    let own = Entry { member: "next".to_owned(), ..admitted(1, 1) };
    for before in [admitted(1, 1), departed(1, 1, Stopped), departed(1, 1, Withdrawn)] {
        let expected = roster([own.clone(), admitted(2, 2)]);
        assert_eq!(register(roster([before, admitted(2, 2)]), own.clone(), &[1]), (Listed, expected));
    }
}

#[test]
fn a_new_identity_replaces_only_an_absent_node_and_needs_a_sponsor() {
    let before = roster([admitted(1, 1), admitted(2, 2)]);
    assert_eq!(register(before.clone(), pending(1, 7), &[2]), (Rejected, before.clone()));
    assert_eq!(register(before, pending(1, 7), &[1]), (Listed, roster([admitted(2, 2), pending(1, 7)])));
}

#[test]
fn the_last_admitted_node_is_replaced_only_after_its_release() {
    let mut last = roster([admitted(1, 1), pending(2, 2)]);
    assert_eq!(register(last.clone(), pending(1, 7), &[1]), (Rejected, last.clone()));
    last.release(&node(1));
    assert_eq!(last, roster([departed(1, 1, Released), pending(2, 2)]));
    // The released node itself is treated like any successor.
    for identity in [7, 1] {
        let expected = roster([pending(2, 2), admitted(1, identity)]);
        assert_eq!(register(last.clone(), pending(1, identity), &[1]), (Succeeded(FENCE), expected));
    }
    assert_eq!(register(last, pending(2, 2), &[1]), (Succeeded(FENCE), roster([admitted(2, 2)])));
}

#[test]
fn a_release_removes_any_node_but_the_last_admitted_one() {
    let mut roster = roster([admitted(1, 1), admitted(2, 2), pending(3, 3)]);
    [1, 3, 4].into_iter().for_each(|number| roster.release(&node(number)));
    assert_eq!(roster.nodes, [admitted(2, 2)]);
}

#[test]
fn a_renamed_node_continues_only_the_entry_with_its_identity() {
    let rename = |own, absent: &[usize]| {
        let mut roster = roster([admitted(1, 1), admitted(2, 2)]);
        (roster.register(own, Some(&node(1)), &nodes(absent)), roster.nodes)
    };
    assert_eq!(rename(pending(3, 1), &[]), (Listed, vec![admitted(3, 1), admitted(2, 2)]));
    assert_eq!(rename(pending(3, 7), &[1]), (Listed, vec![admitted(1, 1), admitted(2, 2), pending(3, 7)]));
    assert_eq!(rename(pending(2, 1), &[1]), (Rejected, vec![admitted(1, 1), admitted(2, 2)]));
    assert_eq!(rename(pending(2, 1), &[1, 2]), (Listed, vec![admitted(2, 1)]));
}

#[test]
fn a_successor_waits_for_the_remaining_promises_of_a_withdrawn_node() {
    let rows =
        [(Duration::from_micros(1_500), Succeeded(Duration::from_millis(2))), (Duration::ZERO, Listed)];
    for (bound_for, expected) in rows {
        let mut before = roster([admitted(1, 1)]);
        before.depart(&node(1), false, bound_for);
        for number in [1, 2] {
            let own = Entry { abstains: true, ..pending(number, 7) };
            let (registration, after) = register(before.clone(), own, &[1]);
            let own = after.get(&node(number)).unwrap();
            assert_eq!((registration, own.is_admitted), (expected, true));
            assert_eq!(own.abstains, expected == Listed, "a node that has to wait does not abstain");
        }
    }
}

#[test]
fn a_pending_node_that_withdraws_admits_no_other_node() {
    let mut before = roster([admitted(1, 1), pending(2, 2)]);
    before.depart(&node(2), false, Duration::ZERO);
    assert!(!register(before, pending(3, 3), &[2]).1.is_admitted(&node(3)));
}

#[test]
fn a_node_that_has_departed_is_no_sponsor_and_does_not_undo_its_release() {
    let mut roster = roster([admitted(1, 1), admitted(2, 2), pending(3, 3)]);
    assert!(roster.has_other_sponsor(&node(1), &nodes(&[])));
    assert!(!roster.has_other_sponsor(&node(1), &nodes(&[2])));
    roster.depart(&node(2), true, FENCE);
    assert_eq!(roster.nodes[1], departed(2, 2, Stopped));
    assert!(!roster.has_other_sponsor(&node(1), &nodes(&[])));

    [1, 2].into_iter().for_each(|number| roster.release(&node(number)));
    roster.depart(&node(2), true, FENCE);
    assert_eq!(roster.nodes[0], departed(2, 2, Released));
}

#[test]
fn the_admitted_nodes_are_awaited_if_all_are_absent_and_may_still_promise() {
    // (the second admitted node, the absent nodes, the awaited nodes)
    let rows: [(Entry, &[usize], &[usize]); 6] = [
        (admitted(2, 2), &[1, 3], &[]),
        (admitted(2, 2), &[1, 2, 3], &[1, 2]),
        (departed(2, 2, Stopped), &[1, 2], &[1, 2]),
        (departed(2, 2, Withdrawn), &[1, 2], &[]),
        (departed(2, 2, Released), &[1, 2], &[]),
        (Entry { abstains: true, ..admitted(2, 2) }, &[1, 2], &[]),
    ];
    for (second, absent, awaited) in rows {
        let roster = roster([admitted(1, 1), second, pending(3, 3)]);
        assert_eq!(roster.awaited(&nodes(absent)), Vec::from_iter(nodes(awaited)), "{roster:?} {absent:?}");
    }
}

#[test]
fn the_oldest_node_admits_itself_if_no_admitted_node_remains() {
    let mut before = roster([pending(1, 1), pending(2, 2), pending(3, 3)]);
    assert_eq!(register(before.clone(), pending(2, 2), &[1, 3]), (Listed, before.clone()));
    assert_eq!(before.awaited(&nodes(&[1, 3])), [node(1)]);
    before.release(&node(1));
    let expected = roster([admitted(2, 2), pending(3, 3)]);
    assert_eq!(register(before, pending(2, 2), &[3]), (Succeeded(FENCE), expected));
}

#[test]
fn only_an_admitted_node_admits_or_forgets_another_one() {
    let before = roster([admitted(1, 1), pending(2, 2), pending(3, 3)]);
    let mut roster = before.clone();
    roster.admit(&node(2), &node(3));
    roster.remove(&node(2), &node(1));
    roster.remove(&node(1), &node(1));
    assert_eq!(roster, before);
    roster.admit(&node(1), &node(3));
    roster.remove(&node(3), &node(1));
    assert_eq!(roster.nodes, [pending(2, 2), admitted(3, 3)]);
}

#[test]
fn a_daemon_continues_an_entry_only_with_evidence_that_its_owner_has_stopped() {
    let owner = |number, address: &str, lock: Option<&str>, has_keeper| Owner {
        node: node(number),
        address: address.to_owned(),
        lock: lock.map(str::to_owned),
        machine: ["x", "y"].map(str::to_owned).into(),
        has_keeper,
    };
    let previous = owner(1, "a", Some("boot"), false);
    let rows = [
        (owner(1, "b", Some("boot"), false), Succession::Restarted),
        (owner(1, "a", Some("reboot"), false), Succession::Rebooted),
        (owner(1, "b", Some("reboot"), true), Succession::Restarted),
        (owner(1, "b", Some("reboot"), false), Succession::Copied),
        (owner(2, "b", Some("boot"), false), Succession::Renamed),
        (owner(2, "b", None, true), Succession::Renamed),
        (owner(2, "a", Some("reboot"), false), Succession::Copied),
    ];
    for (current, expected) in rows {
        assert_eq!(current.succession(&previous), expected, "{current:?}");
    }
    for (machine, is_same) in [("x", true), ("xyz", true), ("", false), ("xz", false), ("z", false)] {
        let machine = machine.chars().map(String::from).collect();
        let current = Owner { machine, ..owner(1, "a", Some("reboot"), false) };
        let expected = if is_same { Succession::Rebooted } else { Succession::Copied };
        assert_eq!(current.succession(&previous), expected, "{current:?}");
    }
    let rebooted = owner(1, "a", Some("reboot"), false);
    for (lock, expected) in [(Some("boot"), Succession::Copied), (None, Succession::Rebooted)] {
        let unidentified = Owner { machine: [].into(), ..owner(1, "a", lock, false) };
        assert_eq!(rebooted.succession(&unidentified), expected, "{lock:?}");
    }
    let unknown = owner(2, "a", None, false).succession(&owner(1, "a", None, false));
    assert_eq!(unknown, Succession::Copied, "two unknown locks are no evidence");
}
