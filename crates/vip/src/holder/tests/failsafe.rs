//! Claims, promises and resumed tenures.

use coord::LeaseState;
use promises::{Ledger, SharedLedger, Standing};
use proto::failsafe::{Denial, Peer, PromiseRequest, Subject};
use proto::vip::{LocalPhase, ServiceName};
use proto::{ClusterId, Incarnation};

use super::*;

const CLUSTER: ClusterId = ClusterId::from_u128(1);

fn web() -> ServiceName {
    "web".parse().expect("a valid name")
}

/// Returns the ledger of the admitted node n1, and settings that use it.
fn admitted() -> (SharedLedger, Settings) {
    let (fence, incarnation) = (Duration::from_secs(30), Incarnation::from_u128(1));
    let mut ledger = Ledger::new(promises::Settings {
        node: node("n1"),
        incarnation,
        fence,
        drift: GRACE,
        leader_promise: fence,
    });
    ledger.set_roster(Some((CLUSTER, [(node("n1"), Peer { address: String::new(), identity: 0 })].into())));
    ledger.set_standing(Standing::Admitted);
    let ledger = SharedLedger::new(ledger);
    (ledger.clone(), Settings { ledger: Some(ServiceLedger::new(ledger, web())), ..settings() })
}

/// Returns true if n1 promises the service to another holder with this term.
fn promises(ledger: &SharedLedger, term: i32, ms: u64) -> bool {
    let subjects = vec![Subject::Service { name: web(), term, revision: 0 }];
    let request = PromiseRequest {
        cluster: CLUSTER,
        asked: [(node("n1"), 0)].into(),
        digest: None,
        is_binding: true,
        subjects,
        attempts: None,
    };
    ledger.lock().promise(&request, at(ms)).answers[0].is_ok()
}

fn answer(core: &Core, answer: Result<Instant, Denial>) -> Event {
    Event::Promised(core.wanted_promise().expect("the core requests promises").tenure, answer)
}

/// Returns a holder that has lost its session at 11 s, and has a promise until 12.5 s.
fn detached() -> (SharedLedger, Core) {
    let (ledger, settings) = admitted();
    let mut core = holding_with(settings);
    core.step(Event::Connected(false), at(10_500));
    core.step(answer(&core, Ok(at(12_500))), at(10_510));
    let effects = core.step(Event::Session(None), at(11_000));
    assert!(effects.contains(&Effect::Put { grace: GRACE }), "the lease no longer covers the lifetime");
    assert_eq!((core.phase(at(11_000)), core.note()), (LocalPhase::Held, Some(FAILSAFE_HOLDING)));
    (ledger, core)
}

#[test]
fn a_promise_delays_the_take_and_the_addresses_even_if_the_term_is_free() {
    let (ledger, settings) = admitted();
    let mut core = first_in_line(settings);
    assert!(promises(&ledger, 1, 9_000));
    assert_eq!(core.step(Event::Holder(None), at(10_000)), []);
    assert_eq!((core.wake(), core.note()), (Some(at(11_000)), Some(FAILSAFE_PROMISED)));
    let take = ticket(&core.step(Event::Tick, at(11_000)));
    assert!(!promises(&ledger, 1, 11_000), "the service is claimed");
    let record = ticket(&core.step(Event::Taken(take, Ok(taken())), at(11_010)));
    core.step(Event::Recorded(record, Ok(())), at(11_020));
    let probe = ticket(&core.step(Event::Tick, at(12_920)));
    assert_eq!(core.step(Event::Probed(probe, Ok(None)), at(12_999)), []);
    assert_eq!(core.step(Event::Tick, at(13_000)), [Effect::Put { grace: GRACE }]);
}

