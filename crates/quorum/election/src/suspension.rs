//! Limits the time for which a term may be suspended before the leader resigns.

use std::time::Duration;

use clock::Instant;
use proto::Epoch;

use super::{Election, Settings, State, Tenure};

/// Factor by which the suspension limit is extended early in a term that replaced another. ZooKeeper is then probably slow for
/// all nodes, and each resignation would only cause another election.
const YOUNG_TERM_FACTOR: u32 = 4;

/// Number of suspensions in a [`Series`] that each get the full limit. Moderate packet loss rarely causes more.
const TOLERATED: u8 = 2;

/// Suspensions that each began within [`Settings::serve_deadline`] of the end of the previous one. Under heavy packet loss, a
/// leader resumes repeatedly but does little work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Series {
    /// Number of completed suspensions, up to [`TOLERATED`].
    count: u8,
    /// Total duration of the completed suspensions.
    spent: Duration,
    /// End of the last suspension.
    pub(crate) resumed: Instant,
    /// Set if the series began early in the term, so that the previous leader probably had the same problem.
    inherited: bool,
}

impl Election {
    /// Suspends this node's term, if it has an active one.
    pub(super) fn suspend(&mut self, now: Instant) {
        let State::Elected(tenure) = &self.state else { return };
        let Settings { serve_deadline, suspend_max, .. } = *self.settings;
        let is_young = tenure.epoch > Epoch(1) && tenure.serving.is_none_or(|at| now < at + serve_deadline);
        let series = tenure.series.filter(|series| now < series.resumed + serve_deadline);
        let series =
            series.unwrap_or(Series { count: 0, spent: Duration::ZERO, resumed: now, inherited: is_young });
        let mut candidates = self.survey.iter().flat_map(|survey| &survey.candidates);
        let limit = if is_young {
            suspend_max * YOUNG_TERM_FACTOR
        } else if series.count >= TOLERATED && !series.inherited && candidates.any(|other| !other.mine) {
            (suspend_max / 2).saturating_sub(series.spent)
        } else {
            suspend_max
        };
        let tenure = Tenure { series: Some(series), ..tenure.clone() };
        self.state = State::Suspended { tenure, since: now, until: now + limit, check: None };
    }
}

impl Tenure {
    /// Returns this term as it continues after a suspension that began at `since`.
    pub(crate) fn resumed(&self, since: Instant, now: Instant) -> Self {
        let span = now.since(since);
        let series = self.series.map(|series| Series {
            count: TOLERATED.min(series.count + 1),
            spent: series.spent + span,
            resumed: now,
            ..series
        });
        // The dispatcher could not start while the term was suspended, so its deadline is extended by that time.
        Self { serve_by: self.serve_by + span, series, ..self.clone() }
    }
}
