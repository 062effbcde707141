//! The newest bodies that were stored or read, so that starting or showing their tasks needs no further read.

use std::collections::BTreeMap;

use bytes::Bytes;

/// Upper bound on the size of the cached bodies, in bytes. It is an eighth of the default budget of the log.
const BYTES_MAX: usize = 32 << 20;

/// The opening segment of the term that stored a body, and the body's number in that term.
pub(super) type Key = (u64, u64);

/// The cached bodies. The oldest are evicted first. A body never changes, so no entry is outdated.
#[derive(Debug, Default)]
pub(super) struct Cache {
    bodies: BTreeMap<Key, Bytes>,
    bytes: usize,
}

impl Cache {
    pub(super) fn insert(&mut self, key: Key, data: Bytes) {
        self.bytes += data.len();
        self.bytes -= self.bodies.insert(key, data).map_or(0, |same| same.len());
        while self.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.bodies.pop_first()
        {
            self.bytes -= oldest.len();
        }
    }

    pub(super) fn get(&self, key: Key) -> Option<Bytes> {
        self.bodies.get(&key).cloned()
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.bytes -= self.bodies.remove(&key).map_or(0, |data| data.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_bodies_are_evicted_at_the_limit() {
        let (mut cache, quarter) = (Cache::default(), Bytes::from(vec![0; BYTES_MAX / 4]));
        (0..6).for_each(|number| cache.insert((2, number), quarter.clone()));
        cache.remove((2, 3));
        // A body that is inserted twice counts once, and one of an earlier term displaces no newer one.
        for key in [(2, 6), (2, 6), (1, 9)] {
            cache.insert(key, quarter.clone());
        }
        let cached: Vec<_> = (0..7).filter(|number| cache.get((2, *number)).is_some()).collect();
        assert_eq!(cached, [2, 4, 5, 6]);
    }
}
