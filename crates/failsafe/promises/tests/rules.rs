//! The rules of the ledger that the model in `tests/model` does not exercise.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic")]

use std::time::Duration;

use clock::Instant;
use promises::{Blocked, Ledger, ROSTER_MAX, Settings, Standing, conclude, digest};
use proto::failsafe::{Denial, Peer, Peers, PromiseRequest, PromiseResponse, Subject};
use proto::vip::ServiceName;
use proto::{AttemptId, ClusterId, Incarnation, NodeId, TaskId};

const CLUSTER: ClusterId = ClusterId::from_u128(1);
const INCARNATION: Incarnation = Incarnation::from_u128(1);

fn at(seconds: u64) -> Instant {
    Instant::default() + Duration::from_secs(1_000 + seconds)
}

fn node(number: usize) -> NodeId {
    format!("n{number}").parse().unwrap()
}

fn peer(identity: u32) -> Peer {
    Peer { address: String::new(), identity }
}

fn web() -> ServiceName {
    "web".parse().unwrap()
}

fn service(term: i32, revision: u64) -> Subject {
    Subject::Service { name: web(), term, revision }
}

fn attempt(number: u32) -> AttemptId {
    AttemptId { task: TaskId::from_u128(1), number }
}

fn attempts(holder: usize) -> Subject {
    Subject::Attempts(node(holder))
}

/// Returns the ledger of n1, which is admitted to a roster of `nodes` nodes.
fn ledger(nodes: usize) -> Ledger {
    let mut ledger = Ledger::new(Settings {
        node: node(1),
        incarnation: INCARNATION,
        fence: Duration::from_secs(30),
        drift: Duration::from_secs(1),
        leader_promise: Duration::from_secs(15),
    });
    ledger.set_roster(Some((CLUSTER, (1..=nodes).map(|number| (node(number), peer(1))).collect())));
    ledger.set_standing(Standing::Admitted);
    ledger
}

/// Returns a binding request to all nodes in the ledger's copy of the roster.
fn request(ledger: &Ledger, subject: Subject) -> PromiseRequest {
    let asked = ledger.roster().unwrap().1.keys().map(|node| (node.clone(), 1)).collect();
    PromiseRequest {
        cluster: CLUSTER,
        asked,
        digest: None,
        is_binding: true,
        subjects: vec![subject],
        attempts: None,
    }
}

fn ask(ledger: &mut Ledger, subject: Subject, seconds: u64) -> Result<u64, Denial> {
    ledger.promise(&request(ledger, subject), at(seconds)).answers.remove(0)
}

fn denied(reason: &str) -> Result<u64, Denial> {
    Err(Denial { reason: reason.to_owned(), is_superseded: false })
}

#[test]
fn only_a_binding_request_binds_and_attempts_get_an_allowance_for_drift() {
    let mut ledger = ledger(2);
    let trial = PromiseRequest { is_binding: false, ..request(&ledger, attempts(2)) };
    assert_eq!(ledger.promise(&trial, at(0)).answers, [Ok(30_000)]);
    assert_eq!(ledger.may_give_up(&node(2), INCARNATION, at(0)), Ok(()));
    assert!(!ledger.is_active(at(0)));

    assert_eq!(ask(&mut ledger, attempts(2), 0), Ok(30_000));
    assert!(ledger.is_active(at(0)));
    ledger.prune(at(30));
    assert_eq!(ledger.give_up(&node(2), INCARNATION, &[attempt(1)], at(30)), Err(Blocked::Promised(at(31))));
    assert_eq!(
        ledger.give_up(&node(3), INCARNATION, &[attempt(1)], at(30)),
        Ok(()),
        "the promise covers one holder"
    );
    assert_eq!(ledger.give_up(&node(2), INCARNATION, &[attempt(1)], at(31)), Ok(()));
}

