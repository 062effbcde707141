//! Counters by a label whose values are known.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use strum::VariantArray;

use crate::by_name::Series;

/// Label with a fixed set of values, each of which converts to its exported name.
pub trait Value: VariantArray + Into<&'static str> + Copy + PartialEq + Send + Sync {
    /// Name of the label.
    const LABEL: &'static str;
}

/// Counters by a label with a fixed set of values, such as the final state of a task. Cheap to clone: clones share the counters.
#[derive(Clone)]
pub struct ByValue<V> {
    /// One counter for each of [`VariantArray::VARIANTS`], in that order.
    counters: Arc<[Counter]>,
    values: PhantomData<fn(V)>,
}

impl<V: Value> ByValue<V> {
    /// Returns the counter for `value`.
    pub fn of(&self, value: V) -> &Counter {
        let at = V::VARIANTS.iter().position(|known| *known == value).unwrap_or(0);
        &self.counters[at]
    }

    fn iter(&self) -> impl Iterator<Item = (&'static str, &Counter)> {
        V::VARIANTS.iter().map(|&value| value.into()).zip(&*self.counters)
    }
}

impl<V: Value> Default for ByValue<V> {
    fn default() -> Self {
        Self { counters: V::VARIANTS.iter().map(|_| Counter::default()).collect(), values: PhantomData }
    }
}

impl<V: Value> fmt::Debug for ByValue<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(value, counter)| (value, counter.get()))).finish()
    }
}

impl<V: Value> EncodeMetric for ByValue<V> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.iter()
            .try_for_each(|(value, counter)| counter.encode(encoder.encode_family(&[(V::LABEL, value)])?))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }
}

impl<V: Value> Series for ByValue<V> {
    const TYPE: MetricType = MetricType::Counter;

    fn is_used(&self) -> bool {
        self.counters.iter().any(|counter| counter.get() > 0)
    }

    fn encode_as(&self, name: (&'static str, &str), encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        self.iter().try_for_each(|(value, counter)| {
            counter.encode(encoder.encode_family(&[name, (V::LABEL, value)])?)
        })
    }
}
