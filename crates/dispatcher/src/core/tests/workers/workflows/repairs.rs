//! An operator's retries with options, and sleeps that end early.

use proto::job::Resume;
use proto::task::TaskState;
use proto::workflow::Decision;

use super::fixture::{
    Shop, any, cleanup, decision, fail, outcomes, repeated, run, signal, sleep, step, workflow,
};

#[test]
fn a_retry_repeats_the_failures_that_the_code_has_not_handled_despite_later_steps() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("label"), step("insure"), step("optional")]));
    ["label", "insure", "optional"].into_iter().for_each(|name| shop.fail(name));
    shop.decide(run(vec![step("mail")]));
    shop.succeed("mail", "1");
    shop.decide(Decision { unhandled: vec!["label".to_owned(), "insure".to_owned()], ..fail(Some("label")) });
    let plan = shop.resume(id, &Resume { dry_run: true, ..Resume::default() }).unwrap();
    assert_eq!((repeated(&plan), &plan.risk), (vec!["label", "insure"], &None));
    shop.retry(id).unwrap();
    assert_eq!(
        (outcomes(shop.replay()).as_str(), shop.replay().forced),
        ("optional=failed mail=succeeded", false)
    );
}

#[test]
fn a_retry_retains_the_failed_loser_of_a_race_but_repeats_a_failure_that_the_code_has_not_seen() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("pay-a"), step("pay-b"), step("ship"), step("mail")]));
    shop.succeed("pay-b", "1");
    ["pay-a", "ship", "mail"].into_iter().for_each(|name| shop.fail(name));
    shop.decide(Decision { unhandled: vec!["ship".to_owned()], seen: Some(3), ..fail(Some("ship")) });
    let plan = shop.resume(id, &Resume { dry_run: true, ..Resume::default() }).unwrap();
    assert_eq!(repeated(&plan), ["ship", "mail"]);
}

#[test]
fn a_forced_retry_continues_after_a_compensation_and_repeats_a_successful_cleanup_only_on_request() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let mut first = run(vec![step("charge"), step("ship")]);
    first.registers.cleanups.push(cleanup("refund", true));
    shop.decide(first);
    shop.succeed("charge", "1");
    shop.fail("ship");
    shop.decide(run(vec![step("undo")]));
    shop.succeed("undo", "1");
    shop.decide(fail(Some("ship")));
    shop.succeed("refund", "null");
    assert!(shop.retry(id).unwrap_err().contains("--force --dry-run"));

    let forced = |from: &str| Resume { force: true, from: vec![from.to_owned()], ..Resume::default() };
    assert!(shop.resume(id, &forced("chrage")).unwrap_err().contains("has no step"));
    let plan = shop.resume(id, &Resume { dry_run: true, ..forced("charge") }).unwrap();
    assert_eq!(
        (repeated(&plan), plan.risk.as_deref()),
        (vec!["charge", "ship", "undo"], Some("its cleanups have run"))
    );
    assert_eq!(shop.task(id).state(), TaskState::Failed);
    assert_eq!(shop.resume(id, &forced("charge")), Ok(plan));
    shop.fail_over();
    assert_eq!((outcomes(shop.replay()).as_str(), shop.replay().forced), ("", true));
    shop.decide(run(vec![step("ship")]));
    shop.fail("ship");
    shop.decide(fail(Some("ship")));
    assert_eq!(shop.task(id).state(), TaskState::Failed);
    shop.resume(id, &forced("refund")).unwrap();
    shop.decide(fail(None));
    assert_eq!(shop.names(), "refund");
}

#[test]
fn an_operator_ends_exactly_one_sleep() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let wake = |shop: &mut Shop, step| {
        let task = shop.leader.core.wake(shop.leader.now(), &id.to_string(), step);
        shop.settle();
        task.map(|task| task.state).map_err(|error| error.message)
    };
    assert!(wake(&mut shop, None).unwrap_err().contains("is not sleeping"));
    shop.decide(decision(
        vec![sleep("a", 60_000), sleep("b", 2_000), signal("c", Some(60_000))],
        any(&["a", "b"]),
    ));
    assert!(wake(&mut shop, None).unwrap_err().contains("has 2 sleeps"));
    assert!(wake(&mut shop, Some("c")).unwrap_err().contains("is not sleeping in step"));
    assert_eq!(wake(&mut shop, Some("b")), Ok(TaskState::Succeeded));
    assert_eq!(outcomes(shop.replay()), "b=succeeded a c");
    assert_eq!(wake(&mut shop, None), Ok(TaskState::Succeeded));
}
