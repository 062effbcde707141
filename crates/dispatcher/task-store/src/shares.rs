//! Division of a shared limit among kinds of tasks, so that one kind cannot exhaust it for the others.
//!
//! [`Shares`] serves limits that reject or delay new items, and [`EvictionQueue`] serves limits that evict old ones. With a single
//! kind, both behave like an undivided limit.

use std::collections::{BTreeMap, BTreeSet};

use crate::record::Account;

/// Number of the largest accounts that are considered for an eviction, which keeps its cost independent of the number of kinds.
const CANDIDATES_MAX: usize = 16;

/// Each account's use of a limit that rejects or delays new items.
#[derive(Debug, Default)]
pub struct Shares {
    used: BTreeMap<Account, usize>,
    total: usize,
}

impl Shares {
    /// Returns true if the account may use `amount` more.
    ///
    /// The capacity is twice `limit`, and an account may use as much as it leaves free. One account alone therefore gets `limit`,
    /// a second one half of that, and so on. Nothing is rejected while the total is within `limit`.
    pub fn admits(&self, account: Account, amount: usize, limit: usize) -> bool {
        (self.used(account) + amount) + (self.total + amount) <= 2 * limit
    }

    /// Returns the amount that is charged to the account.
    pub fn used(&self, account: Account) -> usize {
        self.used.get(&account).copied().unwrap_or(0)
    }

    /// Returns the amount that is charged to all accounts.
    pub const fn total(&self) -> usize {
        self.total
    }

    /// Charges an amount to the account, whether or not it is admitted.
    pub fn add(&mut self, account: Account, amount: usize) {
        self.set(account, self.used(account) + amount);
    }

    /// Reverses [`add`](Self::add).
    pub fn remove(&mut self, account: Account, amount: usize) {
        self.set(account, self.used(account).saturating_sub(amount));
    }

    fn set(&mut self, account: Account, used: usize) {
        let before = if used == 0 { self.used.remove(&account) } else { self.used.insert(account, used) };
        self.total = self.total - before.unwrap_or(0) + used;
    }
}

/// Weighted items under a limit that evicts the lowest ones first.
///
/// An account with less than half of an equal share of the total weight loses nothing. The other half of the limit goes to the
/// newest items, so that the old items of many idle kinds cannot displace the recent ones of a busy kind.
#[derive(Debug)]
#[derive_where::derive_where(Default)]
pub(crate) struct EvictionQueue<T> {
    /// The weight and the items of each account that has any.
    accounts: BTreeMap<Account, (u64, BTreeSet<T>)>,
    /// The lowest item of each account, by the account's weight.
    by_weight: BTreeSet<(u64, T)>,
    /// The lowest item of each account.
    heads: BTreeSet<T>,
    weight: u64,
}

impl<T: Copy + Ord> EvictionQueue<T> {
    pub(crate) const fn weight(&self) -> u64 {
        self.weight
    }

    /// Adds an item, which must not belong to another account.
    pub(crate) fn insert(&mut self, account: Account, item: T, weight: u64) {
        self.change(account, |sum, items| if items.insert(item) { sum + weight } else { sum });
    }

    /// Removes an item, given the arguments with which it was inserted.
    pub(crate) fn remove(&mut self, account: Account, item: T, weight: u64) {
        self.change(account, |sum, items| if items.remove(&item) { sum.saturating_sub(weight) } else { sum });
    }

    /// Changes the weight of one of the account's items.
    pub(crate) fn reweigh(&mut self, account: Account, from: u64, to: u64) {
        self.change(account, |sum, _| sum.saturating_sub(from) + to);
    }

    /// Returns the lowest item of all accounts.
    pub(crate) fn first(&self) -> Option<T> {
        self.heads.first().copied()
    }

    /// Returns the item to evict next. `None` only if the queue is empty.
    pub(crate) fn victim(&self) -> Option<T> {
        self.candidates().min()
    }

    /// Returns the lowest item of each account that may lose one.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = T> {
        let protected = self.weight.div_ceil(2 * self.accounts.len().max(1) as u64);
        let largest = self.by_weight.iter().rev().take(CANDIDATES_MAX);
        largest.take_while(move |(weight, _)| *weight >= protected).map(|(_, item)| *item)
    }

    /// Changes the items of an account. `change` returns their new weight.
    fn change(&mut self, account: Account, change: impl FnOnce(u64, &mut BTreeSet<T>) -> u64) {
        let (weight, items) = self.accounts.entry(account).or_default();
        let (old_weight, old_head) = (*weight, items.first().copied());
        *weight = change(old_weight, items);
        let (new_weight, new_head) = (*weight, items.first().copied());
        self.weight -= old_weight;
        if let Some(head) = old_head {
            self.by_weight.remove(&(old_weight, head));
        }
        if let Some(head) = new_head {
            self.weight += new_weight;
            self.by_weight.insert((new_weight, head));
        } else {
            self.accounts.remove(&account);
        }
        if old_head != new_head {
            old_head.inspect(|head| _ = self.heads.remove(head));
            self.heads.extend(new_head);
        }
    }
}

impl<T: Copy + Ord> EvictionQueue<(u64, T)> {
    /// Returns an item whose time precedes `before_ms`, or else the victim if the weight exceeds `weight_max`.
    pub(crate) fn surplus(&self, weight_max: usize, before_ms: u64) -> Option<(u64, T)> {
        let expired = self.first().filter(|(at, _)| *at < before_ms);
        expired.or_else(|| self.victim().filter(|_| self.weight > weight_max as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_account_gets_the_limit_and_each_further_one_half_of_the_rest() {
        let mut shares = Shares::default();
        let granted = ["a", "b", "c", "d"].map(Account::named).map(|account| {
            while shares.admits(account, 1, 1_000) {
                shares.add(account, 1);
            }
            shares.used(account)
        });
        assert_eq!(granted, [1_000, 500, 250, 125]);
    }

    #[test]
    fn idle_accounts_keep_half_of_an_equal_share_and_a_busy_one_gets_the_rest() {
        let mut queue = EvictionQueue::default();
        for time in 0..5_000 {
            let account = Account::named(&if time < 980 { time % 49 } else { 49 }.to_string());
            queue.insert(account, (time, account), 1);
            if let Some(victim) = queue.victim().filter(|_| queue.weight() > 1_000) {
                queue.remove(victim.1, victim, 1);
            }
        }
        let weights: Vec<_> = queue.by_weight.iter().map(|(weight, _)| *weight).collect();
        assert_eq!(weights, [&[10; 49][..], &[510]].concat());
    }
}