#[test]
fn a_leader_stops_promising_after_it_has_served_throughout_its_patience() {
    let mut ledger = ledger(2);
    // The outage itself does not count.
    assert!([0, 9, 18].into_iter().all(|second| ask(&mut ledger, service(1, 0), second).is_ok()));
    for second in [20, 27, 34] {
        ledger.set_serving(true, at(second));
        assert_eq!(ask(&mut ledger, service(1, 0), second), Ok(2_000));
    }
    let impatient = denied("n1 is the leader and can reach ZooKeeper");
    assert_eq!(ask(&mut ledger, service(1, 0), 35), impatient);
    assert!(ask(&mut ledger, attempts(2), 35).is_ok(), "each subject has its own count");
    assert_eq!(ask(&mut ledger, service(1, 0), 44), impatient, "a denied request continues the count");

    let mut suspended = ledger.clone();
    suspended.set_serving(false, at(45));
    assert!(ask(&mut suspended, service(1, 0), 45).is_ok());
    assert!(ask(&mut ledger, service(1, 0), 54).is_ok(), "a pause of 10 s restarts the count");
}

#[test]
fn requests_for_attempts_count_as_one_outage_until_they_pause_for_a_fence() {
    let mut ledger = ledger(2);
    ledger.set_serving(true, at(0));
    for (second, is_promised) in [(0, true), (12, true), (24, false), (53, false), (83, true)] {
        ledger.prune(at(second));
        assert_eq!(ask(&mut ledger, attempts(2), second).is_ok(), is_promised, "at {second} s");
    }
    assert!(ledger.is_active(at(92)) && !ledger.is_active(at(93)));
}

#[test]
fn a_newer_configuration_denies_only_services() {
    let mut ledger = ledger(2);
    ledger.set_revision(5);
    assert_eq!(ask(&mut ledger, service(1, 4), 0), denied("n1 has a newer cluster configuration"));
    for subject in [service(1, 5), service(1, 6), attempts(2)] {
        assert!(ask(&mut ledger, subject, 0).is_ok());
    }
}

#[test]
fn a_promise_under_an_older_configuration_delays_every_service() {
    let (mut ledger, other) = (ledger(2), "other".parse().unwrap());
    for subject in [service(1, 5), attempts(2)] {
        assert!(ask(&mut ledger, subject, 0).is_ok());
    }
    assert_eq!(ledger.clone().claim(&other, at(1)), Ok(at(1)));
    ledger.set_revision(7);
    assert_eq!(ledger.claim(&other, at(1)), Err(Blocked::Promised(at(2))));
    assert_eq!(ledger.claim(&other, at(2)), Ok(at(4)));
}

#[test]
fn no_address_is_free_until_the_grace_after_older_or_unknown_promises() {
    let mut ledger = ledger(2);
    ledger.set_revision(5);
    assert!(ask(&mut ledger, service(1, 5), 0).is_ok() && ask(&mut ledger, attempts(2), 1).is_ok());
    ledger.set_revision(5);
    assert_eq!(ledger.addresses_free_at(), Instant::default(), "the configuration is unchanged");
    ledger.set_revision(6);
    assert_eq!(ledger.addresses_free_at(), at(4));
    assert!(ask(&mut ledger, service(1, 6), 3).is_ok());
    assert_eq!(ledger.addresses_free_at(), at(4), "a promise under the new configuration covers one service");
    ledger.assume_promises(Duration::from_secs(30), at(10));
    assert_eq!(ledger.addresses_free_at(), at(14));
}

#[test]
fn the_attempts_of_a_replaced_cluster_delay_abandonment_but_no_service_or_admission() {
    let (mut ledger, fence) = (ledger(1), Duration::from_secs(30));
    ledger.assume_restore(fence, at(0));
    assert_eq!(ledger.may_give_up(&node(2), INCARNATION, at(30)), Err(Blocked::Promised(at(31))));
    assert_eq!(ledger.claim(&web(), at(0)), Ok(at(0)));
    assert_eq!((ledger.admits_at(fence), ledger.bound_until()), (Instant::default(), at(31)));
    assert_eq!(ledger.admits_at(fence / 2), at(31), "a node with a shorter fence would not wait long enough");
    assert!(ask(&mut ledger, attempts(2), 1).is_ok());
    assert_eq!(ledger.admits_at(fence), at(32), "its own promises delay admissions");
}

