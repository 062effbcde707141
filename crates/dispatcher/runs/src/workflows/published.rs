//! The values that a workflow publishes. They are one entry, which outlives restarts and the end of the workflow.

use std::collections::BTreeMap;

use proto::TaskId;
use task_engine::Control;
use task_store::{Database, Owner};

const ENTRY: &str = "published";

/// JSON text by name.
pub(super) type Values = BTreeMap<String, String>;

pub(super) fn load(db: &Database, id: TaskId) -> Values {
    db.entry(Owner::Task(id), ENTRY).unwrap_or_default()
}

/// Returns all values of a workflow after a decision has published `new`, or `None` if that changes nothing.
pub(super) fn merged(db: &Database, id: TaskId, new: &Values) -> Option<Values> {
    let mut values = (!new.is_empty()).then(|| load(db, id))?;
    let differs = new.iter().any(|(name, value)| values.get(name) != Some(value));
    differs.then(|| {
        values.extend(new.clone());
        values
    })
}

pub(super) fn store(engine: &mut Control<'_>, id: TaskId, values: &Values) {
    engine.put_entry(Owner::Task(id), ENTRY, values);
}
