//! Schedules and quotas follow the revisions of the cluster's configuration, across leader failures at any point.

use proto::ScheduleId;
use proto::config::{ConfigRevision, PlannedSchedule, Workload};
use proto::level::Feature;
use proto::operate::{OperateOrder, Quota};
use proto::schedule::{ScheduleOrder, ScheduleSpec, ScheduleView};

use super::*;
use crate::{Configuration, Examined};

fn spec(cron: &str) -> ScheduleSpec {
    ScheduleSpec::new(cron, TaskSpec::new("noop", vec![]))
}

/// Builds a workload from schedules with their cron expressions, and limits of running tasks by kind.
fn workload(schedules: &[(&str, &str)], quotas: &[(&str, u32)]) -> Workload {
    let planned = |cron| PlannedSchedule { spec: spec(cron), paused: None };
    let quota = |running| Quota { running: Some(running), ..Quota::default() };
    Workload {
        schedules: schedules
            .iter()
            .map(|(name, cron)| (name.parse().expect("valid"), planned(cron)))
            .collect(),
        quotas: quotas.iter().map(|(kind, running)| ((*kind).to_owned(), quota(*running))).collect(),
        ..Workload::default()
    }
}

fn revision(number: u64, workload: Workload) -> Configuration {
    let revision = ConfigRevision { number, applied_ms: number };
    Configuration { revision, owner: Some("user:ada".into()), workload, again: false }
}

async fn configure(handle: &Handle, order: Configuration) {
    assert_eq!(handle.configure(order).await, Ok(Vec::new()));
}

async fn add(handle: &Handle, name: &str, cron: &str, replace: bool) {
    let (name, id) = (name.parse().expect("valid"), ScheduleId::from_u128(7));
    let order = ScheduleOrder::Add { name, id, spec: Box::new(spec(cron)), replace };
    handle.schedule_order(order).await.expect("added");
}

async fn schedules(handle: &Handle) -> Vec<ScheduleView> {
    handle.schedules(None).await.expect("listed").schedules
}

/// Formats the names and cron expressions of all schedules, and the quotas.
async fn state(handle: &Handle) -> String {
    let mut all: Vec<_> =
        schedules(handle).await.iter().map(|view| format!("{} {}", view.name, view.spec.cron)).collect();
    let quotas = handle.operations().await.expect("known").quotas;
    all.extend(quotas.iter().map(|view| format!("{} {}", view.kind, view.quota.running.unwrap_or(0))));
    all.join(", ")
}

#[tokio::test(start_paused = true)]
async fn what_came_with_the_configuration_follows_it_and_the_rest_stays() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = lead(&log, clock, 1, &[]).await;
    let handle = &term.handle;
    add(handle, "by-hand", "@weekly", false).await;
    handle
        .operate(OperateOrder::SetQuota {
            kind: "scrub".into(),
            quota: Quota { running: Some(9), ..Quota::default() },
        })
        .await
        .expect("set");
    configure(handle, revision(1, workload(&[("a", "@daily"), ("b", "@daily")], &[("noop", 3)]))).await;
    assert_eq!(state(handle).await, "a @daily, b @daily, by-hand @weekly, noop 3, scrub 9");
    let before = schedules(handle).await;
    assert_eq!(before[0].spec.task.owner.as_deref(), Some("user:ada"));
    handle.schedule_order(ScheduleOrder::Pause("a".parse().expect("valid"))).await.expect("paused");

    tokio::time::sleep(Duration::from_secs(5)).await;
    configure(handle, revision(2, workload(&[("a", "@daily"), ("c", "@hourly")], &[("sleep", 1)]))).await;
    assert_eq!(state(handle).await, "a @daily, by-hand @weekly, c @hourly, scrub 9, sleep 1");
    let after = schedules(handle).await;
    let told = |view: &ScheduleView| (view.id, view.created_ms);
    assert_eq!(told(&after[0]), told(&before[0]), "it is the same schedule");
    assert_eq!(after.iter().map(|view| view.configured).collect::<Vec<_>>(), [true, false, true]);
    assert!(after[0].paused, "the configuration says nothing about that");

    // The configuration takes over the manually added items that it names.
    configure(handle, revision(3, workload(&[("by-hand", "@weekly")], &[("scrub", 9)]))).await;
    assert_eq!(state(handle).await, "by-hand @weekly, scrub 9");
    configure(handle, revision(4, Workload::default())).await;
    assert_eq!(state(handle).await, "");
}

