//! The overlap policy `forbid` counts every run of a schedule, however it was started.

use proto::schedule::{Overlap, ScheduleOrder, ScheduleSpec, TickEnd};

use super::schedules::{add, added, at, minutely, name, order, shown, ticks};
use super::waiting::end;
use super::*;

#[tokio::test(start_paused = true)]
async fn forbid_counts_triggered_and_retried_runs_under_every_leader() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 8)];
    let running = || runners[0].state().running.keys().map(|attempt| attempt.task).collect::<Vec<_>>();
    let exit = |id: TaskId, code| end(&runners, id, &AttemptEnd::Exited { code });
    let trigger = |task| ScheduleOrder::Trigger { name: name(), task };
    let term = lead(&log, clock, 1, &runners).await;
    let handle = &term.handle;
    added(handle, ScheduleSpec { overlap: Overlap::Forbid, ..minutely("wait") }).await;
    let mut failed = Vec::new();
    for second in [62, 122] {
        at(&clock, handle, &runners, second).await;
        failed.extend(running());
        exit(running()[0], 1);
    }
    at(&clock, handle, &runners, 125).await;

    // A triggered run starts regardless of other runs. Ticks and retries do not.
    let triggered = [1, 2].map(|id| task(id, "wait").id);
    for id in triggered {
        order(handle, trigger(id)).await.expect("triggered");
    }
    at(&clock, handle, &runners, 182).await;
    assert_eq!(shown(handle).await.last.map(|tick| tick.end), Some(TickEnd::Overlapped(triggered[0])));
    for id in &failed {
        handle.retry(id.to_string()).await.expect("queued");
    }
    drop(term);
    let term = lead(&log, clock, 2, &runners).await;
    let handle = &term.handle;
    exit(triggered[0], 0);
    at(&clock, handle, &runners, 242).await;
    assert_eq!(running(), [triggered[1]]);
    let why = handle.why(failed[0].to_string()).await.expect("it exists").reason;
    assert!(
        why.contains(&format!("forbids overlapping runs, and task {} is running", triggered[1])),
        "{why}"
    );

    exit(triggered[1], 0);
    for (id, second) in [(failed[0], 302), (failed[1], 362)] {
        at(&clock, handle, &runners, second).await;
        assert_eq!(running(), [id]);
        exit(id, 0);
    }
    at(&clock, handle, &runners, 422).await;
    assert_eq!((running().len(), shown(handle).await.counts.overlapped), (1, 4));
}

#[tokio::test(start_paused = true)]
async fn a_retry_starts_once_its_schedule_no_longer_forbids_overlaps() {
    for change in [add(minutely("wait"), true), ScheduleOrder::Remove(name())] {
        let (log, clock) = (MemoryLog::new(), TokioClock::start());
        let runners = [FakeRunner::new("n1", 8)];
        let term = lead(&log, clock, 1, &runners).await;
        let handle = &term.handle;
        added(handle, ScheduleSpec { overlap: Overlap::Forbid, ..minutely("wait") }).await;
        at(&clock, handle, &runners, 62).await;
        let failed = ticks(handle).await[&60].id;
        end(&runners, failed, &AttemptEnd::Exited { code: 1 });
        at(&clock, handle, &runners, 122).await;
        assert_eq!(handle.retry(failed.to_string()).await.map(|view| view.state), Ok(TaskState::Queued));
        at(&clock, handle, &runners, 125).await;
        assert_eq!(runners[0].state().running.len(), 1);
        order(handle, change).await.expect("changed");
        at(&clock, handle, &runners, 128).await;
        assert_eq!(runners[0].state().running.len(), 2);
    }
}