#[test]
fn a_rollback_or_another_cluster_denies_everything() {
    let mut ledger = ledger(1);
    let foreign = PromiseRequest { cluster: ClusterId::from_u128(2), ..request(&ledger, attempts(2)) };
    assert_eq!(ledger.promise(&foreign, at(0)).answers, [denied("n1 belongs to another cluster")]);

    ledger.set_rolled_back(true);
    for subject in [service(1, 0), attempts(2)] {
        assert_eq!(ask(&mut ledger, subject, 0), denied("n1 has detected a rollback"));
    }
    assert_eq!(ledger.renew_alone(at(0)), None);
    assert_eq!(ledger.bound_until(), Instant::default());
}

#[test]
fn the_holder_with_the_earlier_term_is_superseded() {
    // (this node's term, the requester's term and revision, the requester is superseded, this node is superseded)
    let rows = [
        (Some(5), 4, 2, true, false),
        (Some(5), 6, 2, false, true),
        (None, 4, 2, false, false),
        // The term of the node with the older configuration may belong to a service that was removed since.
        (Some(5), 4, 1, false, false),
        (Some(5), 6, 1, false, false),
        (Some(5), 4, 3, false, false),
        (Some(5), 6, 3, false, true),
    ];
    for (own, term, revision, requester, this) in rows {
        let mut ledger = ledger(2);
        ledger.set_revision(2);
        ledger.claim(&web(), at(0)).unwrap();
        if let Some(own) = own {
            ledger.claimed(&web(), own);
        }
        let denial = ask(&mut ledger, service(term, revision), 0).unwrap_err();
        assert_eq!(
            (denial.is_superseded, ledger.is_superseded(&web())),
            (requester, this),
            "{own:?} {term} {revision}"
        );
        ledger.unclaim(&web());
        assert!(ask(&mut ledger, service(term, 2), 0).is_ok() && !ledger.is_superseded(&web()));
    }
}

#[test]
fn a_former_leader_promises_the_attempts_that_it_has_not_abandoned() {
    let mut ledger = ledger(3);
    for number in [1, 2] {
        ledger.give_up(&node(2), INCARNATION, &[attempt(number)], at(0)).unwrap();
    }
    for (running, is_promised) in [(&[][..], true), (&[3], true), (&[1], false), (&[3, 2], false)] {
        let listed = Some(running.iter().copied().map(attempt).collect());
        let request = PromiseRequest { attempts: listed, ..request(&ledger, attempts(2)) };
        assert_eq!(ledger.promise(&request, at(1)).answers[0].is_ok(), is_promised, "{running:?}");
    }
}

#[test]
fn abandoned_attempts_are_denied_until_the_holder_is_reconciled_or_an_hour_has_passed() {
    let mut ledger = ledger(3);
    for holder in [2, 3] {
        ledger.give_up(&node(holder), INCARNATION, &[attempt(1)], at(0)).unwrap();
    }
    ledger.reconciled(&node(2));
    ledger.prune(at(3_599));
    assert!(ask(&mut ledger, attempts(2), 3_599).is_ok());
    assert_eq!(ask(&mut ledger, attempts(3), 3_599), denied("n1 has abandoned the attempts"));
    ledger.prune(at(3_600));
    assert!(ask(&mut ledger, attempts(3), 3_600).is_ok());
}

#[test]
fn a_node_that_is_alone_keeps_the_attempts_of_its_running_daemon() {
    let mut alone = ledger(1);
    assert!(alone.may_give_up(&node(1), INCARNATION, at(0)).is_err());
    assert_eq!(alone.may_give_up(&node(1), Incarnation::from_u128(2), at(0)), Ok(()));
    assert_eq!(alone.renew_alone(at(0)), Some(at(30)));
    assert_eq!(alone.bound_until(), at(31), "a new node has to wait for the renewal");
    assert_eq!(ledger(2).renew_alone(at(0)), None);
}