#[tokio::test(start_paused = true)]
async fn orders_by_hand_last_until_the_next_apply() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = lead(&log, clock, 1, &[]).await;
    let mut wanted = workload(&[("a", "@daily"), ("b", "@daily")], &[("noop", 3)]);
    for planned in wanted.schedules.values_mut() {
        planned.paused = Some(false);
    }
    configure(&term.handle, revision(1, wanted.clone())).await;
    let manual = async |handle: &Handle| {
        add(handle, "a", "@weekly", true).await;
        let order = |order: fn(_) -> ScheduleOrder| order("b".parse().expect("valid"));
        handle.schedule_order(order(ScheduleOrder::Pause)).await.expect("paused");
        handle.operate(OperateOrder::RemoveQuota { kind: "noop".into() }).await.expect("removed");
    };
    manual(&term.handle).await;
    drop(term);
    // A new leader has the same revision, and does not revert the manual changes.
    let term = lead(&log, clock, 2, &[]).await;
    let handle = &term.handle;
    configure(handle, revision(1, wanted.clone())).await;
    assert_eq!(state(handle).await, "a @weekly, b @daily");
    let Examined { present, rejections, .. } = handle.examine(wanted.clone()).await.expect("examined");
    assert_eq!(rejections, Vec::<String>::new());
    assert!(present.schedules.values().all(|schedule| schedule.configured));
    assert_eq!(present.schedules.values().map(|schedule| schedule.paused).collect::<Vec<_>>(), [false, true]);

    configure(handle, Configuration { again: true, ..revision(1, wanted) }).await;
    assert_eq!(state(handle).await, "a @daily, b @daily, noop 3");
    assert!(schedules(handle).await.iter().all(|view| !view.paused));
}

/// A leader fails after each possible prefix of its changes has committed. The next one finishes, without duplicating work.
#[tokio::test(start_paused = true)]
async fn the_next_leader_finishes_what_one_has_begun() {
    let names: Vec<_> = (0..20).map(|n| format!("schedule-{n:02}")).collect();
    let first: Vec<_> = names[..12].iter().map(|name| (&**name, "@daily")).collect();
    let second: Vec<_> = names[8..].iter().map(|name| (&**name, "@hourly")).collect();
    let (first, second) = (workload(&first, &[("noop", 1)]), workload(&second, &[("sleep", 2)]));
    let (mut parts, mut cut) = (0, 0);
    while cut <= parts {
        let (log, clock) = (MemoryLog::new(), TokioClock::start());
        let term = lead(&log, clock, 1, &[]).await;
        configure(&term.handle, revision(1, first.clone())).await;
        log.hold(true);
        let lost = term.handle.configure(revision(2, second.clone()));
        let lost = tokio::time::timeout(Duration::from_secs(1), lost).await;
        assert!(lost.is_err(), "nothing is acknowledged before it is committed");
        parts = log.commit_first(cut);
        log.fail();
        drop(term);
        log.hold(false);

        let term = lead(&log, clock, 2, &[]).await;
        let handle = &term.handle;
        let between = schedules(handle).await;
        configure(handle, revision(2, second.clone())).await;
        let after = schedules(handle).await;
        assert_eq!(after.iter().map(|view| view.name.as_str()).collect::<Vec<_>>(), names[8..], "{cut}");
        assert!(after.iter().all(|view| view.spec.cron == "@hourly"), "{cut}");
        for view in &after {
            let found = between.iter().find(|found| found.name == view.name);
            assert!(found.is_none_or(|found| found.id == view.id), "{cut}: {} was added twice", view.name);
        }
        // The workload is fully reconciled, so nothing more is written.
        let appends = log.state().appends;
        configure(handle, revision(2, second.clone())).await;
        configure(handle, Configuration { again: true, ..revision(2, second.clone()) }).await;
        assert!(log.state().appends <= appends + 1, "only the revision");
        cut += 1;
    }
    assert!(parts > 1, "the changes were split");
}