#[test]
fn an_address_that_moves_to_a_held_service_waits_for_promises_made_to_its_previous_holder() {
    let (ledger, settings) = admitted();
    let mut core = holding_with(settings);
    // The promise may be for the service that had the address before.
    ledger.lock().assume_promises(Duration::from_secs(30), at(10_100));
    let mut effects = core.step(Event::Redefined, at(10_100));
    for ms in (10_100..=14_100).step_by(10) {
        while let Some(effect) = effects.pop() {
            effects.extend(match effect {
                Effect::Remove => core.step(Event::Removed(Ok(())), at(ms)),
                Effect::Record(ticket) => core.step(Event::Recorded(ticket, Ok(())), at(ms)),
                Effect::Probe(ticket) => core.step(Event::Probed(ticket, Ok(None)), at(ms)),
                Effect::Put { .. } => {
                    return assert_eq!(ms, 14_100, "the promise lasts 2 s, and its addresses 2 s more");
                }
                _ => Vec::new(),
            });
        }
        effects = core.step(Event::Tick, at(ms + 10));
    }
    panic!("the addresses were never added");
}

#[test]
fn a_better_node_has_its_turn_after_the_last_promise() {
    let (ledger, settings) = admitted();
    let mut core = first_in_line(Settings { me: node("n2"), ..settings });
    assert!(promises(&ledger, 1, 9_000));
    core.step(Event::Holder(None), at(9_000));
    assert_eq!(core.step(Event::Tick, at(9_300)), []);
    assert!(promises(&ledger, 1, 9_300));
    assert_eq!((core.step(Event::Tick, at(11_300)), core.wake()), (vec![], Some(at(11_600))));
    assert!(matches!(core.step(Event::Tick, at(11_600))[..], [Effect::Take { .. }]));
}

#[test]
fn only_an_admitted_node_takes_a_service_and_only_a_pending_one_is_unfit() {
    for (standing, is_unfit) in [(Standing::Unknown, false), (Standing::Pending, true)] {
        let (ledger, settings) = admitted();
        ledger.lock().set_standing(standing);
        let mut core = first_in_line(settings);
        assert_eq!(core.step(Event::Holder(None), at(10_000)), []);
        assert_eq!(core.unhealthy().is_some_and(|why| why.contains("failsafe roster")), is_unfit);
        ledger.lock().set_standing(Standing::Admitted);
        let effects = core.step(Event::Tick, core.wake().expect("the core polls its standing"));
        assert!(matches!(effects[..], [Effect::Take { .. }]), "{effects:?}");
    }
}

#[test]
fn a_detached_tenure_ends_and_keeps_its_claim_until_the_addresses_are_gone() {
    type Cause = fn(&SharedLedger, &Core) -> Event;
    let causes: [(u64, Cause); 7] = [
        (11_100, |_, _| Event::Stop),
        (11_100, |_, _| Event::Assigned(None)),
        (11_100, |_, _| Event::Term(Some((4, Term::Unknown)))),
        (11_100, |_, core| answer(core, Err(Denial { reason: String::new(), is_superseded: true }))),
        (11_100, |ledger, _| {
            assert!(!promises(ledger, 4, 11_100));
            Event::Tick
        }),
        (11_100, |ledger, _| {
            ledger.lock().set_roster(None);
            Event::Tick
        }),
        (911_000, |_, core| answer(core, Ok(at(913_000)))),
    ];
    for (row, (ms, cause)) in causes.into_iter().enumerate() {
        let (ledger, mut core) = detached();
        let roster = ledger.lock().roster().cloned();
        let effects = core.step(cause(&ledger, &core), at(ms));
        assert!(core.wanted_promise().is_none() && !core.may_announce(), "row {row}");
        ledger.lock().set_roster(roster);
        if !effects.contains(&Effect::Removed) {
            assert!(effects.contains(&Effect::Remove) && !promises(&ledger, 1, ms), "row {row}");
            core.step(Event::Removed(Ok(())), at(ms));
        }
        assert!(core.phase(at(ms)) == LocalPhase::Idle && promises(&ledger, 1, ms), "row {row}");
    }
}

