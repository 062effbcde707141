//! The window of a relay, and the reports of stalled outboxes.

use proto::api::ApiErrorKind;
use proto::level;
use proto::task::{Limit, TaskSpec};
use proto::worker::{RelayReport, WorkerOutcome};
use task_engine::testing::levels;
use task_engine::testing::workers::{KIND, Worker, retried, task};
use task_engine::{LogState, WorkerSync};

use super::fixture::Leader;

fn relay(name: &str, outbox: &str, id: Option<&str>) -> Worker {
    let mut relay = Worker::new(name, 0);
    relay.request.kinds.clear();
    relay.request.relay = Some(Box::new(RelayReport {
        outbox: outbox.to_owned(),
        id: id.map(str::to_owned),
        kinds: vec![KIND.to_owned()],
        ..RelayReport::default()
    }));
    relay
}

fn report(relay: &mut Worker) -> &mut RelayReport {
    relay.request.relay.as_mut().unwrap()
}

/// Returns the runnable tasks and the backlog.
fn window(leader: &mut Leader, relay: &mut Worker) -> (u64, u64) {
    let response = leader.sync(relay);
    (response.runnable.unwrap()[KIND], response.backlog.unwrap()[KIND])
}

fn run_for(leader: &mut Leader, seconds: u32, relays: &mut [&mut Worker]) {
    for _ in 0..seconds {
        for relay in relays.iter_mut() {
            leader.sync(relay);
        }
        leader.pass(1_000);
    }
}

fn problems(leader: &Leader) -> Vec<String> {
    let problems = leader.core.stalled_work(leader.now()).unwrap_or_default().worker_problems;
    problems.into_iter().map(|it| it.problem).filter(|it| it.starts_with("outbox")).collect()
}

fn lags(leader: &Leader) -> Vec<(String, Option<u64>)> {
    leader.core.workers(leader.now(), false).outboxes.into_iter().map(|it| (it.name, it.lag_ms)).collect()
}

fn locked() -> TaskSpec {
    let mut spec = task(&[]);
    spec.rules.as_mut().unwrap().limits.push(Limit { key: "account".to_owned(), max: 1 });
    spec
}

#[test]
fn only_tasks_that_lack_a_slot_count_against_the_window() {
    let (mut leader, mut relay, mut worker) = (Leader::new(), relay("r", "db", None), Worker::new("w", 3));
    let mut failing = retried();
    (failing.retries.backoff_ms, failing.retries.backoff_ms_max) = (3_600_000, 3_600_000);
    let failing = leader.submit(failing);
    leader.submit(task(&[failing]));
    leader.submit(TaskSpec { labels: [("gpu".to_owned(), "yes".to_owned())].into(), ..task(&[]) });
    for _ in 0..3 {
        leader.submit(locked());
    }
    assert_eq!(window(&mut leader, &mut relay), (5, 6), "without a worker, the whole queue counts");

    let starts = leader.starts(&mut worker);
    worker.end(*starts.iter().find(|it| it.task == failing).unwrap(), WorkerOutcome::Failed);
    leader.sync(&mut worker);
    assert_eq!(window(&mut leader, &mut relay), (0, 5));
    for _ in 0..4 {
        leader.submit(task(&[]));
    }
    assert_eq!(leader.starts(&mut worker).len(), 2);
    assert_eq!(window(&mut leader, &mut relay), (2, 7));
}

#[test]
fn all_waiting_tasks_count_in_a_cluster_that_is_half_full() {
    let mut leader = Leader::with(|settings| settings.queue_tasks_max = 10);
    let (mut relay, mut worker) = (relay("r", "db", None), Worker::new("w", 2));
    for _ in 0..5 {
        leader.submit(locked());
    }
    leader.sync(&mut worker);
    assert_eq!(window(&mut leader, &mut relay), (0, 4));
    leader.submit(locked());
    assert_eq!(window(&mut leader, &mut relay), (5, 5));
}

#[test]
fn tasks_of_several_kinds_that_share_a_lock_start_in_their_order_unless_one_cannot_start() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 4));
    worker.request.kinds = ["a", "b", "c"].map(str::to_owned).into();
    let mut submit = |kind: &str| leader.submit(TaskSpec { kind: kind.to_owned(), ..locked() });
    let ids = ["a", "a", "a", "b", "c", "a", "b", "absent", "c"].map(&mut submit);
    for (index, id) in ids.into_iter().enumerate().filter(|(index, _)| *index != 7) {
        let starts = leader.starts(&mut worker);
        assert_eq!(Vec::from_iter(starts.iter().map(|it| it.task)), [id], "{index}");
        worker.succeed(starts[0], "null");
    }
}

