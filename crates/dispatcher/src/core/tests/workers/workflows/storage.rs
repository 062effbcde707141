//! The start time and the arguments that a workflow retains.

use proto::api::{ApiErrorKind, ListFilter};
use proto::level;
use proto::task::{Condition, Dependency};
use proto::workflow::Decision;
use task_engine::testing::levels;

use super::fixture::{
    Shop, cleanup, fail, restart, results, run, signal, step, step_of_bytes, succeed, workflow,
};

#[test]
fn the_time_begins_with_the_first_start() {
    for (level, started_ms) in [(level::FIFTH, 1_000), (level::SIXTH, 16_000)] {
        let mut shop = Shop::with(|settings| settings.levels = levels(level));
        let mut delayed = workflow();
        delayed.rules.get_or_insert_default().delay_ms = Some(15_000);
        let id = shop.submit(delayed);
        shop.pass(20_000);
        assert_eq!(shop.replay().started_ms, Some(started_ms));
        shop.decide(fail(None));
        shop.fail_over();
        shop.retry(id).unwrap();
        assert_eq!(shop.replay().started_ms, Some(started_ms));
    }
}

#[test]
fn successful_steps_discard_large_payloads_once_they_are_archived() {
    for has_archive in [false, true] {
        let mut shop = Shop::with(|settings| settings.archive_backlog_bytes = has_archive.then_some(1 << 30));
        shop.submit(workflow());
        let sizes = [("small", 4_096), ("inline", 4_097), ("entry", 100_000), ("failed", 5_000)];
        let steps = sizes.map(|(name, bytes)| step_of_bytes(name, bytes));
        shop.decide(Decision { discards_payloads: true, ..run(steps.into()) });
        let ids = sizes.map(|(name, _)| shop.start(name).attempt.task);
        sizes[..3].iter().for_each(|(name, _)| shop.succeed(name, "1"));
        shop.fail("failed");
        shop.fail_over();
        if has_archive {
            shop.pass(5_000);
            let batch = shop.leader.core.archive_batch().unwrap().unwrap().batch.response;
            assert_eq!(batch.tasks.iter().map(|it| it.task.spec.payload.len()).sum::<usize>(), 113_193);
            shop.leader.core.engine.batch_archived(shop.leader.now(), batch.id, &[]);
        }
        shop.pass(1_000);
        assert_eq!(
            ids.map(|id| proto::arguments::has_placeholder(&shop.task(id).spec)),
            [false, true, true, false]
        );
        assert!(shop.leader.core.db().required_bytes() < 20_000);
        assert!(!has_archive || shop.leader.core.archive_batch().unwrap().is_none());
        let rows = shop.leader.core.db().list(&ListFilter::default()).unwrap().tasks;
        let previews = ids.map(|id| rows.iter().find(|row| row.id == id).unwrap().preview.clone().unwrap());
        assert_eq!(previews, [(); 4].map(|()| format!("{}…", "1".repeat(119))));
    }
}

#[test]
fn the_history_of_an_open_workflow_can_be_read_without_a_change() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("a"), signal("paid", None)]));
    shop.succeed("a", "1");
    let start = shop.leader.core.next_replay(&id.to_string()).unwrap().response.starts.remove(0);
    assert_eq!((start.payload.as_str(), results(&start.workflow.unwrap()).as_str()), ("[7]", "a=1"));
    shop.signal(id, "paid", "1").unwrap();
    shop.decide(succeed("1"));
    assert_eq!(shop.leader.core.next_replay(&id.to_string()).unwrap_err().kind, ApiErrorKind::Conflict);
}

#[test]
fn the_next_decision_of_a_blocked_or_restarting_workflow_can_be_read() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let mut dependent = workflow();
    dependent.rules.get_or_insert_default().after.push(Dependency { task: id, on: Condition::Success });
    let blocked = shop.submit(dependent);
    let mut decision = restart("[8]", &[]);
    decision.registers.cleanups.push(cleanup("close", false));
    shop.decide(decision);
    assert_eq!(shop.names(), "close");
    for (id, payload, inputs) in [(id, "[8]", 0), (blocked, "[7]", 1)] {
        let start = shop.leader.core.next_replay(&id.to_string()).unwrap().response.starts.remove(0);
        assert_eq!((start.payload.as_str(), start.inputs.len()), (payload, inputs));
        assert!(start.workflow.unwrap().cleanups.is_empty());
    }
}
