//! `@reboot` schedules: one task on each matching node after each boot of its machine.
//!
//! The task's ID follows from the schedule, the node and the boot. Once the task has been handed to the log, an entry records the
//! boot, so that the task is not created again after it has been purged.

mod horizon;

use placement::{BackfillUsage, Need};
use proto::level::Feature;
use proto::placement::NODE_LABEL;
use proto::runner::Boot;
use proto::schedule::{Tick, TickEnd};
use proto::{Incarnation, NodeId, ScheduleId};
use task_engine::{Annotation, Control, Engine, Now};
use task_store::{Owner, Schedule, boot_task};

use crate::Schedules;
use crate::ticks::{admit_tick, tick_spec};

/// Maximum number of boots that one scan handles. It bounds the delay of other requests.
const BOOTS_MAX: usize = 1_000;

impl Schedules {
    /// Creates the tasks for boots that `@reboot` schedules have not handled.
    pub fn run_boot_schedules(&mut self, engine: &mut Control<'_>, now: Now, room: &mut u64) {
        self.compact_boots(engine, now, room);
        let schedules = self.loaded.iter().filter(|(_, loaded)| loaded.ticks.is_reboot());
        let schedules = schedules.filter_map(|(key, _)| engine.db().schedule_at(*key));
        let due: Vec<_> =
            schedules.flat_map(|schedule| new_boots(engine, now, schedule)).take(BOOTS_MAX).collect();
        let mut backfills = BackfillUsage::default();
        for (key, node, boot) in due {
            let Some(schedule) = engine.db().schedule_at(key) else { continue };
            let id = boot_task(schedule.id, &node, boot.id);
            if schedule.paused || engine.db().state_of(id).is_some() {
                if !engine.db().is_unwritten(id) {
                    let name = entry_name(schedule.id, &node);
                    engine.put_entry(Owner::Boots, &name, &boot.id);
                }
                continue;
            }
            let mut spec = tick_spec(schedule, boot.at_ms, false);
            spec.labels.insert(NODE_LABEL.to_owned(), node.to_string());
            spec.rules.iter_mut().for_each(|rules| rules.fan_out = None);
            if admit_tick(engine, room, &spec, &mut backfills) {
                engine.create(now, id, spec);
                engine.change_schedule(key, |schedule| {
                    schedule.progress.last = Some(Tick { at_ms: boot.at_ms, end: TickEnd::Task(id) });
                    schedule.progress.counts.tasks += 1;
                });
                // The next scan may come after the task has finished.
                engine.annotate(id, Annotation::Retain(task_store::WAITER));
            }
        }
    }

    fn compact_boots(&mut self, engine: &mut Control<'_>, now: Now, room: &mut u64) {
        if now.at < self.next_boot_pass || !engine.has_feature(Feature::CompactBoots) {
            return;
        }
        self.next_boot_pass = now.at + horizon::PASS_INTERVAL;
        for (key, _) in self.loaded.iter().filter(|(_, loaded)| loaded.ticks.is_reboot()) {
            if let Some(schedule) = engine.db().schedule_at(*key).map(|schedule| schedule.id) {
                horizon::advance(engine, now, schedule, room);
            }
        }
    }
}

fn entry_name(schedule: ScheduleId, node: &NodeId) -> String {
    format!("{schedule}/{node}")
}

/// Returns the matching nodes that have booted since the schedule was added, and for which it has not run.
fn new_boots(engine: &Engine, now: Now, schedule: &Schedule) -> Vec<(u128, NodeId, Boot)> {
    let need = Need::of(&schedule.spec.task);
    let nodes = engine.fleet().iter().filter(|(_, runner)| runner.member.is_some() && runner.suits(&need));
    let boots = nodes.filter_map(|(node, runner)| Some((node, runner.capacity.boot?)));
    let is_new = |(node, boot): &(&NodeId, Boot)| {
        boot.at_ms > schedule.created_ms
            && match engine.db().entry::<Incarnation>(Owner::Boots, &entry_name(schedule.id, node)) {
                Some(handled) => handled != boot.id,
                None => boot.at_ms > horizon::horizon_ms(engine.db(), now, schedule.id),
            }
    };
    boots.filter(is_new).map(|(node, boot)| (schedule.key(), node.clone(), boot)).collect()
}

/// Deletes the recorded boots of a schedule that is being removed.
pub(crate) fn remove_boots(engine: &mut Control<'_>, schedule: ScheduleId) {
    let prefix = format!("{schedule}/");
    let names = engine.db().entry_names(Owner::Boots).filter(|name| name.starts_with(&prefix));
    for name in names.map(str::to_owned).collect::<Vec<_>>() {
        engine.remove_entry(Owner::Boots, &name);
    }
}
