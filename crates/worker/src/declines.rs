//! Decides how long a task whose arguments this worker cannot parse waits for a newer worker.

use std::collections::HashMap;
use std::time::Duration;

use clock::Instant;
use proto::TaskId;

/// The time after which the arguments count as invalid. It allows for a slow deployment.
const DECLINE_FOR: Duration = Duration::from_secs(30 * 60);

/// The time after which a task is forgotten. It exceeds [`DECLINE_FOR`], so that retries fail immediately.
const RETAIN_FOR: Duration = Duration::from_secs(6 * 3_600);

const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(60);

/// The number of tasks that are tracked. The time of further tasks begins when there is room.
const TASKS_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Declines {
    first: HashMap<TaskId, Instant>,
    prune_at: Instant,
}

impl Declines {
    /// Returns the delay before the task's next attempt, or `None` if this attempt has to fail.
    pub(crate) fn delay(&mut self, task: TaskId, now: Instant) -> Option<Duration> {
        if now >= self.prune_at {
            self.first.retain(|_, first| now.since(*first) < RETAIN_FOR);
            self.prune_at = now + DELAY_MAX;
        }
        if self.first.len() >= TASKS_MAX && !self.first.contains_key(&task) {
            return Some(DELAY_MAX);
        }
        let waited = now.since(*self.first.entry(task).or_insert(now));
        (waited < DECLINE_FOR).then(|| waited.clamp(DELAY_MIN, DELAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_until_the_task_fails() {
        let mut declines = Declines::default();
        for (task, at_s, delay_s) in
            [(1, 0, Some(1)), (1, 8, Some(8)), (1, 1_799, Some(60)), (1, 1_800, None), (2, 1_800, Some(1))]
        {
            let delay =
                declines.delay(TaskId::from_u128(task), Instant::default() + Duration::from_secs(at_s));
            assert_eq!(delay, delay_s.map(Duration::from_secs));
        }
    }
}
