//! A map of queue positions that has two orders: by rank, and strictly by priority.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use super::Place;

/// A position that sorts by descending priority, and then by rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByPriority(pub(super) Place);

impl Ord for ByPriority {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        (Reverse(self.0.priority()), self.0).cmp(&(Reverse(other.0.priority()), other.0))
    }
}

impl PartialOrd for ByPriority {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The positions that represent a group of tasks in an index. They are equal if the group has one priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Front {
    /// The first position by rank.
    pub(super) first: Place,
    /// The first position of the highest priority.
    pub(super) top: Place,
}

/// Values by their positions. While all have the same priority, this costs as much as a single map.
#[derive(Debug, PartialEq)]
pub(super) struct Ranked<T> {
    entries: BTreeMap<ByPriority, T>,
    /// The first position of each priority except the highest.
    lower_firsts: BTreeSet<Place>,
}

impl<T> Default for Ranked<T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), lower_firsts: BTreeSet::new() }
    }
}

impl<T> Ranked<T> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the first entry by rank.
    pub(super) fn first(&self) -> Option<(Place, &T)> {
        let (&ByPriority(top), value) = self.entries.first_key_value()?;
        match self.lower_firsts.first() {
            Some(&first) if first < top => Some((first, self.entries.get(&ByPriority(first))?)),
            _ => Some((top, value)),
        }
    }

    pub(super) fn front(&self) -> Option<Front> {
        let top = self.top()?;
        Some(Front { first: self.lower_firsts.first().map_or(top, |first| top.min(*first)), top })
    }

    /// Returns the entries by descending priority, and then by rank.
    pub(super) fn by_priority(&self) -> impl Iterator<Item = (Place, &T)> {
        self.entries.iter().map(|(place, value)| (place.0, value))
    }

    pub(super) fn insert(&mut self, place: Place, value: T) {
        match self.top() {
            Some(top) if place.priority() > top.priority() => _ = self.lower_firsts.insert(top),
            Some(top) if place.priority() < top.priority() => {
                let first = self.first_of(place.priority()).unwrap_or(place);
                if place <= first {
                    self.lower_firsts.remove(&first);
                    self.lower_firsts.insert(place);
                }
            }
            _ => {}
        }
        self.entries.insert(ByPriority(place), value);
    }

    pub(super) fn remove(&mut self, place: Place) -> Option<T> {
        let value = self.entries.remove(&ByPriority(place))?;
        if self.lower_firsts.is_empty() {
            return Some(value);
        }
        if self.lower_firsts.remove(&place) {
            self.lower_firsts.extend(self.first_of(place.priority()));
        } else if let Some(top) = self.top() {
            // A lower priority may have become the highest.
            self.lower_firsts.remove(&top);
        }
        Some(value)
    }

    /// Moves the entries of a group from one front to another. `None` only adds or only removes the group.
    pub(super) fn shift(&mut self, from: Option<Front>, to: Option<Front>, value: T)
    where
        T: Clone,
    {
        if let Some(Front { first, top }) = from {
            self.remove(first);
            if top != first {
                self.remove(top);
            }
        }
        if let Some(Front { first, top }) = to {
            if top != first {
                self.insert(top, value.clone());
            }
            self.insert(first, value);
        }
    }

    fn top(&self) -> Option<Place> {
        self.entries.first_key_value().map(|(place, _)| place.0)
    }

    fn first_of(&self, priority: i32) -> Option<Place> {
        let (first, _) = self.entries.range(ByPriority(Place::before_all(priority))..).next()?;
        Some(first.0).filter(|first| first.priority() == priority)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn both_orders_match_a_sorted_list() {
        let (mut ranked, mut places) = (Ranked::default(), BTreeSet::new());
        let mut bits = 0x9e37_79b9_7f4a_7c15_u64;
        for _ in 0..5_000 {
            bits ^= bits << 13;
            bits ^= bits >> 7;
            bits ^= bits << 17;
            let number = bits % 9;
            let place = Place::new((number % 4) as i32, number * 37 % 11, Duration::from_millis(2), number);
            if (bits >> 20).is_multiple_of(2) {
                ranked.insert(place, number);
                places.insert(place);
            } else {
                assert_eq!(ranked.remove(place).is_some(), places.remove(&place));
            }
            let top = places.iter().copied().min_by_key(|place| Reverse(place.priority()));
            let front = places.first().zip(top).map(|(first, top)| Front { first: *first, top });
            assert_eq!(ranked.front(), front);
            assert_eq!(ranked.first().map(|(place, _)| place), places.first().copied());
            let priorities: BTreeSet<i32> = places.iter().map(|place| place.priority()).collect();
            assert_eq!(ranked.lower_firsts.len(), priorities.len().saturating_sub(1));
        }
    }
}