#[test]
fn an_outbox_without_a_relay_is_reported_across_leaders_until_it_is_removed() {
    let mut leader = Leader::with(|settings| settings.levels = levels(level::FIFTH));
    let mut relay = relay("r", "db", Some("1"));
    run_for(&mut leader, 2, &mut [&mut relay]);
    assert_eq!(leader.core.remove_outbox(leader.now(), "db").unwrap_err().kind, ApiErrorKind::Conflict);
    run_for(&mut leader, 50, &mut []);
    assert_eq!((problems(&leader), lags(&leader)), (vec![], vec![("db".to_owned(), None)]));
    run_for(&mut leader, 15, &mut []);
    leader.fail_over();
    assert_eq!(problems(&leader), ["outbox db is stalled: no relay is connected"]);

    leader.core.remove_outbox(leader.now(), "db").unwrap();
    leader.pass(1_000);
    leader.fail_over();
    assert_eq!(lags(&leader), []);
    assert_eq!(leader.core.remove_outbox(leader.now(), "db").unwrap_err().kind, ApiErrorKind::NotFound);
}

#[test]
fn one_readable_report_records_an_outbox() {
    let mut leader = Leader::with(|settings| settings.levels = levels(level::FIFTH));
    let mut relay = relay("r", "db", Some("1"));
    leader.pass(100);
    for unreadable in [true, false, true] {
        report(&mut relay).unreadable = unreadable;
        leader.sync(&mut relay);
    }
    leader.fail_over();
    run_for(&mut leader, 65, &mut []);
    assert_eq!(problems(&leader), ["outbox db is stalled: no relay is connected"]);
}

#[test]
fn a_relay_that_cannot_read_or_advance_stalls_its_outbox() {
    let (mut leader, mut new, mut old) = (Leader::new(), relay("n", "a", Some("1")), relay("o", "b", None));
    report(&mut new).stalled_ms = 59_000;
    run_for(&mut leader, 2, &mut [&mut new, &mut old]);
    assert_eq!(problems(&leader), [""; 0]);
    report(&mut new).stalled_ms = 60_000;
    report(&mut new).stalled_reason = Some("the window is full".to_owned());
    old.request.problems = vec!["no login".to_owned()];
    run_for(&mut leader, 1, &mut [&mut new, &mut old]);
    let found = problems(&leader);
    assert!(
        found[0].contains("have not advanced") && found[0].ends_with("(the window is full)"),
        "{found:?}"
    );
    assert_eq!(found[1], "outbox b is stalled: its relay cannot use it");
    assert_eq!(lags(&leader), [("a".to_owned(), Some(0)), ("b".to_owned(), None)]);
}

#[test]
fn an_upgrade_a_new_address_and_a_typo_leave_no_outbox_behind() {
    let mut leader = Leader::new();
    let mut typo = relay("t", "bd", None);
    report(&mut typo).unreadable = true;
    for mut relay in
        [relay("a", "db", None), relay("b", "db", Some("1")), typo, relay("c", "pool", Some("1"))]
    {
        run_for(&mut leader, 20, &mut [&mut relay]);
    }
    assert_eq!(lags(&leader), [("pool".to_owned(), Some(0))]);
}

#[test]
fn a_namesake_does_not_hide_an_outbox_without_a_relay() {
    let mut leader = Leader::new();
    run_for(&mut leader, 2, &mut [&mut relay("a", "db", Some("1"))]);
    run_for(&mut leader, 65, &mut [&mut relay("b", "db", Some("2"))]);
    let Worker { id, request } = relay("c", "db", None);
    let principal = Some("token:other".into());
    let foreign =
        WorkerSync { id, principal, request, bodies: [].into(), rejected: [].into(), uploads: [].into() };
    leader.core.begin_sync(leader.now(), foreign, LogState::Writable).unwrap();
    assert_eq!(problems(&leader), ["outbox db is stalled: no relay is connected"]);
    leader.core.remove_outbox(leader.now(), "db").unwrap();
    assert_eq!((problems(&leader).len(), lags(&leader).len()), (0, 2));
}

#[test]
fn a_copy_hides_neither_the_stall_nor_the_absent_relay_of_another() {
    let mut leader = Leader::with(|settings| settings.levels = levels(level::FIFTH));
    let (mut first, mut second) = (relay("a", "db", Some("t.1")), relay("b", "db", Some("t.2")));
    run_for(&mut leader, 2, &mut [&mut first]);
    report(&mut second).stalled_ms = 60_000;
    run_for(&mut leader, 1, &mut [&mut first, &mut second]);
    assert_eq!((problems(&leader).len(), lags(&leader).len()), (1, 2));
    run_for(&mut leader, 20, &mut [&mut first, &mut second]);
    leader.fail_over();
    for id in ["t.1", "t.3"] {
        report(&mut first).id = Some(id.to_owned());
        run_for(&mut leader, 80, &mut [&mut first]);
        assert_eq!(problems(&leader), ["outbox db is stalled: no relay is connected"]);
    }
    leader.core.remove_outbox(leader.now(), "db").unwrap();
    assert_eq!(lags(&leader), [("db".to_owned(), Some(0))]);
}

