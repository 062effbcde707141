//! Schedules whose runs do not start are reported with their cause, and normal delays are not.

use proto::ScheduleId;
use proto::operate::{Annotation, OperateOrder};
use proto::placement::Placing;
use proto::runner::{Capacity, NodeFault};
use proto::schedule::{Overlap, ScheduleName, ScheduleOrder, ScheduleSpec};
use proto::status::LogStatus;
use proto::task::{Rules, TaskSpec};
use schedules::StallCause;
use task_engine::testing::capacity;

use super::Cluster;
use crate::core::Gauges;

const EVERY_SECOND: &str = "* * * * * *";

fn name() -> ScheduleName {
    "backup".parse().expect("valid")
}

fn cluster() -> Cluster {
    let backup = Capacity { users: Some(vec![]), ..capacity(1, &["a", "exec"], &[("role", "backup")]) };
    Cluster::new([backup, Capacity { users: Some(vec![]), ..capacity(1, &["b"], &[]) }])
}

fn task(rules: Rules) -> TaskSpec {
    TaskSpec { rules: Some(Box::new(rules)), ..TaskSpec::new("a", vec![]) }
}

fn requiring(role: &str) -> TaskSpec {
    TaskSpec { labels: [("role".to_owned(), role.to_owned())].into(), ..task(Rules::default()) }
}

fn order(cluster: &mut Cluster, order: ScheduleOrder) {
    cluster.core.schedule_order(cluster.now(), order, &mut 1_000_000).expect("valid");
}

fn add(cluster: &mut Cluster, cron: &str, overlap: Overlap, task: TaskSpec) {
    let spec = Box::new(ScheduleSpec { overlap, ..ScheduleSpec::new(cron, task) });
    order(cluster, ScheduleOrder::Add { name: name(), id: ScheduleId::from_u128(1), spec, replace: true });
}

fn operate(cluster: &mut Cluster, order: OperateOrder) {
    cluster.core.operate(cluster.now(), order).expect("valid");
}

fn gauges(cluster: &Cluster) -> Gauges {
    let log =
        LogStatus { bytes: 0, live_bytes: 0, budget_bytes: 0, segments: 0, limit: None, key_bytes: None };
    cluster.core.gauges(cluster.now(), log)
}

/// Returns the reported cause, after checking that the metrics, the status and the schedule's view agree.
fn stall(cluster: &Cluster) -> Option<(StallCause, String)> {
    let cause = gauges(cluster).stalled_schedules.pop().map(|(_, cause)| cause);
    let work = cluster.core.operations(cluster.now()).stalled_work.unwrap_or_default();
    assert_eq!(work.schedules, u64::from(cause.is_some()), "{work:?}");
    let (cause, finding) = (cause?, &work.first_schedules[&name()]);
    let trouble =
        cluster.core.schedule_view(cluster.now(), &name()).expect("exists").trouble.expect("stalled");
    assert!(
        trouble.contains(&finding.problem) && trouble.contains(finding.remedy.as_deref().expect("a remedy"))
    );
    Some((cause, trouble))
}

#[track_caller]
fn assert_stalled(cluster: &Cluster, cause: StallCause, text: &str) {
    let found = stall(cluster);
    assert!(
        found.as_ref().is_some_and(|found| found.0 == cause && found.1.contains(text)),
        "{text}: {found:?}"
    );
}

fn finish_all(cluster: &mut Cluster) {
    let attempts: Vec<_> = cluster.core.engine.attempts().iter().map(|(attempt, _)| attempt).collect();
    attempts.into_iter().for_each(|attempt| cluster.end(attempt));
}

