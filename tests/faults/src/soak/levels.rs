//! Decides whether a resource has leveled off: its median in the last third of the run must be close to that in the middle third.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

/// The number of samples that a third needs for a verdict.
const SAMPLES_MIN: usize = 10;

/// The permitted growth: a share of the middle third's median, plus an amount in the resource's unit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    pub(super) share: f64,
    pub(super) amount: f64,
}

#[derive(Debug, Default)]
struct Series {
    /// `None` if the resource is only reported.
    tolerance: Option<Tolerance>,
    thirds: [Vec<f64>; 3],
    latest: f64,
}

impl Series {
    fn medians(&self) -> [f64; 3] {
        self.thirds.clone().map(|mut values| {
            values.sort_by(f64::total_cmp);
            values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
        })
    }

    fn limit(&self) -> Option<f64> {
        self.tolerance.map(|Tolerance { share, amount }| self.medians()[1] * (1.0 + share) + amount)
    }
}

/// The samples of all resources.
#[derive(Debug)]
pub(super) struct Levels {
    length: Duration,
    series: BTreeMap<String, Series>,
}

impl Levels {
    pub(super) fn new(length: Duration) -> Self {
        Self { length, series: BTreeMap::new() }
    }

    /// Adds a sample. One that is taken after the load has ended is ignored.
    pub(super) fn add(&mut self, name: String, tolerance: Option<Tolerance>, at: Duration, value: f64) {
        let series = self.series.entry(name).or_default();
        (series.tolerance, series.latest) = (tolerance, value);
        if let Some(third) = series.thirds.get_mut((at.div_duration_f64(self.length) * 3.0) as usize) {
            third.push(value);
        }
    }

    pub(super) fn latest(&self, name: &str) -> f64 {
        self.series.get(name).map_or(f64::NAN, |series| series.latest)
    }

    /// Describes each resource that is still growing or has too few samples.
    pub(super) fn violations(&self) -> Vec<String> {
        let judge = |(name, series): (&String, &Series)| {
            let (limit, [_, middle, last]) = (series.limit()?, series.medians());
            if series.thirds[1..].iter().any(|values| values.len() < SAMPLES_MIN) {
                return Some(format!("Growth: {name} has too few samples for a verdict"));
            }
            (last > limit).then(|| {
                format!("Growth: {name} rose from {middle:.1} to {last:.1}; the limit is {limit:.1}")
            })
        };
        self.series.iter().filter_map(judge).collect()
    }

    /// Formats the median of each third, and the limit for the last one.
    pub(super) fn table(&self) -> String {
        let mut table =
            format!("{:<36}{:>9}{:>9}{:>9}{:>9}\n", "median per third", "first", "middle", "last", "limit");
        for (name, series) in &self.series {
            let [first, middle, last] = series.medians();
            let limit = series.limit().map_or_else(|| "-".to_owned(), |limit| format!("{limit:.1}"));
            let _ = writeln!(table, "{name:<36}{first:>9.1}{middle:>9.1}{last:>9.1}{limit:>9}");
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the value at a minute, if it was sampled.
    type Curve = fn(f64) -> Option<f64>;

    #[test]
    fn a_leak_fails_and_a_level_series_passes() {
        let cases: [(&str, Curve, bool); 7] = [
            ("constant", |_| Some(30.0), true),
            ("warm-up", |minute| Some(5.0 * minute.min(14.0)), true),
            ("sawtooth", |minute| Some(30.0 + 10.0 * (minute % 3.0)), true),
            ("spike", |minute| Some(if (40.0..43.0).contains(&minute) { 300.0 } else { 30.0 }), true),
            ("leak", |minute| Some(30.0 + minute), false),
            ("leak under a sawtooth", |minute| Some(30.0 + minute + 5.0 * (minute % 3.0)), false),
            ("samples end early", |minute| (minute < 30.0).then_some(30.0), false),
        ];
        for (name, curve, is_level) in cases {
            let mut levels = Levels::new(Duration::from_secs(45 * 60));
            for seconds in (0..45 * 60).step_by(5) {
                let (at, tolerance) = (Duration::from_secs(seconds), Tolerance { share: 0.1, amount: 4.0 });
                if let Some(value) = curve(at.as_secs_f64() / 60.0) {
                    levels.add(name.to_owned(), Some(tolerance), at, value);
                }
            }
            assert_eq!(levels.violations().is_empty(), is_level, "{}", levels.table());
        }
    }
}
