//! Deletion of containers that have lost their last child.

use std::time::Duration;

use tracing::debug;

use super::{Core, Now, Output, Settings};
use crate::state::Search;

/// Upper bound on the empty containers examined in one call, because examining millions in one call would delay requests.
const EXAMINED_MAX: usize = 1_000;

/// Schedule for deleting empty containers. As in ZooKeeper's `ContainerManager`, a round begins at a fixed interval and
/// deletes the containers one by one, with a pause after each.
#[derive(Debug)]
pub(super) struct ContainerRounds {
    start_ms: u64,
    interval_ms: u64,
    pause_ms: u64,
    /// Time at which the next container may be deleted, in milliseconds of the monotonic clock; `None` while no container is
    /// empty.
    due_ms: Option<u64>,
    /// Path of the last container examined in the current round; empty at the beginning of a round.
    behind: String,
}

impl ContainerRounds {
    pub(super) fn new(settings: &Settings, now: Now) -> Self {
        let whole = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1);
        Self {
            start_ms: now.ms(),
            interval_ms: whole(settings.container_check_interval),
            pause_ms: whole(Duration::from_secs(60) / settings.containers_per_minute_max.max(1)),
            due_ms: None,
            behind: String::new(),
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// Returns the start time of the first round after `now`, in milliseconds of the monotonic clock.
    fn next_round_ms(&self, now: Now) -> u64 {
        let rounds = now.ms().saturating_sub(self.start_ms) / self.interval_ms;
        self.start_ms.saturating_add(self.interval_ms.saturating_mul(rounds.saturating_add(1)))
    }
}

impl Core {
    /// Schedules the next round of deletions if there is an empty container. Must be called after every write, because any
    /// write can leave a container empty.
    pub(super) fn plan_containers(&mut self, now: Now) {
        if self.containers.due_ms.is_none() && self.state.has_empty_containers() {
            self.containers.due_ms = Some(self.containers.next_round_ms(now));
        }
    }

    /// Deletes at most one empty container, if the next deletion is due.
    pub(super) fn sweep_containers(&mut self, now: Now, out: &mut Output) {
        if self.containers.due_ms.is_none_or(|due| due > now.ms()) {
            return;
        }
        let unused_since_ms = self
            .settings
            .container_unused_max
            .map(|max| now.wall_ms.saturating_sub(i64::try_from(max.as_millis()).unwrap_or(i64::MAX)));
        match self.state.search_containers(&self.containers.behind, unused_since_ms, EXAMINED_MAX) {
            Search::Found(path) => {
                if let Some(written) = self.state.delete_container(&path, now.wall_ms) {
                    debug!(path, "deleted an empty container znode");
                    self.fire(&written.changes, out);
                    out.txns.push(written.txn);
                }
                self.containers.behind = path;
            }
            Search::Behind(path) => self.containers.behind = path,
            Search::Ended => {
                self.containers.behind.clear();
                self.containers.due_ms = None;
                return self.plan_containers(now);
            }
        }
        self.containers.due_ms = Some(now.ms().saturating_add(self.containers.pause_ms));
    }
}
