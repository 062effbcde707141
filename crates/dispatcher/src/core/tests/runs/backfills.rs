//! Backfills together with quotas and regular runs.

use proto::ScheduleId;
use proto::backfill::{BackfillRequest, NewBackfill};
use proto::config::PlannedSchedule;
use proto::job::{Job, JobStep};
use proto::operate::Quota;
use proto::schedule::{Overlap, ScheduleSpec};
use runs::testing::{call, step, workload};
use schedules::TickRange;

use super::fixture::Leader;

#[test]
fn a_backfill_that_fills_a_quota_leaves_regular_runs_all_of_it() {
    // No node can run the tasks, so they stay in the queue.
    let mut each = JobStep { for_each: Some("[1,2,3]".to_owned()), ..step("each", &[]) };
    each.task.labels.insert("role".to_owned(), "none".to_owned());
    let tasks = [each.task.clone(), call()];
    for (past, regular) in tasks.iter().flat_map(|past| tasks.iter().map(move |regular| (past, regular))) {
        let mut config = workload(Job { steps: vec![each.clone()], ..Job::default() });
        config.quotas.insert("exec".to_owned(), Quota { queued: Some(2), ..Quota::default() });
        let planned = |task: &proto::task::TaskSpec, paused| PlannedSchedule {
            spec: ScheduleSpec { overlap: Overlap::Allow, ..ScheduleSpec::new("* * * * * *", task.clone()) },
            paused: Some(paused),
        };
        config.schedules.insert("past".parse().unwrap(), planned(past, true));
        let mut leader = Leader::at_fourth_level(config.clone());
        let now = leader.cluster.now();
        let [from, to] = [1, 2].map(|second| format!("1970-01-01 00:00:0{second}"));
        let new = NewBackfill { id: ScheduleId::from_u128(1), from, to, parallel: 2, dry_run: false };
        let range = TickRange::list("* * * * * *".into(), "UTC".into(), &new, now.wall_ms).unwrap();
        let (name, request) = ("past".parse().unwrap(), BackfillRequest::Start(new));
        leader.core().backfill(now, None, &name, &request, range, &mut 1_000_000).unwrap();
        leader.pass(1_000);
        assert_eq!(leader.core().db().used("exec").queued, 2);

        let mut schedule = planned(regular, false);
        if regular.rules().job.is_some() {
            // The items of a single run fill the quota.
            schedule.spec.overlap = Overlap::Forbid;
        }
        config.schedules.insert("regular".parse().unwrap(), schedule);
        leader.configure(config);
        leader.pass(5_000);
        assert_eq!(leader.core().db().used("exec").queued, 4, "{} {}", past.kind, regular.kind);
    }
}
