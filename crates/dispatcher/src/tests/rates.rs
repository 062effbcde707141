//! Rate limits under the driver.

use proto::task::Rate;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_rate_does_not_wait_for_the_next_tick() {
    let (log, clock, runners) = (MemoryLog::new(), TokioClock::start(), [FakeRunner::new("n1", 3_000)]);
    let term = lead_with(&log, clock, 1, &runners, |config| {
        config.levels = watch::channel(Arc::new(Levels { cluster: 3, members: Vec::new() })).1;
        (config.queue_tasks_max, config.append_bytes_max) = (3_000, 1 << 20);
    });
    let term = term.await;
    assert!(runners[0].beat(&term.handle).await);
    let limited = |id| {
        let mut task = task(id, "wait");
        // The period ends just after a tick.
        let rate = Rate::new(1_000, Duration::from_millis(1_001));
        task.spec.rules.get_or_insert_default().keys.get_or_insert_default().rate = Some(rate);
        task
    };
    for first in [1, 1_001, 2_001] {
        term.handle.submit((first..first + 1_000).map(limited).collect()).await.expect("accepted");
    }
    let mut assigned_ms = Vec::new();
    for id in [1, 1_000, 1_001, 3_000] {
        let view = until(&term.handle, &runners, task(id, "wait").id, is(TaskState::Running)).await;
        assigned_ms.push(view.attempts[0].assigned_ms);
    }
    let after_ms = |index: usize| assigned_ms[index] - assigned_ms[0];
    assert!(after_ms(1) == 0 && after_ms(2) >= 1_001 && after_ms(3) < 2_010, "{assigned_ms:?}");
}
