//! The retry policy for unsuccessful attempts.
//!
//! A failed attempt is retried while failed and lost attempts together are at most `retries.max`. A lost attempt is retried while
//! they are at most `max(retries.max, LOST_MAX)`. A task without retries thus survives a few lost nodes, and a task that crashes
//! its nodes finishes as dead.
//!
//! Attempts that failed because of their node, or were terminated by a graceful shutdown, are not charged to the task. [`Spared`]
//! only counts how many occurred consecutively.

use std::time::Duration;

use clock::Backoff;
use proto::task::{AttemptEnd, LostPolicy, Retries, TaskState};
use task_store::Spared;

/// Number of attempts that every task may lose together with their nodes, even if it allows no retries.
const LOST_MAX: u32 = 3;

/// Number of consecutive attempts that may be lost to faults of their nodes. After that the task is abandoned, because the task
/// itself may be the reason why no node can run it.
pub const FAULTS_MAX: u32 = 10;

/// Number of consecutive attempts that node shutdowns may terminate without consuming a retry. The bound ensures that a task that
/// reboots its own node eventually finishes.
const STOPS_MAX: u32 = 16;

/// Backoff after consecutive attempts that were interrupted through no fault of the task, beginning with the second. The first
/// has no delay, because another node may be able to run the task immediately.
const UNCHARGED_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Counts an attempt that was lost to a fault of its node, and decides what happens to the task.
pub fn after_fault(spared: &mut Spared, jitter: f64) -> Next {
    spared.faults = spared.faults.saturating_add(1);
    if spared.faults >= FAULTS_MAX {
        Next::Final(TaskState::Dead)
    } else {
        spared_pause(spared.faults, jitter)
    }
}

/// Counts an attempt that a node shutdown has terminated, and decides what happens to the task. Returns `None` if this has
/// happened so often that the attempt must count as lost.
pub fn after_stop(spared: &mut Spared, jitter: f64) -> Option<Next> {
    spared.stops = spared.stops.saturating_add(1);
    (spared.stops <= STOPS_MAX).then(|| spared_pause(spared.stops, jitter))
}

fn spared_pause(in_a_row: u32, jitter: f64) -> Next {
    match in_a_row.saturating_sub(1) {
        0 => Next::Queue,
        repeats => Next::Pause(shortened(UNCHARGED_BACKOFF.delay_after(repeats).as_millis() as u64, jitter)),
    }
}

/// Shortens a pause by up to a quarter. `jitter` is a random number from 0 to 1, so that tasks which failed together are not
/// retried at the same moment.
fn shortened(pause_ms: u64, jitter: f64) -> u64 {
    pause_ms - (pause_ms as f64 * 0.25 * jitter.clamp(0.0, 1.0)) as u64
}

/// The next step for a task after an attempt has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The task is queued immediately.
    Queue,
    /// The task is queued after a pause of this many milliseconds.
    Pause(u64),
    /// The task is finished, with this state.
    Final(TaskState),
}

/// Decides what happens to a task after a failed attempt. `failed` and `lost` are the numbers of its failed and lost attempts,
/// including this one. `jitter` is a random number from 0 to 1 that varies the pause.
pub fn after_failure(retries: Retries, failed: u32, lost: u32, timed_out: bool, jitter: f64) -> Next {
    if failed.saturating_add(lost) <= retries.max {
        Next::Pause(shortened(retries.pause_ms(failed), jitter))
    } else if timed_out {
        Next::Final(TaskState::TimedOut)
    } else if retries.max == 0 {
        Next::Final(TaskState::Failed)
    } else {
        Next::Final(TaskState::Dead)
    }
}

/// Decides what happens to a task after a lost attempt. `failed` and `lost` are the numbers of its failed and lost attempts,
/// including this one.
pub fn after_loss(retries: Retries, failed: u32, lost: u32, policy: LostPolicy) -> Next {
    if policy == LostPolicy::Fail {
        Next::Final(TaskState::Lost)
    } else if failed.saturating_add(lost) <= retries.max.max(LOST_MAX) {
        Next::Queue
    } else {
        Next::Final(TaskState::Dead)
    }
}

