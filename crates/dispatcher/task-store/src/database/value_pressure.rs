//! Purges finished tasks before their retention ends, because the space for large values is running out.
//!
//! A scan visits the finished tasks with values from the oldest to the newest: once for those that have not
//! failed, and once more for all. It continues across calls, so tasks that must remain cannot block it.
//!
//! **Invariant:** unlike the limit of bytes, this purge overrides no [hold](super::holds), and never causes a
//! gap in the archive.

use proto::TaskId;

use super::Database;
use super::finished::End;
use super::holds::Hold;
use super::retention::purgeable;
use crate::record::Task;
use crate::retention::Retention;
use crate::volume::Volume;

/// Upper bound on the tasks that one call visits or purges.
const STEPS_MAX: usize = 128;

/// Upper bound on the length of a chain of tasks that are each retained with the next one.
const OWNERS_MAX: usize = 64;

/// The volumes of named values down to which finished tasks are purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgeTargets {
    /// The target for tasks that have not failed.
    pub others: Volume,
    /// The target for failures. It is at least `others`.
    pub failures: Volume,
}

/// The position of the scan.
#[derive(Debug, Default)]
pub(super) struct Scan {
    after: Option<End>,
    includes_failures: bool,
    /// The values of the visited tasks that have not failed and will soon be purgeable.
    delayed: Volume,
}

/// The next step toward purging a finished task.
enum Verdict {
    /// The task to purge now: the visited one, or one that has to be purged before it.
    Purge(End),
    /// A client or the archive needs the task for a short time.
    Delay,
    Keep,
}

impl Database {
    /// Purges some finished tasks if the named values exceed the targets, and returns them.
    pub fn purge_for_values(
        &mut self,
        retention: &Retention,
        now_ms: u64,
        targets: PurgeTargets,
    ) -> Vec<Task> {
        let mut scan = std::mem::take(&mut self.value_scan);
        let mut purged = Vec::new();
        for _ in 0..STEPS_MAX {
            let is_due = if scan.includes_failures {
                (self.named_volume() - scan.delayed).exceeds(targets.failures)
            } else {
                self.named_volume().exceeds(targets.others)
            };
            if !is_due {
                return purged;
            }
            let Some(end) = self.references.next_finished(scan.after) else {
                if scan.includes_failures {
                    return purged;
                }
                scan.after = None;
                scan.includes_failures = true;
                continue;
            };
            match self.examine_for_values(end.1, now_ms, scan.includes_failures) {
                Verdict::Purge(first) => purged.extend(self.purge(first, retention, now_ms)),
                Verdict::Delay if !scan.includes_failures => {
                    scan.delayed += self.references.volume_of(end.1);
                    scan.after = Some(end);
                }
                Verdict::Delay | Verdict::Keep => scan.after = Some(end),
            }
        }
        self.value_scan = scan;
        purged
    }

    fn examine_for_values(&mut self, mut id: TaskId, now_ms: u64, includes_failures: bool) -> Verdict {
        for _ in 0..OWNERS_MAX {
            let Some((task, end)) = self.get(id).and_then(|task| Some((task, purgeable(task)?))) else {
                break;
            };
            let is_failure = task.state().is_failure() || task.has_lost_result();
            if is_failure && !includes_failures || task.has_leftover_setup() || task.hook_due {
                break;
            }
            let is_fresh = end.0.abs_diff(now_ms) < self.term.fresh_ms;
            let is_unarchived = self.unarchived.as_ref().is_some_and(|backlog| backlog.contains(task));
            match self.hold_on(task, now_ms) {
                Some(Hold::With(owner)) => id = owner,
                Some(Hold::Pending(_) | Hold::Archive | Hold::Leftover) => break,
                Some(Hold::Until(_)) => return Verdict::Delay,
                None if is_unarchived => {
                    // This makes the next batch due early.
                    self.awaits_archive(id);
                    return Verdict::Delay;
                }
                None if is_fresh || self.is_unwritten_result(id) => return Verdict::Delay,
                None => return Verdict::Purge(end),
            }
        }
        Verdict::Keep
    }
}