#[test]
fn a_failed_check_removes_the_addresses_until_it_passes_and_releases_only_with_a_lease() {
    let unfit = || Event::Health(Some("a check fails".to_owned()));
    let (_, mut core) = detached();
    assert!(core.step(unfit(), at(11_100)).contains(&Effect::Remove));
    core.step(Event::Removed(Ok(())), at(11_100));
    assert_eq!((core.phase(at(11_100)), core.wanted_promise()), (LocalPhase::Waiting, None));

    assert_eq!(core.step(Event::Health(None), at(20_000)), []);
    let probe = ticket(&core.step(answer(&core, Ok(at(22_000))), at(20_010)));
    assert_eq!(core.step(Event::Probed(probe, Ok(None)), at(20_090)), [Effect::Put { grace: GRACE }]);

    core.step(unfit(), at(20_100));
    let resume = ticket(&core.step(Event::Session(Some(2)), at(30_000)));
    let resumed = Taken { term_version: 4, sent: at(30_000), ..taken() };
    let effects = core.step(Event::Taken(resume, Ok(resumed)), at(30_010));
    assert!(matches!(effects[..], [.., Effect::Release { term_version: 4, free: true, .. }]), "{effects:?}");
}

/// Promises the service at `ms`, completes the record and the probe that follow, and returns true if the core adds the addresses.
fn adds_when_promised(core: &mut Core, ms: u64, must_record: bool) -> bool {
    let effects = core.step(answer(core, Ok(at(ms + 2_000))), at(ms));
    let probe = ticket(&only(&effects, |effect| matches!(effect, Effect::Probe(_))));
    let mut last = core.step(Event::Probed(probe, Ok(None)), at(ms + 80));
    if must_record {
        assert_eq!(last, [], "the addresses are not on disk yet");
        let record = ticket(&only(&effects, |effect| matches!(effect, Effect::Record(_))));
        last = core.step(Event::Recorded(record, Ok(())), at(ms + 90));
    }
    last == [Effect::Put { grace: GRACE }]
}

#[test]
fn a_recreated_interface_gets_its_addresses_back_even_if_a_write_noticed_the_loss_first() {
    let (ledger, settings) = admitted();
    let mut disconnected = holding_with(settings);
    disconnected.step(Event::Connected(false), at(10_500));
    for (ledger, mut core) in [(ledger, disconnected), detached()] {
        let end = PutEnd::Rejected("interface eth1 not found".to_owned());
        core.step(Event::Put(PutDone { written: Some((at(11_100), 1)), end }), at(11_100));
        core.step(Event::Removed(Ok(())), at(11_100));
        core.step(Event::Health(Some("interface eth1 not found".to_owned())), at(11_110));
        core.step(Event::Session(None), at(11_500));
        assert!(core.wanted_promise().is_none() && !promises(&ledger, 1, 11_500), "the claim remains");
        for event in [Event::Redefined, Event::LinkUp, Event::Health(None)] {
            core.step(event, at(13_000));
        }
        assert!(adds_when_promised(&mut core, 13_010, true));
    }
}

#[test]
fn a_local_failure_without_a_lease_is_retried_after_the_backoff() {
    type Failure = fn(&mut Core) -> Event;
    let failures: [(Failure, bool); 2] = [
        (|_| Event::Put(PutDone { written: None, end: PutEnd::Rejected("no memory".to_owned()) }), false),
        (
            |core| {
                let effects = core.step(Event::Redefined, at(11_100));
                let record = ticket(&only(&effects, |effect| matches!(effect, Effect::Record(_))));
                Event::Recorded(record, Err("the disk is full".to_owned()))
            },
            true,
        ),
    ];
    for (failure, must_record) in failures {
        let (_, mut core) = detached();
        let event = failure(&mut core);
        core.step(event, at(11_100));
        core.step(Event::Removed(Ok(())), at(11_100));
        core.step(Event::Tick, at(16_099));
        assert_eq!((core.phase(at(16_099)), core.wanted_promise()), (LocalPhase::Waiting, None));
        core.step(Event::Tick, at(16_100));
        assert!(adds_when_promised(&mut core, 16_110, must_record));
    }
}

