//! Markdown tables of figures and goals, as `docs/internals/benchmarks.md` shows them.

use harness::stats;

/// The bound on a ratio.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    Above(f64),
    AtLeast(f64),
    AtMost(f64),
    Below(f64),
}

/// The ratio of two figures in each round, and its goal.
#[derive(Debug)]
pub(crate) struct Goal {
    what: String,
    ratios: Vec<f64>,
    bound: Bound,
}

impl Goal {
    /// Compares two figures that have one value for each round.
    pub(crate) fn new(what: impl Into<String>, these: &[f64], others: &[f64], bound: Bound) -> Self {
        Self { what: what.into(), ratios: ratios(these, others), bound }
    }

    fn row(&self) -> Vec<String> {
        let median = stats::median(&self.ratios).unwrap_or(f64::NAN);
        let goal = match self.bound {
            Bound::Above(bound) => verdict(&format!("Above {bound}"), median > bound),
            Bound::AtLeast(bound) => verdict(&format!("At least {bound}"), median >= bound),
            Bound::AtMost(bound) => verdict(&format!("At most {bound}"), median <= bound),
            Bound::Below(bound) => verdict(&format!("Below {bound}"), median < bound),
        };
        vec![self.what.clone(), spread(&self.ratios, 2), goal]
    }
}

/// Divides round by round, which cancels changes in the machine's speed between rounds.
pub(crate) fn ratios(these: &[f64], others: &[f64]) -> Vec<f64> {
    these.iter().zip(others).map(|(this, other)| this / other).collect()
}

/// Formats the median and the range.
pub(crate) fn spread(values: &[f64], decimals: usize) -> String {
    stats::spread(values, |value| format!("{value:.decimals$}"))
}

pub(crate) fn verdict(goal: &str, is_met: bool) -> String {
    format!("{goal}, {}", if is_met { "met" } else { "**missed**" })
}

pub(crate) fn markdown(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: String = rows.into_iter().map(|row| format!("| {} |\n", row.join(" | "))).collect();
    format!("| {} |\n{}|\n{rows}", head.join(" | "), "|---".repeat(head.len()))
}

pub(crate) fn goals(goals: &[Goal]) -> String {
    markdown(&["Comparison", "Ratio", "Goal"], goals.iter().map(Goal::row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_applies_to_the_median_of_the_ratios_of_the_rounds() {
        for (bound, expected) in [
            (Bound::Above(0.5), "Above 0.5, **missed**"),
            (Bound::AtLeast(0.5), "At least 0.5, met"),
            (Bound::AtLeast(0.55), "At least 0.55, **missed**"),
            (Bound::AtMost(0.5), "At most 0.5, met"),
            (Bound::AtMost(0.45), "At most 0.45, **missed**"),
            (Bound::Below(0.5), "Below 0.5, **missed**"),
        ] {
            // The machine was busy in the second round. The ratio of the medians is 0.4.
            let goal = Goal::new("rate", &[500.0, 60.0, 400.0], &[1_000.0, 100.0, 1_000.0], bound);
            let row = format!("| rate | 0.50 (0.40–0.60) | {expected} |\n");
            assert_eq!(goals(&[goal]), format!("| Comparison | Ratio | Goal |\n|---|---|---|\n{row}"));
        }
    }
}
