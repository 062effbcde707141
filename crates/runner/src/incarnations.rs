//! The record of the daemons that have used the runner's directory.

use std::io;
use std::path::Path;

use proto::Incarnation;
use serde::{Deserialize, Serialize};

use crate::store::{self, OpenError, Store};

/// Upper bound on the retained incarnations, because each heartbeat lists those that have terminated.
const HISTORY_MAX: usize = 64;

/// Contents of `incarnations.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incarnations {
    pub(crate) machine_id: String,
    /// The incarnations, oldest first, including the current one.
    pub(crate) history: Vec<Incarnation>,
    /// Earlier incarnations whose attempts have all finished or were adopted.
    pub(crate) ended: Vec<Incarnation>,
    /// The name under which the attempts in the directory run. Release 0.3 does not record it.
    #[serde(default)]
    pub(crate) node: Option<proto::NodeId>,
}

impl Incarnations {
    /// Adds a new incarnation to the record. The second value is false if the directory was copied from another machine, which
    /// may still run its attempts.
    pub(crate) fn begin(
        old: Option<Incarnations>,
        machine_id: &str,
        incarnation: Incarnation,
    ) -> (Incarnations, bool) {
        let (mut incarnations, ours) = match old {
            Some(old) if old.machine_id == machine_id => (old, true),
            other => {
                let machine_id = machine_id.to_owned();
                (
                    Incarnations { machine_id, history: Vec::new(), ended: Vec::new(), node: None },
                    other.is_none(),
                )
            }
        };
        incarnations.history.retain(|earlier| *earlier != incarnation);
        incarnations.history.push(incarnation);
        let surplus = incarnations.history.len().saturating_sub(HISTORY_MAX);
        incarnations.history.drain(..surplus);
        incarnations
            .ended
            .retain(|earlier| incarnations.history.contains(earlier) && *earlier != incarnation);
        (incarnations, ours)
    }

    /// Marks all earlier incarnations as terminated.
    pub(crate) fn end_predecessors(&mut self) {
        self.ended = self.history.iter().rev().skip(1).rev().copied().collect();
    }
}

/// Removes the unfinished attempts and their incarnations from a data directory that may be a copy, so that the next runner does not
/// report them as terminated. Finished attempts retain their outcomes and output. Blocking.
///
/// # Errors
/// The runner's directory is in use, or cannot be read or written.
pub fn disown_attempts(data_dir: &Path) -> io::Result<()> {
    let store = Store::open(data_dir).map_err(|error| match error {
        OpenError::InUse => io::ErrorKind::ResourceBusy.into(),
        OpenError::Io(error) => error,
    })?;
    remove_unfinished(&store)?;
    let Some(copied) = store::read_whole::<Incarnations>(&store.incarnations())? else { return Ok(()) };
    store::write_durably(
        &store.incarnations(),
        &Incarnations { history: Vec::new(), ended: Vec::new(), ..copied },
    )
}

/// Removes the attempts that have no outcome, and may thus be running on another machine. Blocking.
pub(crate) fn remove_unfinished(store: &Store) -> io::Result<()> {
    for attempt in store.list()? {
        if !store::is_intact(store.root(), attempt) || store.outcome(attempt)?.is_none() {
            // The scan must not find it, so a removal in place cannot be left to the background.
            store.purge(attempt).or_else(|_| removal::remove(store.attempt(attempt)))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn incarnation(n: u128) -> Incarnation {
        Incarnation::from_u128(n)
    }

    #[test]
    fn incarnations_follow_each_other_on_one_machine() {
        let (first, ours) = Incarnations::begin(None, "m", incarnation(1));
        assert!(ours && first.ended.is_empty());
        let (mut second, ours) = Incarnations::begin(Some(first), "m", incarnation(2));
        assert!(ours && second.ended.is_empty(), "nothing is claimed before it is done");
        second.end_predecessors();
        assert_eq!(
            (second.history.as_slice(), second.ended.as_slice()),
            (&[incarnation(1), incarnation(2)][..], &[incarnation(1)][..])
        );
    }

    #[test]
    fn a_copied_disk_claims_nothing() {
        let (first, _) = Incarnations::begin(None, "m", incarnation(1));
        let (mut twin, ours) = Incarnations::begin(Some(first), "other", incarnation(2));
        twin.end_predecessors();
        assert!(!ours && twin.ended.is_empty());
    }

    #[test]
    fn the_history_is_bounded() {
        let mut incarnations = None;
        for n in 0..200 {
            let (mut next, _) = Incarnations::begin(incarnations, "m", incarnation(n));
            next.end_predecessors();
            incarnations = Some(next);
        }
        let incarnations = incarnations.unwrap();
        assert_eq!((incarnations.history.len(), incarnations.ended.len()), (HISTORY_MAX, HISTORY_MAX - 1));
    }
}