#[test]
fn a_lost_response_and_stale_events_do_not_end_a_resumed_tenure() {
    let (_, mut core) = detached();
    let stale_denial = answer(&core, Err(Denial { reason: String::new(), is_superseded: true }));
    let first = ticket(&core.step(Event::Session(Some(2)), at(11_100)));
    core.step(Event::Lease(LeaseState::Lost { reason: "the session expired".to_owned() }), at(11_100));
    core.step(Event::Taken(first, Err(WriteFailure::Failed("no response".to_owned()))), at(11_200));
    let own = Term::Held { node: node("n1"), take: taken().take, grace: GRACE };
    core.step(Event::Term(Some((4, own))), at(11_210));
    let second = ticket(&core.step(Event::Tick, at(11_400)));
    core.step(Event::Taken(second, Ok(Taken { term_version: 5, sent: at(11_400), ..taken() })), at(11_410));
    for event in
        [stale_denial, Event::Taken(first, Err(WriteFailure::Stale(String::new()))), Event::Holder(None)]
    {
        assert_eq!(core.step(event, at(12_600)), []);
    }
    assert!(core.may_announce() && core.wanted_promise().is_none() && core.note().is_none());

    let effects =
        core.step(Event::Lease(LeaseState::Lost { reason: "the term was edited".to_owned() }), at(12_700));
    assert!(effects.contains(&Effect::Remove) && core.wanted_promise().is_none(), "{effects:?}");
}

#[test]
fn a_dormant_tenure_reports_the_denial_and_resumes_only_after_admission() {
    let (ledger, mut core) = detached();
    ledger.lock().set_standing(Standing::Pending);
    let denial = Denial { reason: "n2 is not responding".to_owned(), is_superseded: false };
    core.step(answer(&core, Err(denial)), at(12_400));
    assert_eq!(core.wake(), Some(at(12_500)));
    assert!(core.step(Event::Tick, at(12_500)).contains(&Effect::Remove));
    core.step(Event::Removed(Ok(())), at(12_500));
    assert_eq!(core.note(), Some("cannot keep the addresses in failsafe mode: n2 is not responding"));
    assert_eq!(core.step(Event::Session(Some(2)), at(200_000)), [Effect::DropLease]);
    assert_eq!(core.unhealthy(), None);
    ledger.lock().set_standing(Standing::Admitted);
    assert!(matches!(core.step(Event::Tick, at(200_050))[..], [Effect::Resume(_)]));
}

#[test]
fn a_promised_tenure_that_finds_its_address_in_use_reports_the_conflict() {
    let (_, mut core) = detached();
    core.step(Event::Tick, at(12_500));
    core.step(Event::Removed(Ok(())), at(12_500));
    let probe = ticket(&core.step(answer(&core, Ok(at(22_000))), at(20_010)));
    let foreign = Foreign { address: [192, 0, 2, 1].into(), mac: crate::net::Mac([2, 0, 0, 0, 0, 1]) };
    core.step(Event::Probed(probe, Ok(Some(foreign))), at(20_090));
    assert_eq!(core.phase(at(20_090)), LocalPhase::Blocked);
    assert!(core.note().is_some_and(|note| note.starts_with("address conflict")), "{:?}", core.note());
}

#[test]
fn an_address_that_disappears_at_the_end_of_authority_has_lapsed() {
    let mut leased = holding();
    leased.step(Event::LeaseExtended { sent: at(10_150), remaining: Duration::from_secs(1) }, at(10_200));
    for (mut core, ms) in [(leased, 11_200), (detached().1, 12_500)] {
        let effects = core.step(Event::Vanished("10.0.0.9 from eth0".to_owned()), at(ms));
        assert!(effects.contains(&Effect::Note(Note::Lapsed.to_string())), "{effects:?}");
        assert!(!format!("{effects:?}").contains("another process"), "{effects:?}");
    }
}

#[test]
fn the_later_term_supersedes_across_the_overflow_of_its_version() {
    for (own, other, is_superseded) in [(i32::MAX, i32::MIN, true), (i32::MIN, i32::MAX, false)] {
        let (ledger, _) = admitted();
        ledger.lock().claimed(&web(), own);
        assert!(!promises(&ledger, other, 0));
        assert_eq!(ledger.lock().is_superseded(&web()), is_superseded);
    }
}
