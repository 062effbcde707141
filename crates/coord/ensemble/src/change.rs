//! Checks that a membership change preserves the ensemble's data.

use crate::Members;

/// The reason why an ensemble with stored data cannot change to a member list in one step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeChange {
    /// A member's ID, which is its position in the list, would change. Contains a list that preserves all IDs.
    #[error("existing members must keep their positions in the list: use --members {}", .0.join(","))]
    Moved(Vec<String>),
    /// A remaining member's ID exceeds the length of the new list.
    #[error(
        "existing members must keep their positions in the list, so only the last members can be removed \
         without a replacement"
    )]
    Shifted,
    /// The new machines could form a quorum with an empty state, or too few members remain for a quorum of the current ensemble.
    #[error(
        "cannot change this many members at once, because a quorum could form without the stored data: \
         replace one machine at a time, and wait until each has joined"
    )]
    TooMany,
}

impl Members {
    /// Checks that the members in `present`, given by ID and host, can change to this list one machine at a time without data
    /// loss.
    ///
    /// # Errors
    /// A member's ID would change, or the members that have the data would not form a majority.
    pub fn can_follow(&self, present: &[(u8, String)]) -> Result<(), UnsafeChange> {
        let hosts = self.hosts();
        let place = |host: &String| hosts.iter().position(|other| other == host);
        // IDs start at 1.
        let staying: Vec<_> = present
            .iter()
            .filter_map(|(id, host)| Some((usize::from(*id).wrapping_sub(1), place(host)?, host)))
            .collect();
        // Checked first, because reordering the list cannot fix this error.
        let majority = |count: usize| count / 2 + 1;
        if staying.len() < majority(present.len()) || hosts.len() - staying.len() >= majority(hosts.len()) {
            return Err(UnsafeChange::TooMany);
        }
        if staying.iter().any(|(id, place, _)| id != place) {
            return Err(self.reordered(&staying).map_or(UnsafeChange::Shifted, UnsafeChange::Moved));
        }
        Ok(())
    }

    /// Reorders these hosts so that the remaining members keep their IDs. Returns `None` if that is impossible.
    fn reordered(&self, staying: &[(usize, usize, &String)]) -> Option<Vec<String>> {
        let hosts = self.hosts();
        let mut added = hosts.iter().filter(|host| staying.iter().all(|(_, _, other)| other != host));
        let at = |index: usize| staying.iter().find(|(id, ..)| *id == index).map(|(_, _, host)| *host);
        let order: Option<Vec<_>> =
            (0..hosts.len()).map(|index| at(index).or_else(|| added.next()).cloned()).collect();
        order.filter(|_| staying.iter().all(|(id, ..)| *id < hosts.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_those_who_know_stays_at_its_ids() {
        let moved = |list: &str| Err(UnsafeChange::Moved(list.split(',').map(str::to_owned).collect()));
        let rows = [
            ("a,b,c", "a,b,c", Ok(())),
            ("a,b,c", "a,b,d", Ok(())),
            ("a,b,c", "d,b,c", Ok(())),
            ("a,b,c", "a,b,c,d,e", Ok(())),
            ("a,b,c,d,e", "a,b,c", Ok(())),
            ("a,b,c,d,e", "a,b,c,f,g", Ok(())),
            ("a,b,c", "b,a,c", moved("a,b,c")),
            ("a,b,c", "b,c,d", moved("d,b,c")),
            ("a,b,c,d,e", "c,d,e", Err(UnsafeChange::Shifted)),
            // Two machines with empty disks would be a majority.
            ("a,b,c", "a,d,e", Err(UnsafeChange::TooMany)),
            ("a,b,c", "d,e,a", Err(UnsafeChange::TooMany)),
            ("a,b,c", "a,b,c,d,e,f,g", Err(UnsafeChange::TooMany)),
            ("a,b,c,d,e", "a,b,f", Err(UnsafeChange::TooMany)),
            ("a,b,c", "d,e,f", Err(UnsafeChange::TooMany)),
        ];
        for (present, wanted, expected) in rows {
            let present: Vec<_> = (1..).zip(present.split(',').map(str::to_owned)).collect();
            assert_eq!(
                Members::parse(wanted).unwrap().can_follow(&present),
                expected,
                "{present:?} {wanted}"
            );
        }
    }
}
