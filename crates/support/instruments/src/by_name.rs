//! Metrics by a label whose values come from users.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;

use crate::{Durations, Table};

/// The label value under which all names beyond the limit are counted.
pub const OTHER: &str = "other";

/// Time without use after which a new name can replace an old one. Daily work keeps its name, also when the
/// clocks go back, and the last increment of a replaced name has long been scraped.
const IDLE_AFTER: Duration = Duration::from_secs(26 * 3_600);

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
/// At the limit, a new name replaces the one that has been idle for longest, whose series then ends. If no name
/// is idle, the new one shares the metric of [`OTHER`].
#[derive(Clone, Debug)]
pub struct ByName<M>(Arc<Inner<M>>);

#[derive(Debug)]
struct Inner<M> {
    label: &'static str,
    named: Mutex<BTreeMap<Box<str>, Entry<M>>>,
    names_max: usize,
    other: Arc<M>,
    create: fn() -> M,
}

#[derive(Debug)]
struct Entry<M> {
    metric: Arc<M>,
    used: Instant,
    is_permanent: bool,
}

impl<M> Entry<M> {
    fn is_idle(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.used) >= IDLE_AFTER
            && !self.is_permanent
            && Arc::strong_count(&self.metric) == 1
    }
}

impl<M: Series> ByName<M> {
    /// Creates metrics for the label `label`, with the permanent names `known` and up to `more` others. `create`
    /// creates one of them.
    pub fn new(
        label: &'static str,
        known: impl IntoIterator<Item = String>,
        more: usize,
        create: fn() -> M,
    ) -> Self {
        let mut named = BTreeMap::new();
        for name in known.into_iter().filter(|name| name != OTHER) {
            let entry = Entry { metric: Arc::new(create()), used: Instant::now(), is_permanent: true };
            named.insert(name.into_boxed_str(), entry);
        }
        let names_max = named.len() + more;
        Self(Arc::new(Inner {
            label,
            named: Mutex::new(named),
            names_max,
            other: Arc::new(create()),
            create,
        }))
    }

    /// Returns the metric for `name`. The name is not replaced while the caller holds the result.
    pub fn of(&self, name: &str) -> Arc<M> {
        self.of_at(name, Instant::now())
    }

    /// Returns the usage of the label's values as the table `name`. Idle values count as free.
    pub fn table(&self, name: &'static str) -> Table {
        Table { name, entries: self.in_use(Instant::now()), limit: self.0.names_max }
    }

    fn of_at(&self, name: &str, now: Instant) -> Arc<M> {
        let Inner { names_max, other, create, .. } = &*self.0;
        // A duplicate series would make the whole scrape invalid.
        if name == OTHER {
            return Arc::clone(other);
        }
        let mut named = self.named();
        if let Some(entry) = named.get_mut(name) {
            entry.used = now;
            return Arc::clone(&entry.metric);
        }
        if named.len() >= *names_max {
            let idle = named.iter().filter(|(_, entry)| entry.is_idle(now));
            let Some(oldest) = idle.min_by_key(|(_, entry)| entry.used).map(|(name, _)| name.clone()) else {
                return Arc::clone(other);
            };
            named.remove(&oldest);
        }
        let metric = Arc::new(create());
        named.insert(name.into(), Entry { metric: Arc::clone(&metric), used: now, is_permanent: false });
        metric
    }

    fn in_use(&self, now: Instant) -> usize {
        self.named().values().filter(|entry| !entry.is_idle(now)).count()
    }

    fn named(&self) -> MutexGuard<'_, BTreeMap<Box<str>, Entry<M>>> {
        self.0.named.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M: Series> EncodeMetric for ByName<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Inner { label, other, .. } = &*self.0;
        // Counting must not wait for the text to be formatted.
        let named: Vec<_> =
            self.named().iter().map(|(name, entry)| (name.clone(), Arc::clone(&entry.metric))).collect();
        for (name, metric) in named {
            metric.encode_as((label, &name), &mut encoder)?;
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
    fn new_names_replace_only_idle_names() {
        let kinds = ByName::new("kind", ["exec".to_owned()], 4, Counter::default);
        let start = Instant::now();
        let hour = |hours: u64| start + Duration::from_secs(hours * 3_600);
        let names = || kinds.named().keys().cloned().collect::<Vec<_>>().join(" ");
        let _held = kinds.of_at("held", hour(0));
        for (name, at) in [("daily", 0), ("oldest", 1), ("old", 2), ("early", 25), ("daily", 25)] {
            kinds.of_at(name, hour(at)).inc();
        }
        assert_eq!(names(), "daily exec held old oldest");
        assert_eq!([25, 30].map(|at| kinds.in_use(hour(at))), [5, 3]);

        assert_eq!(kinds.of_at("v2", hour(30)).get(), 0);
        assert_eq!(names(), "daily exec held old v2");
        kinds.of_at("v3", hour(30)).inc();
        kinds.of_at("v4", hour(30)).inc();
        assert_eq!(names(), "daily exec held v2 v3");
        assert_eq!(kinds.of(OTHER).get(), 2, "a replacement must not look like an increase");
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