#[test]
fn the_roster_and_the_number_of_subjects_are_limited() {
    assert!(ask(&mut ledger(ROSTER_MAX), attempts(2), 0).is_ok());
    let too_many = denied("n1 has too many nodes on its roster");
    assert_eq!(ask(&mut ledger(ROSTER_MAX + 1), attempts(2), 0), too_many);

    let mut ledger = ledger(2);
    let flood =
        PromiseRequest { subjects: (0..=16_384).map(attempts).collect(), ..request(&ledger, attempts(0)) };
    let mut answers = ledger.promise(&flood, at(0)).answers;
    assert_eq!(answers.pop(), Some(denied("n1 has too many promises in force")));
    assert!(answers.iter().all(Result::is_ok));
    assert!(ask(&mut ledger, attempts(2), 1).is_ok(), "a renewal needs no room");
    ledger.prune(at(60));
    assert!(ask(&mut ledger, service(1, 0), 60).is_ok());
}

#[test]
fn a_round_yields_the_shortest_promise_or_the_most_important_denial() {
    let superseded = Denial { reason: "taken".to_owned(), is_superseded: true };
    let response = |answers| {
        Ok(PromiseResponse {
            node: node(1),
            is_serving: false,
            unasked: Default::default(),
            has_same_roster: false,
            answers,
        })
    };
    let responses = [
        response(vec![Ok(30_000), denied("busy"), Ok(2_000)]),
        response(vec![Ok(6_000), Err(superseded.clone())]),
    ];
    let incomplete = denied("a response was incomplete").unwrap_err();
    assert_eq!(conclude(at(0), 3, &responses, 2), [Ok(at(6)), Err(superseded), Err(incomplete)]);
}

#[test]
fn a_request_to_an_earlier_identity_is_denied() {
    let mut ledger = ledger(2);
    let outdated = request(&ledger, attempts(2));
    ledger.set_roster(Some((CLUSTER, [(node(1), peer(1)), (node(2), peer(8))].into())));
    let response = ledger.promise(&outdated, at(0));
    assert_eq!(response.answers, [denied("n1 has a different roster")]);
    assert_eq!(response.unasked, [(node(2), peer(8))].into());
}

#[test]
fn a_digest_replaces_the_list_only_if_it_is_that_of_the_same_roster() {
    let mut ledger = ledger(9);
    let same = ledger.roster().unwrap().1.clone();
    let changed = |change: fn(&mut Peers)| {
        let mut peers = same.clone();
        change(&mut peers);
        peers
    };
    let others = [
        changed(|peers| drop(peers.insert(node(10), peer(1)))),
        changed(|peers| drop(peers.insert(node(9), peer(2)))),
        changed(|peers| peers.get_mut(&node(9)).unwrap().address.push('x')),
        changed(|peers| drop(peers.remove(&node(9)).map(|peer| peers.insert(node(10), peer)))),
    ];
    let listed = request(&ledger, attempts(2));
    let short = |peers| PromiseRequest { asked: [].into(), digest: digest(peers), ..listed.clone() };
    for peers in &others {
        let response = ledger.promise(&short(peers), at(0));
        assert!(!response.has_same_roster && response.unasked.is_empty());
        assert_eq!(response.answers, [denied("n1 has a different roster")]);
    }
    // This is the request as release 0.4 decodes it.
    let response = ledger.promise(&PromiseRequest { digest: None, ..short(&same) }, at(0));
    assert_eq!(response.answers, [denied("n1 has a different roster")]);
    assert!(!ledger.is_active(at(0)));

    let response = ledger.promise(&short(&same), at(0));
    assert!(response.has_same_roster);
    assert_eq!(response.answers, [Ok(30_000)]);

    ledger.set_roster(None);
    assert!(!ledger.promise(&short(&same), at(0)).has_same_roster);
}

#[test]
fn the_digest_is_stable_and_small_rosters_have_none() {
    assert_eq!(digest(&ledger(8).roster().unwrap().1), None);
    assert_eq!(digest(&ledger(9).roster().unwrap().1), Some(0xb456_fc10_b2e6_a2f2_a254_43eb_4deb_44e7));
}
