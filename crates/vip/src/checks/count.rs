//! Thresholds of a check: the number of consecutive failures or successes that change its state.

/// State of a health check on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The health check has no result yet.
    Unknown,
    /// The health check passes.
    Passes,
    /// The health check fails. The reason stays that of the first failure, because each new reason would cause another report to
    /// the cluster.
    Fails(String),
}

/// Decides from the latest results whether a health check passes.
#[derive(Debug)]
pub(super) struct Count {
    fall: u32,
    rise: u32,
    state: State,
    /// Number of consecutive results that contradict the current state.
    run: u32,
}

impl Count {
    /// Creates a counter. `fall` consecutive failures make a health check fail, and `rise` consecutive successes make it pass
    /// again. 0 counts as 1.
    pub(super) fn new(fall: u32, rise: u32) -> Self {
        Self { fall: fall.max(1), rise: rise.max(1), state: State::Unknown, run: 0 }
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Counts a result; returns whether the state changed. The first result alone sets the state, so that a node that has just
    /// started does not wait for more results.
    pub(super) fn result(&mut self, result: Result<(), String>) -> bool {
        let (next, needed) = match (&self.state, result) {
            (State::Passes, Ok(())) | (State::Fails(_), Err(_)) => {
                self.run = 0;
                return false;
            }
            (State::Unknown, Ok(())) => (State::Passes, 1),
            (State::Unknown, Err(why)) => (State::Fails(why), 1),
            (State::Fails(_), Ok(())) => (State::Passes, self.rise),
            (State::Passes, Err(why)) => (State::Fails(why), self.fall),
        };
        self.run += 1;
        if self.run < needed {
            return false;
        }
        self.run = 0;
        self.state = next;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `results`, `+` is a success and `-` a failure. `states` has the state after each result: `P` passes, `F` fails.
    #[test]
    fn rise_and_fall() {
        let rows = [
            (2, 2, "+-+-+-", "PPPPPP"),
            (2, 2, "+--+-++", "PPFFFFP"),
            (2, 2, "-+-++-", "FFFFPP"),
            (1, 1, "-+-+", "FPFP"),
            (0, 0, "-+-+", "FPFP"),
            (3, 1, "+--+---+", "PPPPPPFP"),
            (1, 3, "++-++-+++", "PPFFFFFFP"),
        ];
        for (fall, rise, results, states) in rows {
            let mut count = Count::new(fall, rise);
            assert_eq!(*count.state(), State::Unknown);
            let mut before = State::Unknown;
            let mut seen = String::new();
            for (at, result) in results.chars().enumerate() {
                let changed = count.result(if result == '+' { Ok(()) } else { Err(format!("at {at}")) });
                assert_eq!(changed, *count.state() != before, "fall {fall}, rise {rise}, {results} at {at}");
                before = count.state().clone();
                seen.push(if before == State::Passes { 'P' } else { 'F' });
            }
            assert_eq!(seen, states, "fall {fall}, rise {rise}, {results}");
        }
    }

    #[test]
    fn the_reason_stays_while_it_fails() {
        let mut count = Count::new(1, 1);
        assert!(count.result(Err("no answer at 12:00".to_owned())));
        assert!(!count.result(Err("no answer at 12:01".to_owned())));
        assert_eq!(*count.state(), State::Fails("no answer at 12:00".to_owned()));
    }
}
