//! Recomputes start times and sleeps after the wall clock has been corrected, as a new leader does.
//!
//! Timers run on the boot clock. They follow a step of the wall clock only once the new setting agrees with
//! ZooKeeper's clock, so that one wrong clock starts nothing early. Backoffs never follow, and a timeout does
//! only if it is a point in time.

use clock::{Setting, WallMs};
use placement::Now;
use proto::task::TaskState;
use proto::{TaskId, gate};

use super::Engine;

/// Upper bound on the timers that one tick recomputes, so that requests are not delayed.
const RECOMPUTED_MAX: usize = 4_096;

/// The state of the leader's wall clock.
#[derive(Debug)]
pub(super) struct ClockSteps {
    setting: Setting,
    /// True from a step until the new setting is verified.
    is_unverified: bool,
    /// The delayed tasks whose timers have yet to be recomputed, earliest first.
    outdated: std::vec::IntoIter<TaskId>,
}

impl ClockSteps {
    pub(super) fn new(now: Now) -> Self {
        Self { setting: setting_at(now), is_unverified: false, outdated: Default::default() }
    }
}

fn setting_at(now: Now) -> Setting {
    Setting::new(now.at, WallMs(now.wall_ms))
}

impl Engine {
    /// Detects a step of the wall clock, and recomputes some of the timers once it is verified.
    pub(super) fn follow_clock(&mut self, now: Now) {
        let steps = &mut self.clock_steps;
        let setting = setting_at(now);
        if setting.differs_from(steps.setting) {
            *steps = ClockSteps { is_unverified: true, ..ClockSteps::new(now) };
        }
        if steps.is_unverified && self.settings.verified_clock.matches(setting) {
            tracing::info!(target: "dispatcher::core", "the clock was set; recomputing start times and sleeps");
            steps.is_unverified = false;
            steps.outdated = Vec::from_iter(self.waiting.delayed()).into_iter();
        }
        for _ in 0..RECOMPUTED_MAX {
            let Some(id) = self.clock_steps.outdated.next() else {
                self.clock_steps.outdated = Default::default();
                return;
            };
            self.recompute_timer(now, id);
        }
    }

    fn recompute_timer(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        let follows_clock =
            task.gate().is_some_and(|gate| gate::event(gate).is_none() || gate.until_ms.is_some());
        if (follows_clock || task.state() == TaskState::Scheduled) && self.waiting.end_delay(id) {
            self.await_start(now, id);
            // Overdue sleeps all have the same timer. A workflow must see them finish in their original order.
            if follows_clock && self.waiting.delayed_until(id) == Some(now.at) {
                self.waiting.end_delay(id);
                self.expire_gate(now, id);
            }
        }
    }
}
