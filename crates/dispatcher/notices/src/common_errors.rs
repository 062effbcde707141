//! Finds the most common error of a period in bounded memory, with the Space-Saving algorithm.

/// Number of distinct errors that are counted. An error with a larger share than one in this many is never
/// displaced.
const ERRORS_MAX: usize = 8;

/// The most frequent errors. The counts are exact up to [`ERRORS_MAX`] distinct errors.
#[derive(Debug, Default)]
pub(crate) struct CommonErrors(Vec<Counter>);

#[derive(Debug)]
struct Counter {
    error: Box<str>,
    /// The occurrences since the error received this counter.
    count: u64,
    /// The total of the errors that had the counter before.
    inherited: u64,
}

impl CommonErrors {
    pub(crate) fn add(&mut self, error: &str, count: u64) {
        let total = |counter: &Counter| counter.count + counter.inherited;
        if let Some(counter) = self.0.iter_mut().find(|counter| *counter.error == *error) {
            counter.count += count;
        } else if self.0.len() < ERRORS_MAX {
            self.0.push(Counter { error: error.into(), count, inherited: 0 });
        } else if let Some(rarest) = self.0.iter_mut().min_by_key(|counter| total(counter)) {
            *rarest = Counter { error: error.into(), count, inherited: total(rarest) };
        }
    }

    pub(crate) fn most_common(&self) -> Option<&str> {
        self.0.iter().max_by_key(|counter| counter.count).map(|counter| &*counter.error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_error_is_found_among_many_rare_ones() {
        let mut errors = CommonErrors::default();
        for index in 0..1_000 {
            errors.add(&format!("rare {index}"), 1);
            if index > 100 && index % 4 == 0 {
                errors.add("frequent", 1);
            }
        }
        assert_eq!((errors.most_common(), errors.0.len()), (Some("frequent"), ERRORS_MAX));
    }
}
