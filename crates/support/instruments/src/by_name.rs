//! Metrics by a label whose values come from users.

use std::fmt;
use std::sync::{Arc, OnceLock};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;

use crate::Durations;

/// The label value under which all names beyond the limit are counted.
pub const OTHER: &str = "other";

/// Metric that exists once for each value of a label.
pub trait Series: fmt::Debug + Send + Sync + 'static {
    /// Type of the metric.
    const TYPE: MetricType;

    /// Returns true if anything was counted.
    fn is_used(&self) -> bool;

    /// Encodes the metric with the label `name` and its value.
    ///
    /// # Errors
    /// The text cannot be written.
    fn encode_as(&self, name: (&'static str, &str), encoder: &mut MetricEncoder<'_>) -> fmt::Result;
}

/// Metrics by a label whose values come from users, such as the kind of a task. Cheap to clone: clones share the metrics.
///
/// The first names each get their own metrics, and all others share those of [`OTHER`]. A name is never removed, because a
/// counter must not decrease.
#[derive(Clone)]
pub struct ByName<M>(Arc<Inner<M>>);

/// A slot for a name and its metric, which is empty until a name claims it.
type Place<M> = OnceLock<(Box<str>, M)>;

struct Inner<M> {
    label: &'static str,
    /// Names in order of first use. Only trailing slots are empty, so that a lock-free search finds the names that another thread
    /// has added.
    named: Box<[Place<M>]>,
    other: M,
    create: fn() -> M,
}

impl<M: Series> ByName<M> {
    /// Creates metrics for the label `label`, with the names `known` and up to `more` others. `create` creates one of them.
    pub fn new(
        label: &'static str,
        known: impl IntoIterator<Item = String>,
        more: usize,
        create: fn() -> M,
    ) -> Self {
        let known = known.into_iter().filter(|name| name != OTHER);
        let known = known.map(|name| OnceLock::from((name.into_boxed_str(), create())));
        let named = known.chain((0..more).map(|_| OnceLock::new())).collect();
        Self(Arc::new(Inner { label, named, other: create(), create }))
    }

    /// Returns the metric for `name`.
    pub fn of(&self, name: &str) -> &M {
        let Inner { named, other, create, .. } = &*self.0;
        // A duplicate series would make the whole scrape invalid.
        if name == OTHER {
            return other;
        }
        let mut entries = named.iter().map(|entry| entry.get_or_init(|| (name.into(), create())));
        entries.find(|(known, _)| **known == *name).map_or(other, |(_, metric)| metric)
    }
}

impl<M: Series> fmt::Debug for ByName<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.0.named.iter().filter_map(OnceLock::get);
        f.debug_map().entries(named.map(|(name, metric)| (name, metric))).finish()
    }
}

impl<M: Series> EncodeMetric for ByName<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Inner { label, named, other, .. } = &*self.0;
        for (name, metric) in named.iter().filter_map(OnceLock::get) {
            metric.encode_as((label, name), &mut encoder)?;
        }
        if other.is_used() { other.encode_as((label, OTHER), &mut encoder) } else { Ok(()) }
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

impl Series for Counter {
    const TYPE: MetricType = MetricType::Counter;

    fn is_used(&self) -> bool {
        self.get() > 0
    }

    fn encode_as(&self, name: (&'static str, &str), encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        self.encode(encoder.encode_family(&[name])?)
    }
}

impl Series for Durations {
    const TYPE: MetricType = MetricType::Histogram;

    fn is_used(&self) -> bool {
        self.count() > 0
    }

    fn encode_as(&self, name: (&'static str, &str), encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        self.encode(encoder.encode_family(&[name])?)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prometheus_client::encoding::prometheus_text;
    use prometheus_client::registry::Registry;

    use super::*;
    use crate::{ByValue, Value};

    #[derive(Clone, Copy, PartialEq, strum::IntoStaticStr, strum::VariantArray)]
    #[strum(serialize_all = "snake_case")]
    enum End {
        Good,
        Bad,
    }

    impl Value for End {
        const LABEL: &'static str = "end";
    }

    #[test]
    fn names_are_bounded_whoever_adds_them_and_nothing_is_lost() {
        let kinds: ByName<ByValue<End>> = ByName::new("kind", ["exec".to_owned()], 3, ByValue::default);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for n in 0..1_000 {
                        kinds.of(&format!("k{}", n % 10)).of(End::Bad).inc();
                    }
                });
            }
        });
        kinds.of("exec").of(End::Good).inc();
        kinds.of(OTHER).of(End::Good).inc();
        let mut registry = Registry::default();
        registry.register("ended", "Ends", kinds);
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).unwrap();
        let bad: Vec<u64> = text
            .lines()
            .filter(|line| line.contains("end=\"bad\""))
            .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
            .collect();
        assert_eq!(bad, [0, 400, 400, 400, 2_800], "{text}");
        assert_eq!(text.matches("kind=\"other\",end=\"good\"").count(), 1, "{text}");
        assert!(text.contains("ended_total{kind=\"exec\",end=\"good\"} 1\n"), "{text}");
    }

    #[test]
    fn a_duration_is_in_the_bucket_that_ends_with_it() {
        let durations = Durations::new(&[0.1, 1.0]);
        for ms in [1, 100, 101, 1_000, 5_000] {
            durations.observe(Duration::from_millis(ms));
        }
        let mut registry = Registry::default();
        registry.register("took_seconds", "Time", durations);
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).unwrap();
        let numbers: Vec<&str> = text.lines().skip(2).map(|line| line.rsplit(' ').next().unwrap()).collect();
        assert_eq!(numbers, ["2", "4", "5", "6.202", "5"], "{text}");
    }
}
