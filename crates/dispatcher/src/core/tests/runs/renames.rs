//! Renaming a job or schedule causes no overlap, even if its commands change too.

use proto::config::{ConfigRevision, PlannedSchedule, Workload};
use proto::job::Job;
use proto::schedule::{Overlap, ScheduleOrder, ScheduleSpec};
use proto::task::{AttemptEnd, TaskSpec, TaskState};
use proto::{ScheduleId, TaskId};
use runs::testing::{call, command, step};
use task_store::Owner;

use super::fixture::Leader;
use crate::core::Configuration;

/// Returns jobs with `concurrency = 1`, each with its own command.
fn jobs(names: &[&str]) -> Workload {
    let job = |name: &&str| {
        let mut job = Job { steps: vec![step("a", &[])], concurrency: Some(1), ..Job::default() };
        job.steps[0].task = command(&[name]);
        (name.parse().unwrap(), job)
    };
    Workload { jobs: names.iter().map(job).collect(), ..Workload::default() }
}

fn schedules(names: &[&str], overlap: Overlap) -> Workload {
    let schedule = |name: &&str| {
        let spec = ScheduleSpec { overlap, ..ScheduleSpec::new("*/5 * * * * *", command(&[name])) };
        (name.parse().unwrap(), PlannedSchedule { spec, paused: None })
    };
    Workload { schedules: names.iter().map(schedule).collect(), ..Workload::default() }
}

fn run_of(job: &str) -> TaskSpec {
    let mut spec = call();
    spec.rules.get_or_insert_default().job = job.parse().ok();
    spec
}

/// Returns the running tasks other than steps.
fn running(leader: &Leader) -> Vec<TaskId> {
    let tasks = leader.cluster.core.db().iter().filter(|it| it.state() == TaskState::Running);
    tasks.filter(|it| it.step_of().is_none()).map(|it| it.id()).collect()
}

fn finish_all(leader: &mut Leader, code: i32) {
    for attempt in leader.running().into_values() {
        leader.report(attempt, AttemptEnd::Exited { code }, None);
    }
    leader.settle();
}

fn notes(leader: &mut Leader, planned: &Workload) -> String {
    leader.core().examine_workload(planned, 1 << 30).unwrap().notes.join("\n")
}

fn why(leader: &Leader, id: TaskId) -> String {
    leader.cluster.core.why(leader.cluster.now(), leader.task(id), false).reason
}

#[test]
fn a_removed_or_renamed_job_still_runs_one_at_a_time() {
    let histories: [&[&[&str]]; 5] =
        [&[&[]], &[&["k"]], &[&[], &["k"]], &[&["k"], &["l"]], &[&["k"], &["j"]]];
    for (history, fails_over) in histories.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut leader = Leader::new(jobs(&["j"]));
        let mut runs = Vec::from_iter((0..3).map(|_| leader.submit(call())));
        for names in history {
            leader.pass(500);
            let notes = notes(&mut leader, &jobs(names));
            assert!(notes.contains("taskd task cancel --job"), "{notes}");
            assert_eq!(notes.contains("wait for them"), !names.is_empty(), "{notes}");
            leader.configure(jobs(names));
            leader.pass(500);
            runs.extend(names.iter().map(|name| leader.submit(run_of(name))));
        }
        while !runs.is_empty() {
            if fails_over {
                leader.fail_over();
                leader.settle();
            }
            let started = running(&leader);
            assert_eq!(started.len(), 1, "{history:?} {fails_over}");
            runs.retain(|run| *run != started[0]);
            finish_all(&mut leader, 0);
        }
    }
}

#[test]
fn a_removed_job_delays_only_newer_jobs_with_a_limit() {
    let mut leader = Leader::new(jobs(&["j", "older"]));
    leader.pass(500);
    leader.submit(call());
    let mut planned = jobs(&["newer", "older"]);
    assert!(notes(&mut leader, &planned).contains("the runs of newer wait"));
    leader.configure(planned.clone());
    let [newer, older] = ["newer", "older"].map(|name| leader.submit(run_of(name)));
    assert_eq!([newer, older].map(|id| leader.task(id).state()), [TaskState::Queued, TaskState::Running]);
    assert!(why(&leader, newer).contains("of job j is running"), "{}", why(&leader, newer));
    planned.jobs.values_mut().for_each(|job| job.concurrency = None);
    leader.configure(planned);
    assert_eq!(running(&leader).len(), 3);
}