#[test]
fn a_failover_of_the_database_leaves_no_outbox_behind() {
    let mut leader = Leader::new();
    let (mut old, mut new) = (relay("a", "db", Some("t.1")), relay("b", "db", Some("t.2")));
    run_for(&mut leader, 2, &mut [&mut old]);
    run_for(&mut leader, 10, &mut [&mut old, &mut new]);
    report(&mut old).unreadable = true;
    run_for(&mut leader, 30, &mut [&mut old, &mut new]);
    run_for(&mut leader, 65, &mut [&mut new]);
    assert_eq!(lags(&leader), [("db".to_owned(), Some(0))]);
}

#[test]
fn a_new_server_ends_a_stall_only_under_the_same_name() {
    let mut leader = Leader::new();
    run_for(&mut leader, 2, &mut [&mut relay("a", "db", Some("t.1"))]);
    run_for(&mut leader, 65, &mut []);
    let mut copy = relay("b", "copy", Some("t.2"));
    run_for(&mut leader, 2, &mut [&mut copy]);
    assert_eq!(problems(&leader), ["outbox db is stalled: no relay is connected"]);
    run_for(&mut leader, 2, &mut [&mut copy, &mut relay("c", "db", Some("t.3"))]);
    assert_eq!((problems(&leader).len(), lags(&leader).len()), (0, 2));
}

#[test]
fn a_copy_under_another_name_never_hides_an_absent_relay() {
    for (overlap, gap) in [(0, 0), (0, 30), (5, 0), (20, 0)] {
        for survivor in 0..2 {
            let mut leader = Leader::new();
            let (mut first, mut copy) = (relay("a", "db", Some("t.1")), relay("b", "copy", Some("t.2")));
            run_for(&mut leader, 2, &mut [&mut first]);
            run_for(&mut leader, gap, &mut []);
            run_for(&mut leader, overlap, &mut [&mut first, &mut copy]);
            run_for(&mut leader, 1, &mut [&mut copy]);
            let (relay, absent) = if survivor == 0 { (&mut first, "copy") } else { (&mut copy, "db") };
            run_for(&mut leader, 65, &mut [relay]);
            assert_eq!(problems(&leader), [format!("outbox {absent} is stalled: no relay is connected")]);
        }
    }
}

#[test]
fn a_restarted_database_is_recognized_under_any_of_its_names() {
    let mut leader = Leader::new();
    for (worker, name, id) in
        [("a", "db", "t.1"), ("b", "pool", "t.1"), ("c", "db", "t.2"), ("d", "pool", "t.3")]
    {
        run_for(&mut leader, 30, &mut [&mut relay(worker, name, Some(id))]);
    }
    assert_eq!(lags(&leader), [("pool".to_owned(), Some(0))]);
}

#[test]
fn a_local_name_continues_an_outbox_only_on_its_machine_or_if_the_relay_has_seen_the_change() {
    let cases = [
        ("a reboot", "host-1 boot-2", 1),
        ("a new container", "host-2 boot-1", 1),
        ("a standby relay with its own proxy", "host-2 boot-2 t.1", 1),
        ("a copy", "host-2 boot-2", 2),
        ("a restarted copy", "host-2 boot-2 t.3", 2),
    ];
    for (case, scope, outboxes) in cases {
        let mut leader = Leader::with(|settings| settings.levels = levels(level::FIFTH));
        for (worker, id, scope) in [("a", "t.1", "host-1 boot-1"), ("b", "t.2", scope)] {
            let mut relay = relay(worker, "localhost", Some(id));
            report(&mut relay).scope = scope.split(' ').map(str::to_owned).collect();
            leader.fail_over();
            run_for(&mut leader, 65, &mut [&mut relay]);
        }
        assert_eq!((lags(&leader).len(), problems(&leader).len()), (outboxes, outboxes - 1), "{case}");
    }
}

#[test]
fn tables_show_that_sessions_expire_and_outboxes_remain() {
    let mut leader = Leader::with(|settings| settings.levels = levels(level::FIFTH));
    let entries = |leader: &Leader| {
        let tables = leader.core.tables();
        ["worker_sessions", "outboxes"].map(|name| tables.iter().find(|it| it.name == name).unwrap().entries)
    };
    run_for(&mut leader, 2, &mut [&mut relay("r1", "db", Some("1")), &mut relay("r2", "db", Some("1"))]);
    assert_eq!(entries(&leader), [2, 1]);
    run_for(&mut leader, 120, &mut []);
    assert_eq!(entries(&leader), [0, 1]);
    leader.core.remove_outbox(leader.now(), "db").unwrap();
    assert_eq!(entries(&leader), [0, 0]);
}
