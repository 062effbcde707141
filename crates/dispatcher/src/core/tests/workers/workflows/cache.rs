//! Histories that are sent as changes to a worker that retains them.

use proto::worker::WorkerOutcome;
use proto::workflow::{Decision, Replay};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::fixture::{Shop, any, cleanup, decision, fail, name_of, outcomes, run, sleep, step, workflow};

/// Completes a replay from the retained history, as the protocol specifies.
fn merge(retained: Option<Replay>, mut new: Replay) -> Replay {
    let Some(base) = new.base.take() else { return new };
    let mut old = retained.filter(|old| old.cursor == Some(base)).expect("the base is retained");
    old.steps.retain(|step| new.steps.iter().all(|it| it.name != step.name));
    old.steps.append(&mut new.steps);
    old.steps.sort_by_key(|step| step.state.is_none());
    old.values.append(&mut new.values);
    old.cleanups.append(&mut new.cleanups);
    Replay { steps: old.steps, values: old.values, cleanups: old.cleanups, ..new }
}

/// Runs a random workflow, and returns the histories of its decisions with the number of transferred steps.
fn histories(seed: u64, retains: bool) -> (Vec<Replay>, usize) {
    let (mut rng, mut shop) = (StdRng::seed_from_u64(seed), Shop::new());
    let id = shop.submit(workflow());
    let (mut histories, mut transferred) = (Vec::<Replay>::new(), 0);
    for number in 0..60 {
        transferred += shop.replay().steps.len();
        let history = merge(histories.last().cloned(), shop.replay().clone());
        let names = [format!("a{number}"), format!("b{number}")];
        let mut next = decision(names.iter().map(|name| step(name)).collect(), any(&[&names[0]]));
        next.registers.values.insert(format!("value{number}"), "1".to_owned());
        next.registers
            .cleanups
            .extend(rng.random_bool(0.1).then(|| cleanup(&format!("undo{number}"), false)));
        next.cached = history.cursor.clone().filter(|_| retains);
        histories.push(history);
        shop.decide(next);
        if !retains || number % 25 == 24 {
            shop.fail_over();
        }
        let mut others: Vec<_> =
            shop.held.values().map(|it| name_of(it).to_owned()).filter(|it| *it != names[0]).collect();
        others.sort();
        let count = rng.random_range(0..3);
        for name in others.into_iter().sample(&mut rng, count) {
            shop.fail(&name);
        }
        shop.succeed(&names[0], &"1".repeat(1_000));
    }
    // Tasks have other IDs under each leader, and only the order of the sequence numbers matters.
    let steps = histories.iter_mut().flat_map(|history| &mut history.steps);
    steps.for_each(|step| (step.id, step.sequence) = (id, None));
    (histories, transferred)
}

#[test]
fn the_changes_add_up_to_the_history_that_a_new_leader_reads() {
    for seed in 0..3 {
        let ((merged, few), (complete, many)) = (histories(seed, true), histories(seed, false));
        assert_eq!(merged, complete, "seed {seed}");
        assert!(few * 4 < many, "seed {seed}: {few} of {many}");
    }
}

#[test]
fn a_decision_receives_one_step_however_long_the_history_is() {
    let mut shop = Shop::new();
    shop.submit(workflow());
    for number in 0..200 {
        // The timers of Python's asyncio have such names.
        let name = format!("taskd:timer:{number}:charge");
        shop.decide(Decision { cached: shop.replay().cursor.clone(), ..run(vec![sleep(&name, 0)]) });
        if number >= 50 {
            assert_eq!(outcomes(shop.replay()), format!("{name}=succeeded"));
        }
    }
}

#[test]
fn a_miss_a_failure_and_a_retry_are_followed_by_the_whole_history() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let advance = |shop: &mut Shop, name: &str| {
        shop.decide(Decision {
            cached: shop.replay().cursor.clone(),
            seen: Some(7),
            ..run(vec![step(name)])
        });
        shop.succeed(name, &"1".repeat(5_000));
    };
    advance(&mut shop, "a");
    advance(&mut shop, "b");
    assert_eq!((outcomes(shop.replay()).as_str(), shop.replay().seen), ("b=succeeded", Some(7)));
    shop.decide(Decision { seen: Some(7), is_history_missing: true, ..run(Vec::new()) });
    assert_eq!((shop.replay().steps.len(), &shop.replay().base, shop.replay().seen), (2, &None, Some(7)));

    advance(&mut shop, "c");
    shop.end("?", WorkerOutcome::Failed);
    shop.pass(5_000);
    assert_eq!((shop.replay().steps.len(), &shop.replay().base), (3, &None));

    let outdated = shop.replay().cursor.clone();
    shop.decide(Decision { cached: outdated.clone(), ..fail(None) });
    shop.retry(id).unwrap();
    shop.decide(Decision { cached: outdated, ..run(vec![step("d")]) });
    shop.succeed("d", "1");
    assert_eq!((shop.replay().steps.len(), &shop.replay().base), (4, &None));
}
