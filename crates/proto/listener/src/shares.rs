//! Divides a quantity, such as connections or bytes, among callers. Nothing waits here.

use std::collections::BTreeMap;
use std::sync::Arc;

use lifecycle::Mutex;

/// A limited quantity, of which one caller can take three quarters. Clones share it.
#[derive(Clone, Debug)]
pub struct Shares {
    max: usize,
    taken: Arc<Mutex<Taken>>,
}

#[derive(Debug, Default)]
struct Taken {
    total: usize,
    /// The amount of each caller that has any.
    callers: BTreeMap<String, usize>,
}

/// A part of the [`Shares`], released on drop.
#[derive(Debug)]
pub struct Share {
    taken: Arc<Mutex<Taken>>,
    caller: String,
    amount: usize,
}

impl Shares {
    /// Creates a quantity of `max` units.
    pub fn new(max: usize) -> Self {
        Self { max, taken: Arc::default() }
    }

    /// Returns the limit of all callers.
    pub const fn max(&self) -> usize {
        self.max
    }

    /// Returns the limit of one caller.
    pub const fn caller_max(&self) -> usize {
        self.max - self.max / 4
    }

    /// Takes `amount` units for `caller`. Returns `None` if that would exceed a limit.
    pub fn take(&self, caller: &str, amount: usize) -> Option<Share> {
        let mut taken = self.taken.lock();
        let own = taken.callers.get(caller).copied().unwrap_or_default();
        if amount > self.max - taken.total || amount > self.caller_max() - own {
            return None;
        }
        taken.total += amount;
        taken.callers.insert(caller.to_owned(), own + amount);
        Some(Share { taken: Arc::clone(&self.taken), caller: caller.to_owned(), amount })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.total -= self.amount;
        match taken.callers.get_mut(&self.caller) {
            Some(own) if *own > self.amount => *own -= self.amount,
            _ => drop(taken.callers.remove(&self.caller)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_leaves_a_quarter_to_the_others() {
        let shares = Shares::new(8);
        let first = [shares.take("a", 4).unwrap(), shares.take("a", 2).unwrap()];
        assert!(shares.take("a", 1).is_none());
        let second = shares.take("b", 2).unwrap();
        assert!(shares.take("c", 1).is_none());
        drop(first);
        assert!(shares.take("c", 6).is_some());
        drop(second);
        assert!(shares.taken.lock().callers.is_empty(), "idle callers are removed");
    }
}