#[test]
fn unmet_requirements_are_reported_within_20_s_under_every_overlap_policy() {
    let wide = Some(Box::new(Placing { slots: 2, ..Placing::default() }));
    let mut expiring = requiring("old");
    expiring.rules.get_or_insert_default().queue_timeout_ms = Some(100);
    let rows = [
        (requiring("old"), "matches role=old"),
        (expiring, "matches role=old"),
        (task(Rules { placing: wide, ..Rules::default() }), "needs 2 slots"),
        (TaskSpec::new("exec", br#"{"argv": ["id"], "user": "eve"}"#.to_vec()), "user \"eve\""),
    ];
    for (spec, text) in rows {
        for overlap in [Overlap::Allow, Overlap::Forbid, Overlap::Replace] {
            let mut cluster = cluster();
            add(&mut cluster, EVERY_SECOND, overlap, spec.clone());
            cluster.pass(14_000);
            assert_eq!(stall(&cluster), None);
            cluster.pass(4_000);
            assert_stalled(&cluster, StallCause::NoNode, text);
            // Ten finished runs are retained.
            assert!(gauges(&cluster).since_success[0].1 >= 10, "{text}, {overlap}");
        }
    }
}

#[test]
fn an_unavailable_node_is_reported_unless_it_returns_soon() {
    type Fault = fn(&mut Cluster, bool);
    let rows: [(Fault, &str); 5] = [
        (|cluster, on| (cluster.nodes[0].member = !on, cluster.members()).1, "start a node"),
        (|cluster, on| cluster.nodes[0].silent = on, "cannot dispatch to the eligible nodes (n0)"),
        (
            |cluster, on| cluster.nodes[0].capacity.kinds = vec![if on { "c" } else { "a" }.to_owned()],
            "kind \"a\"",
        ),
        (
            |cluster, on| {
                let fault =
                    NodeFault { words: "has a full disk".to_owned(), remedy: String::new(), since_ms: 0 };
                let capacity = &mut cluster.nodes[0].capacity;
                (capacity.draining, capacity.fault) = (on, on.then_some(fault));
            },
            "n0 has a full disk",
        ),
        (
            |cluster, on| {
                let (node, said) = (cluster.nodes[0].id.clone(), Annotation::default());
                let drain =
                    OperateOrder::Drain { node: node.clone(), deadline_in_ms: None, absent: false, said };
                operate(cluster, if on { drain } else { OperateOrder::Undrain { node } });
            },
            "taskd node undrain n0",
        ),
    ];
    for (fault, text) in rows {
        let mut cluster = cluster();
        add(&mut cluster, EVERY_SECOND, Overlap::Allow, requiring("backup"));
        for (ms, reported) in [(12_000, false), (12_000, false), (19_500, true)] {
            fault(&mut cluster, true);
            cluster.pass(ms);
            if reported {
                assert_stalled(&cluster, StallCause::NoNode, text);
            } else {
                assert_eq!(stall(&cluster), None, "{text}");
            }
            fault(&mut cluster, false);
            cluster.pass(1_000);
            assert_eq!(stall(&cluster), None, "{text}");
        }
    }
}

#[test]
fn an_announced_restart_is_not_reported_until_its_time_is_over() {
    let mut cluster = cluster();
    add(&mut cluster, EVERY_SECOND, Overlap::Forbid, requiring("backup"));
    let fence_after = std::time::Duration::from_secs(10);
    cluster.core.engine.internals().reconfigure(|settings| settings.fence_after = fence_after);
    let node = cluster.nodes[0].id.clone();
    cluster.core.engine.granted_fence(cluster.now(), &node, Some(30_000));
    cluster.nodes[0].member = false;
    cluster.members();
    cluster.pass(40_000);
    assert_eq!(stall(&cluster), None);
    cluster.pass(20_000);
    assert_stalled(&cluster, StallCause::NoNode, "start a node");
}

#[test]
fn a_pause_a_new_leader_and_a_schedule_that_is_not_due_are_not_reported() {
    let mut cluster = cluster();
    add(&mut cluster, "@yearly", Overlap::Allow, requiring("old"));
    cluster.pass(20_000);
    assert_eq!(stall(&cluster), None);
    add(&mut cluster, EVERY_SECOND, Overlap::Allow, requiring("old"));
    let interruptions: [fn(&mut Cluster); 3] = [
        Cluster::change_leader,
        |cluster| {
            order(cluster, ScheduleOrder::Pause(name()));
            cluster.pass(20_000);
            assert_eq!(stall(cluster), None);
            order(cluster, ScheduleOrder::Resume(name()));
        },
        |cluster| {
            operate(cluster, OperateOrder::Pause { said: Annotation::default() });
            cluster.pass(20_000);
            assert_eq!(stall(cluster), None);
            operate(cluster, OperateOrder::Resume);
        },
    ];
    for interrupt in interruptions {
        cluster.pass(18_000);
        assert_stalled(&cluster, StallCause::NoNode, "role=old");
        interrupt(&mut cluster);
        cluster.pass(5_000);
        assert_eq!(stall(&cluster), None);
    }
}

#[test]
fn old_runs_of_a_corrected_schedule_stall_it_only_if_they_block_its_ticks() {
    for (overlap, blocks) in [(Overlap::Allow, false), (Overlap::Forbid, true)] {
        let mut cluster = cluster();
        add(&mut cluster, "*/10 * * * * *", overlap, requiring("old"));
        cluster.pass(30_000);
        add(&mut cluster, "*/10 * * * * *", overlap, requiring("backup"));
        for _ in 0..35 {
            cluster.pass(10_000);
            finish_all(&mut cluster);
        }
        assert_eq!(stall(&cluster).is_some(), blocks, "{overlap}");
    }
}

#[test]
fn a_busy_cluster_is_reported_only_if_runs_expire_or_none_starts_for_minutes() {
    let expiring = task(Rules { queue_timeout_ms: Some(500), ..Rules::default() });
    let rows = [
        (Overlap::Allow, expiring, 10_000, StallCause::Expired),
        (Overlap::Replace, task(Rules::default()), 10_000, StallCause::Expired),
        (Overlap::Allow, task(Rules::default()), 290_000, StallCause::Waiting),
        (Overlap::Forbid, task(Rules::default()), 290_000, StallCause::Waiting),
    ];
    for (overlap, spec, quiet_ms, cause) in rows {
        let mut cluster = cluster();
        cluster.submit(task(Rules::default()));
        add(&mut cluster, "*/5 * * * * *", overlap, spec);
        cluster.pass(quiet_ms);
        assert_eq!(stall(&cluster), None, "{overlap}");
        cluster.pass(35_000);
        assert_stalled(&cluster, cause, "slot");
        finish_all(&mut cluster);
        cluster.pass(6_000);
        assert_eq!(stall(&cluster), None, "a run has started under {overlap}");
    }
}

#[test]
fn a_run_counts_as_hung_once_it_takes_much_longer_than_expected() {
    let mut cluster = cluster();
    add(&mut cluster, "* * * * *", Overlap::Forbid, task(Rules::default()));
    let id = proto::TaskId::from_u128(5 << 64);
    order(&mut cluster, ScheduleOrder::Trigger { name: name(), task: id });
    cluster.pass(290_000);
    assert_eq!((stall(&cluster), gauges(&cluster).since_success[0].1), (None, 4));
    cluster.pass(30_000);
    assert_stalled(&cluster, StallCause::Hung, &format!("taskd task cancel {id}"));
    finish_all(&mut cluster);
    cluster.pass(900_000);
    assert_eq!(stall(&cluster), None, "the last success took 320 s");
    cluster.pass(140_000);
    assert_stalled(&cluster, StallCause::Hung, "runs were skipped");
}

#[test]
fn ticks_without_room_in_the_queue_are_reported() {
    let mut cluster = cluster();
    add(&mut cluster, EVERY_SECOND, Overlap::Allow, task(Rules::default()));
    cluster.core.engine.internals().settings.queue_tasks_max = 0;
    cluster.pass(50_000);
    assert_eq!(stall(&cluster), None);
    cluster.pass(15_000);
    assert_stalled(&cluster, StallCause::NoTask, "the queue is full");
}

#[test]
fn tasks_without_a_node_are_counted_in_the_background_and_stall_no_schedule() {
    let mut cluster = cluster();
    // More classes than one tick examines, with two tasks each; and tasks that only lack a slot.
    (0..600).for_each(|n| cluster.submit(requiring(&(n / 2).to_string())));
    (0..3).for_each(|_| cluster.submit(requiring("backup")));
    cluster.pass(10_000);
    assert_eq!(cluster.core.operations(cluster.now()).stalled_work, None);
    cluster.pass(6_000);
    let work = cluster.core.operations(cluster.now()).stalled_work.expect("reported");
    assert_eq!((work.schedules, work.tasks, gauges(&cluster).tasks_without_node), (0, 600, 600));
    assert!(work.first_task.is_some_and(|cause| cause.problem.ends_with("matches role=0")));
    assert_eq!(gauges(&cluster).queue_oldest.as_secs(), 16);
}