/// Returns true if the attempt was terminated because it ran for too long or made no progress. `overdue` is true if the leader
/// requested the termination.
pub fn timed_out(end: &AttemptEnd, overdue: bool) -> bool {
    matches!(end, AttemptEnd::TimedOut | AttemptEnd::NoProgress { .. })
        || (overdue && matches!(end, AttemptEnd::Cancelled))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_retried_and_end_by_name() {
        let none = Retries { max: 0, backoff_ms: 100, backoff_ms_max: 1_000 };
        let two = Retries { max: 2, ..none };
        let rows = [
            (none, 1, 0, false, Next::Final(TaskState::Failed)),
            (none, 1, 0, true, Next::Final(TaskState::TimedOut)),
            (two, 1, 0, false, Next::Pause(100)),
            (two, 2, 0, true, Next::Pause(200)),
            (two, 3, 0, false, Next::Final(TaskState::Dead)),
            (two, 1, 2, false, Next::Final(TaskState::Dead)),
            (two, 3, 0, true, Next::Final(TaskState::TimedOut)),
        ];
        for (retries, failed, lost, timed_out, expect) in rows {
            assert_eq!(after_failure(retries, failed, lost, timed_out, 0.0), expect, "{failed} {lost}");
        }
        assert_eq!(after_failure(two, 2, 0, false, 1.0), Next::Pause(150));
    }

    #[test]
    fn only_an_explicit_maximum_shortens_the_first_backoff() {
        const HOUR_MS: u64 = 3_600_000;
        let default = Retries { max: 9, ..Retries::default() };
        let rows = [
            (Retries { backoff_ms: HOUR_MS, ..default }, [HOUR_MS, HOUR_MS]),
            (Retries { backoff_ms: HOUR_MS, backoff_ms_max: 3 * HOUR_MS, ..default }, [HOUR_MS, 3 * HOUR_MS]),
            (Retries { backoff_ms: 200_000, ..default }, [200_000, 300_000]),
            (Retries { backoff_ms_max: 200, ..default }, [200, 200]),
        ];
        for (retries, expected) in rows {
            assert_eq!(
                [1, 5].map(|failed| after_failure(retries, failed, 0, false, 0.0)),
                expected.map(Next::Pause)
            );
        }
    }

    #[test]
    fn what_costs_nothing_backs_off_and_ends() {
        let mut spared = Spared::default();
        let after: Vec<_> = (0..10).map(|_| after_fault(&mut spared, 0.0)).collect();
        let pauses = [500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000].map(Next::Pause);
        let expect = [&[Next::Queue][..], &pauses, &[Next::Final(TaskState::Dead)]].concat();
        assert_eq!(after, expect);
        let after: Vec<_> = (0..18).map(|_| after_stop(&mut spared, 0.0)).collect();
        assert_eq!(after[..3], [Some(Next::Queue), Some(Next::Pause(500)), Some(Next::Pause(1_000))]);
        assert_eq!(after[14..], [Some(Next::Pause(30_000)), Some(Next::Pause(30_000)), None, None]);
    }

    #[test]
    fn losses_have_a_budget_of_their_own_and_poison_ends() {
        let none = Retries::default();
        assert_eq!(after_loss(none, 0, 3, LostPolicy::Requeue), Next::Queue);
        assert_eq!(after_loss(none, 0, 4, LostPolicy::Requeue), Next::Final(TaskState::Dead));
        assert_eq!(after_loss(none, 0, 4, LostPolicy::RequeueNow), Next::Final(TaskState::Dead));
        assert_eq!(after_loss(Retries { max: 9, ..none }, 4, 5, LostPolicy::Requeue), Next::Queue);
        assert_eq!(after_loss(none, 0, 1, LostPolicy::Fail), Next::Final(TaskState::Lost));
    }
}
