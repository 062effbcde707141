//! Checks that each piece of work runs exactly once, and not before it is due.

use std::collections::{BTreeMap, BTreeSet};

/// The acknowledged work that has yet to run, with the Unix time at which it is due.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    pending: BTreeMap<String, i64>,
    /// The work that was reported as late, and may still run once.
    overdue: BTreeSet<String>,
    errors: Vec<String>,
}

impl Ledger {
    pub(super) fn expect(&mut self, name: String, due_s: i64) {
        self.pending.insert(name, due_s);
    }

    /// Changes the due time of the pending work whose name starts with `prefix`.
    pub(super) fn shift(&mut self, prefix: &str, seconds: i64) {
        for (_, due_s) in self.pending.iter_mut().filter(|(name, _)| name.starts_with(prefix)) {
            *due_s += seconds;
        }
    }

    pub(super) fn record_run(&mut self, name: &str, now_s: i64) {
        match self.pending.remove(name) {
            None if self.overdue.remove(name) => {}
            None => self.errors.push(format!("{name} ran again, or ran although it was skipped")),
            Some(due_s) if now_s < due_s => self.errors.push(format!("{name} ran {} s early", due_s - now_s)),
            Some(_) => {}
        }
    }

    pub(super) fn has_due(&self, now_s: i64) -> bool {
        self.pending.values().any(|due_s| *due_s <= now_s)
    }

    /// Returns the errors since the previous call, including the work that is still due.
    pub(super) fn take_errors(&mut self, now_s: i64) -> Vec<String> {
        let mut errors = std::mem::take(&mut self.errors);
        for (name, _) in self.pending.extract_if(.., |_, due_s| *due_s <= now_s) {
            errors.push(format!("{name} is due, but has not run"));
            self.overdue.insert(name);
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_repeated_and_early_work_is_an_error() {
        let rows: [(&[i64], i64, &[&str]); 5] = [
            (&[], 9, &[]),
            (&[10], 20, &[]),
            (&[], 10, &["a is due, but has not run"]),
            (&[7], 20, &["a ran 3 s early"]),
            (&[10, 11], 20, &["a ran again, or ran although it was skipped"]),
        ];
        for (runs, now_s, expected) in rows {
            let mut ledger = Ledger::default();
            ledger.expect("a".to_owned(), 10);
            runs.iter().for_each(|&at_s| ledger.record_run("a", at_s));
            assert_eq!(ledger.take_errors(now_s), expected);
        }
    }
}
