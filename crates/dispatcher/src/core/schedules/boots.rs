//! `@reboot` schedules: one task on each matching node after each boot of its machine.
//!
//! The task's ID follows from the schedule, the node and the boot. Once the task has been handed to the log, an entry records the
//! boot, so that the task is not created again after it has been purged.

use proto::placing::NODE_LABEL;
use proto::runner::Boot;
use proto::schedule::{Tick, TickEnd};
use proto::{Incarnation, NodeId, ScheduleId};
use task_store::{Owner, Schedule, boot_task};

use crate::core::Core;
use crate::effect::Now;
use crate::queue::Need;

/// Number of boots that one scan handles, so that other requests do not wait for long.
const BOOTS_MAX: usize = 1_000;

fn entry_name(schedule: ScheduleId, node: &NodeId) -> String {
    format!("{schedule}/{node}")
}

impl Core {
    /// Creates the tasks for boots that `@reboot` schedules have not handled.
    pub(in crate::core) fn run_boot_schedules(&mut self, now: Now, room: &mut u64) {
        let schedules = self.schedules.loaded.iter().filter(|(_, loaded)| loaded.ticks.is_reboot());
        let schedules = schedules.filter_map(|(key, _)| self.db.schedule_at(*key));
        let due: Vec<_> = schedules.flat_map(|schedule| self.new_boots(schedule)).take(BOOTS_MAX).collect();
        for (key, node, boot) in due {
            let Some(schedule) = self.db.schedule_at(key) else { continue };
            let id = boot_task(schedule.id, &node, boot.id);
            if schedule.paused || self.db.state_of(id).is_some() {
                if !self.db.is_unwritten(id) {
                    self.db.put_entry(Owner::Boots, &entry_name(schedule.id, &node), &boot.id);
                }
                continue;
            }
            let mut spec = super::tick_spec(schedule, boot.at_ms, false);
            spec.labels.insert(NODE_LABEL.to_owned(), node.to_string());
            spec.rules.iter_mut().for_each(|rules| rules.fan_out = None);
            let left = self.room_after(*room, &spec, spec.payload.len());
            if let Some(left) = left.filter(|_| self.check_room(&spec).is_ok()) {
                *room = left;
                self.create(now, id, spec, None);
                self.db.change_schedule(key, |schedule| {
                    schedule.progress.last = Some(Tick { at_ms: boot.at_ms, end: TickEnd::Task(id) });
                    schedule.progress.counts.tasks += 1;
                });
                // The next scan may come after the task has finished.
                self.db.hold(id, task_store::WAITER);
            }
        }
    }

    /// Returns the matching nodes that have booted since the schedule was added, and for which it has not run.
    fn new_boots(&self, schedule: &Schedule) -> Vec<(u128, NodeId, Boot)> {
        let need = Need::of(&schedule.spec.task);
        let nodes = self.fleet.iter().filter(|(_, runner)| runner.member.is_some() && runner.suits(&need));
        let boots = nodes.filter_map(|(node, runner)| Some((node, runner.capacity.boot?)));
        let is_new = |(node, boot): &(&NodeId, Boot)| {
            boot.at_ms > schedule.created_ms
                && self.db.entry::<Incarnation>(Owner::Boots, &entry_name(schedule.id, node)) != Some(boot.id)
        };
        boots.filter(is_new).map(|(node, boot)| (schedule.key(), node.clone(), boot)).collect()
    }

    /// Deletes the recorded boots of a schedule that is being removed.
    pub(in crate::core) fn forget_boots(&mut self, schedule: ScheduleId) {
        let prefix = format!("{schedule}/");
        let names = self.db.entry_names(Owner::Boots).filter(|name| name.starts_with(&prefix));
        for name in names.map(str::to_owned).collect::<Vec<_>>() {
            self.db.remove_entry(Owner::Boots, &name);
        }
    }
}
