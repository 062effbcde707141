//! Divides a bounded number of connection slots among local users, so that no user can take all of them.
//!
//! | Peer | Maximum share |
//! |---|---|
//! | Root, the node's own user, and peers whose user the kernel does not report | All slots |
//! | Any other user | A quarter |
//! | All other users together | Three quarters |
//!
//! Open connections and pending handshakes have separate slots.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::net::{OVERFLOW_USER, Origin};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Peers whose connections are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Party {
    /// Root, the node's own user, and peers whose user the kernel does not report, such as TCP peers.
    Unlimited,
    /// Any other user of this machine.
    User(u32),
}

impl Party {
    /// Classifies a peer. The overflow ID represents all unmapped users, so it never counts as the node's own user.
    pub(crate) fn of(origin: Origin, own_user: u32) -> Self {
        match origin {
            Origin::Unix { user, .. } if user != 0 && (user != own_user || user == OVERFLOW_USER) => {
                Self::User(user)
            }
            _ => Self::Unlimited,
        }
    }
}

/// Number of connections of each party.
pub(crate) type Counts = BTreeMap<Party, usize>;

/// The limit that one more connection would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub(crate) enum Full {
    /// The user has reached the limit for a single user.
    #[strum(to_string = "{max} for user {user}")]
    User { user: u32, max: usize },
    /// The users other than root and the node's own user have reached their combined limit.
    #[strum(to_string = "{max} for all users other than root and the node's user")]
    Users { max: usize },
    /// All slots are in use.
    #[strum(to_string = "{max} for this node")]
    All { max: usize },
}

impl Full {
    /// Checks that one more connection of `party` is within the limits for `max` slots.
    pub(crate) fn check(max: usize, taken: &Counts, party: Party) -> Result<(), Self> {
        let quarter = max / 4;
        if let Party::User(user) = party {
            let (max, users_max) = (quarter.max(1), max - quarter);
            if taken.get(&party).is_some_and(|taken| *taken >= max) {
                return Err(Self::User { user, max });
            }
            let users = taken.iter().filter(|(party, _)| matches!(party, Party::User(_)));
            if users.map(|(_, taken)| taken).sum::<usize>() >= users_max {
                return Err(Self::Users { max: users_max });
            }
        }
        if taken.values().sum::<usize>() >= max { Err(Self::All { max }) } else { Ok(()) }
    }

    /// Returns the party that must release a slot for a new connection of `party`: `party` itself if it is at its own limit,
    /// otherwise the one with the most slots. Root and the node's own user are never evicted for other users.
    pub(crate) fn yielding(self, taken: &Counts, party: Party) -> Option<Party> {
        if matches!(self, Self::User { .. }) {
            return Some(party);
        }
        let may = |other: &Party| party == Party::Unlimited || *other != Party::Unlimited;
        let most = taken.iter().filter(|(other, _)| may(other)).max_by_key(|(_, taken)| **taken);
        most.map(|(party, _)| *party)
    }

    /// Returns the message for a peer whose connection is rejected.
    pub(crate) fn open(self) -> String {
        match self {
            Self::User { .. } | Self::Users { .. } => {
                format!("too many connections (maximum {self}): close some connections or retry later")
            }
            Self::All { .. } => {
                format!("too many connections (maximum {self}): try another node")
            }
        }
    }

    /// Returns the message for a peer whose pending handshake is evicted.
    pub(crate) fn begun(self) -> String {
        format!("too many pending handshakes (maximum {self}): try again")
    }
}

/// The slots for open connections.
#[derive(Debug)]
pub(crate) struct Places {
    max: usize,
    /// A semaphore for each party that has connections, with `max` permits.
    taken: BTreeMap<Party, Arc<Semaphore>>,
}

impl Places {
    pub(crate) fn new(max: usize) -> Self {
        Self { max: max.min(Semaphore::MAX_PERMITS), taken: BTreeMap::new() }
    }

    /// Acquires a slot, which is released when the permit is dropped.
    pub(crate) fn take(&mut self, party: Party) -> Result<OwnedSemaphorePermit, Full> {
        let max = self.max;
        let taken = |places: &Semaphore| max - places.available_permits().min(max);
        self.taken.retain(|_, places| taken(places) > 0);
        let counts = self.taken.iter().map(|(party, places)| (*party, taken(places))).collect();
        Full::check(max, &counts, party)?;
        let places = self.taken.entry(party).or_insert_with(|| Arc::new(Semaphore::new(max)));
        Arc::clone(places).try_acquire_owned().map_err(|_| Full::All { max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADA: Party = Party::User(1_001);
    const BOB: Party = Party::User(1_002);

    #[test]
    fn root_and_the_nodes_own_user_have_no_share() {
        let party = |user, own| Party::of(Origin::Unix { user, group: 0, process: None }, own);
        assert_eq!(
            [party(0, 7), party(7, 7), party(7, 0)],
            [Party::Unlimited, Party::Unlimited, Party::User(7)]
        );
        assert_eq!(party(OVERFLOW_USER, OVERFLOW_USER), Party::User(OVERFLOW_USER));
        assert_eq!(Party::of(Origin::Other, 0), Party::Unlimited);
    }

    #[test]
    fn nobody_takes_the_places_of_others() {
        let mut places = Places::new(8);
        let mut take =
            |party, count: usize| (0..count).map(|_| places.take(party)).collect::<Result<Vec<_>, _>>();
        let ada = take(ADA, 2).unwrap();
        assert_eq!(take(ADA, 1).unwrap_err(), Full::User { user: 1_001, max: 2 });
        let _others = [take(BOB, 2).unwrap(), take(Party::User(1_003), 2).unwrap()];
        assert_eq!(take(Party::User(1_004), 1).unwrap_err(), Full::Users { max: 6 });
        let root = take(Party::Unlimited, 2).unwrap();
        assert_eq!(take(Party::Unlimited, 1).unwrap_err(), Full::All { max: 8 });
        drop(ada);
        let more = take(Party::Unlimited, 2).unwrap();
        assert_eq!(take(ADA, 1).unwrap_err(), Full::All { max: 8 }, "root may take all");
        drop((root, more));
        assert_eq!(take(ADA, 2).unwrap().len(), 2);
    }

    #[test]
    fn the_smallest_node_has_a_place_for_everybody() {
        let mut places = Places::new(1);
        drop(places.take(ADA).unwrap());
        let _root = places.take(Party::Unlimited).unwrap();
        assert_eq!(places.take(ADA).unwrap_err(), Full::All { max: 1 });
    }

    #[test]
    fn who_has_the_most_makes_place_and_root_only_for_its_own() {
        let taken = Counts::from([(Party::Unlimited, 4), (ADA, 1), (BOB, 3)]);
        let all = Full::All { max: 8 };
        assert_eq!(all.yielding(&taken, Party::Unlimited), Some(Party::Unlimited));
        assert_eq!(all.yielding(&taken, ADA), Some(BOB));
        assert_eq!(Full::User { user: 1_001, max: 1 }.yielding(&taken, ADA), Some(ADA));
        assert_eq!(all.yielding(&Counts::from([(Party::Unlimited, 8)]), ADA), None);
    }
}
