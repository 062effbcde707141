//! The recorded winners of races, which a forced retry can make obsolete.

use std::collections::BTreeSet;

use proto::TaskId;
use proto::workflow::Registration;
use task_engine::Control;
use task_store::Owner;

use super::history::{History, Step};
use super::ledger::entry_name;

/// The name prefix of the values that record races. Each contains the name of the winner as JSON.
const RACE: &str = "first:";

/// The new contents of a workflow's registrations, by the names of their entries.
#[derive(Debug, Default)]
pub(super) struct Reopened(Vec<(String, Registration)>);

impl Reopened {
    /// Removes the races whose winners followed a step in `from`, and are repeated. A recorded timeout would
    /// otherwise win again, although the repeated wait may end in time.
    pub(super) fn new(history: &History<'_>, repeated: &[Step<'_>], from: &[String]) -> Self {
        let origins: Vec<_> = from.iter().filter_map(|name| history.step(name)).collect();
        let later = repeated.iter().filter(|step| origins.iter().any(|origin| origin.precedes(step.task)));
        let later: BTreeSet<_> = later.map(|step| step.name).collect();
        let registrations = &history.ledger.registrations;
        let values = registrations.iter().flat_map(|registration| &registration.values);
        let has_later_winner =
            |text: &str| serde_json::from_str::<String>(text).is_ok_and(|name| later.contains(name.as_str()));
        let races = values.filter(|(name, text)| race_of(name) == Some(name) && has_later_winner(text));
        let races: BTreeSet<_> = races.map(|(name, _)| name.as_str()).collect();
        let is_obsolete = |name: &String| race_of(name).is_some_and(|race| races.contains(race));
        let mut changed = Vec::new();
        for (number, registration) in registrations.iter().enumerate() {
            if registration.values.keys().any(is_obsolete) {
                let mut registration = registration.clone();
                registration.values.retain(|name, _| !is_obsolete(name));
                changed.push((entry_name(history.record, number), registration));
            }
        }
        Self(changed)
    }

    /// Stores the registrations. The caller begins a new round, which invalidates the cached histories.
    pub(super) fn store(self, engine: &mut Control<'_>, id: TaskId) {
        for (name, registration) in self.0 {
            engine.put_entry(Owner::Task(id), &name, &registration);
        }
    }
}

/// Returns `first:KEY` for the values `first:KEY` and `first:KEY:DETAIL`.
fn race_of(name: &str) -> Option<&str> {
    let key = name.strip_prefix(RACE)?.split(':').next()?;
    name.get(..RACE.len() + key.len())
}