#[tokio::test(start_paused = true)]
async fn a_workload_is_refused_before_it_is_committed() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let mut wanted = workload(&[("a", "@daily")], &[("unheard-of", 1)]);
    wanted.schedules.values_mut().for_each(|planned| planned.spec.task.kind = "unheard-of".to_owned());
    let Examined { rejections, notes, .. } = term.handle.examine(wanted).await.expect("examined");
    assert!(
        rejections[0].starts_with("schedule.a: no node runs tasks of kind \"unheard-of\""),
        "{rejections:?}"
    );
    assert!(notes[0].starts_with("quota.unheard-of: no node runs"), "{notes:?}");
    log.state().room = 10;
    let full = term.handle.examine(workload(&[("a", "@daily")], &[])).await.expect("examined").rejections;
    assert!(full.concat().contains("budget is exhausted"), "{full:?}");
    // A change that fails is reported, and retried later.
    let left = term
        .handle
        .configure(revision(1, workload(&[("a", "@daily")], &[("noop", 1)])))
        .await
        .expect("in part");
    assert!(left.len() == 1 && left[0].starts_with("schedule a: "), "{left:?}");
    log.state().room = 1 << 20;
    configure(&term.handle, revision(1, workload(&[("a", "@daily")], &[("noop", 1)]))).await;
    assert_eq!(state(&term.handle).await, "a @daily, noop 1");
    assert_eq!(Feature::Workload.level(), 2);
    let kinds: Vec<_> = (0..2_001).map(|n| format!("kind-{n}")).collect();
    let kinds: Vec<_> = kinds.iter().map(|kind| (&**kind, 1)).collect();
    let many = term.handle.examine(workload(&[], &kinds)).await.expect("examined").rejections;
    assert!(many.len() == 1 && many[0].contains("the limit is 2000"), "{many:?}");
}

#[tokio::test(start_paused = true)]
async fn many_schedules_take_several_turns() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = lead(&log, clock, 1, &[]).await;
    let names: Vec<_> = (0..450).map(|n| format!("s{n}")).collect();
    let all: Vec<_> = names.iter().map(|name| (&**name, "@daily")).collect();
    let wanted = workload(&all, &[("noop", 1)]);
    configure(&term.handle, revision(1, wanted.clone())).await;
    assert_eq!(term.handle.schedules(None).await.expect("listed").total, 450);
    for name in &names {
        let removal = ScheduleOrder::Remove(name.parse().expect("valid"));
        term.handle.schedule_order(removal).await.expect("removed");
    }
    configure(&term.handle, Configuration { again: true, ..revision(1, wanted.clone()) }).await;
    assert_eq!(term.handle.schedules(None).await.expect("listed").total, 450);
    let appends = log.state().appends;
    configure(&term.handle, revision(1, wanted)).await;
    assert_eq!(log.state().appends, appends, "all of it is in line");
}

#[tokio::test(start_paused = true)]
async fn changes_by_hand_are_reverted_later_if_there_is_no_room_at_once() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = lead(&log, clock, 1, &[]).await;
    let wanted = workload(&[("a", "@daily")], &[]);
    configure(&term.handle, revision(1, wanted.clone())).await;
    let removal = ScheduleOrder::Remove("a".parse().expect("valid"));
    term.handle.schedule_order(removal).await.expect("removed");
    log.state().room = 10;
    let order = Configuration { again: true, ..revision(1, wanted.clone()) };
    assert_eq!(term.handle.configure(order).await.expect("in part").len(), 1);
    // Further attempts write nothing, and the next leader still finds the reconciliation incomplete.
    let appends = log.state().appends;
    assert_eq!(term.handle.configure(revision(1, wanted.clone())).await.expect("in part").len(), 1);
    assert_eq!(log.state().appends, appends);
    drop(term);
    log.state().room = 1 << 20;
    let term = lead(&log, clock, 2, &[]).await;
    configure(&term.handle, revision(1, wanted)).await;
    assert_eq!(state(&term.handle).await, "a @daily");
}
