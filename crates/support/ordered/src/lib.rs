//! Sorting and collecting into maps, without a copy of the sort algorithm for each call site.
//!
//! The standard library compiles its sort again for every closure, and for every iterator that is collected
//! into a [`BTreeMap`]. Its functions are faster, so prefer them for very large inputs and in hot loops.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Collects pairs into a map by inserting them.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Like [`Iterator::collect`]: the last value of a repeated key is retained.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

/// Sorts a slice by sorting its indexes.
pub trait OrderByKey<T> {
    /// Like [`slice::sort_by_key`]: the sort is stable.
    fn order_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K);
}

impl<T> OrderByKey<T> for [T] {
    fn order_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        let order = sorted_indexes(self.len(), &|a, b| key(&self[a]).cmp(&key(&self[b])));
        permute(order, &mut |a, b| self.swap(a, b));
    }
}

fn sorted_indexes(length: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<_> = (0..length).collect();
    indexes.sort_by(|&a, &b| compare(a, b));
    indexes
}

/// Moves the element at `sources[i]` to position `i`, by following each cycle of the permutation once.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_match_the_standard_library_for_all_short_inputs() {
        for length in 0..=5_u32 {
            for digits in 0..length.pow(length) {
                let mut pairs: Vec<_> = (0..length).map(|i| (digits / length.pow(i) % length, i)).collect();
                assert_eq!(pairs.iter().copied().collect_map(), pairs.iter().copied().collect());
                let mut expected = pairs.clone();
                expected.sort_by_key(|(key, _)| *key);
                pairs.order_by_key(|(key, _)| *key);
                assert_eq!(pairs, expected);
            }
        }
    }
}