#[test]
fn a_renamed_schedule_waits_for_its_earlier_run() {
    for (overlap, fails_over) in
        [(Overlap::Forbid, false), (Overlap::Forbid, true), (Overlap::Replace, false)]
    {
        let mut leader = Leader::new(schedules(&["s"], overlap));
        leader.pass(5_000);
        let old = running(&leader);
        let planned = schedules(&["t", "u"], overlap);
        assert!(notes(&mut leader, &planned).contains("the runs of t, u wait"));
        leader.configure(planned);
        if fails_over {
            leader.fail_over();
        }
        leader.pass(11_000);
        assert_eq!((old.len(), running(&leader)), (1, old.clone()), "{overlap:?}");
        let waiting = leader.core().db().unfinished_run(&"t".parse().unwrap()).unwrap();
        assert!(why(&leader, waiting).contains("of schedule s is running"), "{}", why(&leader, waiting));
        finish_all(&mut leader, 1);
        let new = running(&leader);
        assert_eq!(new.len(), 2, "both successors start");
        leader.retry(old[0]);
        assert_eq!(running(&leader), new, "a retry under the old name waits too");
        finish_all(&mut leader, 0);
        assert_eq!(running(&leader), old);
    }
}

#[test]
fn a_rename_is_recognized_by_a_leader_whose_clock_is_behind() {
    let mut leader = Leader::new(schedules(&["s"], Overlap::Forbid));
    leader.pass(5_000);
    let old = running(&leader);
    leader.cluster.ms = leader.task(old[0]).submitted_ms - 1_000;
    leader.fail_over();
    leader.configure(schedules(&["t"], Overlap::Forbid));
    leader.pass(11_000);
    assert!(leader.core().db().unfinished_run(&"t".parse().unwrap()).is_some());
    assert_eq!(running(&leader), old);
}

#[test]
fn only_a_configured_schedule_delays_the_configured_schedules_of_another_owner() {
    for was_configured in [false, true] {
        let mut leader = Leader::new(Workload::default());
        let (old, now) = (schedules(&["s"], Overlap::Forbid), leader.cluster.now());
        if was_configured {
            leader.configure(old);
        } else {
            let (name, planned) = old.schedules.into_iter().next().unwrap();
            let spec = Box::new(planned.spec);
            let add = ScheduleOrder::Add { name, id: ScheduleId::from_u128(1), spec, replace: false };
            leader.core().schedule_order(now, add, &mut 1_000_000).unwrap();
        }
        leader.pass(5_000);
        let (revision, now) = (ConfigRevision { number: 2, applied_ms: 2 }, leader.cluster.now());
        let workload = schedules(&["t"], Overlap::Forbid);
        let order = Configuration { revision, owner: Some("user:other".into()), workload, again: true };
        leader.core().configure(now, order, &mut 1_000_000).unwrap();
        if !was_configured {
            let remove = ScheduleOrder::Remove("s".parse().unwrap());
            leader.core().schedule_order(now, remove, &mut 1_000_000).unwrap();
        }
        leader.settle();
        leader.fail_over();
        leader.pass(11_000);
        assert_eq!(running(&leader).len(), if was_configured { 1 } else { 2 });
    }
}

#[test]
fn the_removal_of_a_schedule_writes_no_entry_that_release_2_would_reject() {
    for (level, expected) in [(2, 0), (3, 1)] {
        let mut leader = Leader::new(Workload::default());
        leader.cluster.set_level(level);
        leader.configure(schedules(&["s"], Overlap::Forbid));
        leader.configure(Workload::default());
        assert_eq!(leader.core().db().entry_names(Owner::Jobs).count(), expected);
    }
}

#[test]
fn a_removed_schedule_delays_no_schedule_that_allows_overlaps() {
    let mut leader = Leader::new(schedules(&["s"], Overlap::Forbid));
    leader.pass(5_000);
    leader.configure(schedules(&["t"], Overlap::Allow));
    leader.pass(5_000);
    assert_eq!(running(&leader).len(), 2);
}

#[test]
fn a_removed_schedule_does_not_delay_the_schedule_of_another_job() {
    let scheduled = |mut workload: Workload, name: &str, job: &str| {
        let spec =
            ScheduleSpec { overlap: Overlap::Forbid, ..ScheduleSpec::new("*/5 * * * * *", run_of(job)) };
        workload.schedules.insert(name.parse().unwrap(), PlannedSchedule { spec, paused: None });
        workload
    };
    let mut copied = jobs(&["j"]);
    copied.jobs.insert("k".parse().unwrap(), copied.jobs.values().next().unwrap().clone());
    // The steps of j move to k, and j gets new ones.
    let mut moved = copied.clone();
    moved.jobs.values_mut().next().unwrap().steps[0].task = command(&["edited"]);
    for (mut planned, job, is_rename) in [
        (jobs(&["j", "k"]), "k", false),
        (jobs(&["j", "k"]), "j", true),
        (jobs(&["k"]), "k", true),
        (copied, "k", true),
        (moved, "k", true),
    ] {
        planned.jobs.values_mut().for_each(|job| job.concurrency = None);
        let mut leader = Leader::new(scheduled(jobs(&["j"]), "s", "j"));
        leader.pass(5_000);
        let planned = scheduled(planned, "t", job);
        assert_eq!(notes(&mut leader, &planned).contains("the runs of t wait"), is_rename);
        leader.configure(planned);
        leader.pass(6_000);
        assert_eq!(running(&leader).len(), if is_rename { 1 } else { 2 }, "{job} {is_rename}");
    }
}
