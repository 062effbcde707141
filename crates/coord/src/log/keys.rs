//! A map indexed by record key.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;

use foldhash::SharedSeed;
use foldhash::quality::SeedableRandomState;

/// Number of a key's leading bits that choose its table.
const TABLE_BITS: u32 = 8;

/// Ratio of a table's capacity to its length above which it is shrunk.
const SPARSE_RATIO: usize = 3;

/// Length below which a table is not shrunk further, so that small bursts cause no reallocation.
const SHRUNK_LEN_MIN: usize = 16;

/// A map from the keys of log records to values, with ordered iteration.
///
/// Most keys are random, so a large search tree would incur a cache miss at each level. Instead, the leading bits of a key select
/// one of many small hash tables. This keeps each resize short, and keys with a common prefix can be found without scanning the
/// others.
pub struct KeyMap<V> {
    /// The keys are pairs, because the alignment of `u128` would pad many entries.
    tables: Vec<HashMap<(u64, u64), V, SeedableRandomState>>,
    len: usize,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        // Clients choose task IDs, so the seed comes from the operating system. foldhash would derive its own from addresses.
        let state =
            SeedableRandomState::with_seed(RandomState::new().hash_one(()), SharedSeed::global_random());
        let tables = (0..1 << TABLE_BITS).map(|_| HashMap::with_hasher(state.clone()));
        Self { tables: tables.collect(), len: 0 }
    }
}

const fn table(key: u128) -> usize {
    (key >> (u128::BITS - TABLE_BITS)) as usize
}

const fn halves(key: u128) -> (u64, u64) {
    ((key >> 64) as u64, key as u64)
}

/// Returns the minimum capacity of a rebuilt table. The headroom amortizes the cost of the next rebuild.
const fn with_headroom(len: usize) -> usize {
    len + len / 8 + 1
}

impl<V> KeyMap<V> {
    /// Number of keys.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there is no key.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of a key.
    pub fn get(&self, key: u128) -> Option<&V> {
        self.tables[table(key)].get(&halves(key))
    }

    /// Returns a mutable reference to the value of a key.
    pub fn get_mut(&mut self, key: u128) -> Option<&mut V> {
        self.tables[table(key)].get_mut(&halves(key))
    }

    /// Sets the value of a key, and returns the previous value.
    pub fn insert(&mut self, key: u128, value: V) -> Option<V> {
        let table = &mut self.tables[table(key)];
        if table.len() == table.capacity() {
            // Removed keys leave tombstones, which would make a table of constant length double its size.
            let empty = HashMap::with_capacity_and_hasher(with_headroom(table.len()), table.hasher().clone());
            let full = std::mem::replace(table, empty);
            table.extend(full);
        }
        let before = table.insert(halves(key), value);
        self.len += usize::from(before.is_none());
        before
    }

    /// Removes a key, and returns its value. Frees the memory of a table that has become sparse.
    pub fn remove(&mut self, key: u128) -> Option<V> {
        let table = &mut self.tables[table(key)];
        let removed = table.remove(&halves(key));
        if table.capacity() > SPARSE_RATIO * table.len().max(SHRUNK_LEN_MIN) {
            table.shrink_to(with_headroom(table.len()));
        }
        self.len -= usize::from(removed.is_some());
        removed
    }

    /// Returns the values of the keys that begin with the byte `shard`, in no particular order.
    pub fn shard_mut(&mut self, shard: u8) -> impl Iterator<Item = &mut V> {
        self.tables[usize::from(shard)].values_mut()
    }

    /// Returns all keys in order, with their values.
    pub fn iter(&self) -> impl Iterator<Item = (u128, &V)> {
        self.range(0..=u128::MAX)
    }

    /// Returns the keys of a range in order, with their values. Scans all keys that share their first byte with a key in the
    /// range.
    pub fn range(&self, keys: RangeInclusive<u128>) -> impl Iterator<Item = (u128, &V)> {
        let (first, last) = (*keys.start(), *keys.end());
        let tables = self.tables.get(table(first)..=table(last)).unwrap_or_default();
        tables.iter().flat_map(move |table| {
            let entries =
                table.iter().map(|(&(high, low), value)| (u128::from(high) << 64 | u128::from(low), value));
            let mut entries: Vec<_> = entries.filter(|(key, _)| (first..=last).contains(key)).collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            entries
        })
    }
}

impl<V: fmt::Debug> fmt::Debug for KeyMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn removed_keys_free_their_memory() {
        let mut map = KeyMap::default();
        (0..10_000).for_each(|key| _ = map.insert(key, key));
        (10..10_000).for_each(|key| assert_eq!(map.remove(key), Some(key)));
        assert!(map.tables[0].capacity() <= 64);
        assert!(map.iter().map(|(key, _)| key).eq(0..10));
    }

    #[test]
    fn replacing_keys_does_not_grow_a_table() {
        let mut map = KeyMap::default();
        (0..1500).for_each(|key| _ = map.insert(key, key));
        let capacity = map.tables[0].capacity();
        for key in 1500..100_000 {
            map.remove(key - 1500);
            map.insert(key, key);
            assert!(map.tables[0].capacity() <= capacity);
        }
        assert!(map.iter().map(|(key, _)| key).eq(98_500..100_000));
    }

    proptest! {
        #[test]
        fn it_is_an_ordered_map(
            acts in prop::collection::vec((0..12u128, 0..4u32, any::<Option<u8>>()), 0..60),
            (one, other) in (0..12u128, 0..12u128),
        ) {
            let (mut map, mut model) = (KeyMap::default(), BTreeMap::new());
            // Few keys, some of them in one table.
            let key = |low: u128, table: u32| low | u128::from(table % 3) << 120 | u128::from(table) << 126;
            for (low, table, value) in acts {
                let key = key(low, table);
                match value {
                    Some(value) => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                    None => prop_assert_eq!(map.remove(key), model.remove(&key)),
                }
                prop_assert_eq!(map.get(key), model.get(&key));
                prop_assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
            }
            prop_assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
            for (first, last) in [(one, other), (key(one, 1), key(other, 3))] {
                if first <= last {
                    let range = model.range(first..=last).map(|(key, value)| (*key, value));
                    prop_assert!(map.range(first..=last).eq(range));
                }
            }
        }
    }
}
