//! The delivery errors and discarded events of targets. They are stored in the log, so that a new leader continues to report
//! them.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::notify::{DeliveryError, TargetState};
use task_engine::Control;
use task_store::{Database, Owner};

use crate::Notices;

/// The name prefix of the target entries.
pub(crate) const PREFIX: &str = "target";

fn read(db: &Database, target: &str) -> TargetState {
    db.entry(Owner::Failing, &format!("{PREFIX} {target}")).unwrap_or_default()
}

fn write(engine: &mut Control<'_>, target: &str, state: &TargetState) {
    engine.put_entry(Owner::Failing, &format!("{PREFIX} {target}"), state);
}

/// Counts events that a target, or one of its recipients, will never receive.
pub(crate) fn count_discarded(engine: &mut Control<'_>, target: &str, events: u64) {
    let state = read(engine.db(), target);
    let (discarded, discarded_ms) = (state.discarded.saturating_add(events), Some(engine.db().wall_ms()));
    write(engine, target, &TargetState { discarded, discarded_ms, ..state });
}

impl Notices {
    /// Sets or clears the `errors` of some targets, and returns the states of all.
    pub fn update_targets(
        &self,
        engine: &mut Control<'_>,
        errors: BTreeMap<String, Option<DeliveryError>>,
    ) -> BTreeMap<String, TargetState> {
        for (target, error) in errors.into_iter().filter(|(target, _)| self.routes.contains_key(target)) {
            let state = TargetState { error, ..read(engine.db(), &target) };
            write(engine, &target, &state);
        }
        let counts = self.outbox.counts();
        let state = |target: &String| TargetState {
            pending: counts.get(target).copied().unwrap_or(0),
            ..read(engine.db(), target)
        };
        self.routes.keys().map(|target| (target.clone(), state(target))).collect_map()
    }

    /// Deletes notices that cannot be delivered, each given by its ID and its count, and counts their events.
    pub fn discard_notices(&mut self, engine: &mut Control<'_>, target: &str, notices: &[(u64, u64)]) {
        for (id, count) in notices {
            if self.outbox.contains(target, *id) {
                count_discarded(engine, target, *count);
                self.outbox.delivered(engine, target, *id, *count, &[]);
            }
        }
    }
}
