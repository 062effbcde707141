//! Changes of an ensemble's members that keep what it has stored.

use crate::Members;

/// Reason why the members of an ensemble that has stored something must not become these in one step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeChange {
    /// A member would get another id, since that follows from its place. Contains a list in which nobody does.
    #[error("existing members must keep their positions in the list: use --members {}", .0.join(","))]
    Moved(Vec<String>),
    /// A member that stays has an id that the shorter list does not have.
    #[error(
        "existing members must keep their positions in the list, so only the last members can be removed \
         without a replacement"
    )]
    Shifted,
    /// The machines that are added could agree on an empty state, or those that go on the present one.
    #[error(
        "cannot change this many members at once, because a quorum could form without the stored data: \
         replace one machine at a time, and wait until each has joined"
    )]
    TooMany,
}

impl Members {
    /// Checks that members with these ids and hosts can become this list, machine by machine, without losing what they have stored.
    ///
    /// # Errors
    /// A member would get another id, or no majority is left of those who know what is stored.
    pub fn can_follow(&self, present: &[(u8, String)]) -> Result<(), UnsafeChange> {
        let hosts = self.hosts();
        let place = |host: &String| hosts.iter().position(|other| other == host);
        // Ids begin with 1.
        let staying: Vec<_> = present
            .iter()
            .filter_map(|(id, host)| Some((usize::from(*id).wrapping_sub(1), place(host)?, host)))
            .collect();
        // Checked first, because no order of the list would be accepted then.
        let majority = |count: usize| count / 2 + 1;
        if staying.len() < majority(present.len()) || hosts.len() - staying.len() >= majority(hosts.len()) {
            return Err(UnsafeChange::TooMany);
        }
        if staying.iter().any(|(id, place, _)| id != place) {
            return Err(self.reordered(&staying).map_or(UnsafeChange::Shifted, UnsafeChange::Moved));
        }
        Ok(())
    }

    /// Returns these hosts in an order that leaves those that stay at their ids. `None` if there is none.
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
