//! A histogram of durations that can be added and subtracted.

use std::collections::BTreeMap;

use super::varint;

/// The ratio between the bounds of a bucket. The error of 1% leaves room for rounding to whole milliseconds.
const BUCKET_RATIO: f64 = 1.02;

/// The number of durations in each bucket. The counts are signed, because a histogram can also be a difference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Histogram(BTreeMap<u16, i64>);

impl Histogram {
    pub(super) fn count(&mut self, ms: u64) {
        *self.0.entry(bucket(ms)).or_default() += 1;
    }

    /// Adds `other` if `sign` is 1, and subtracts it if `sign` is -1.
    pub(super) fn combine(&mut self, other: &Self, sign: i64) {
        for (bucket, count) in &other.0 {
            let sum = self.0.entry(*bucket).or_default();
            *sum = sum.wrapping_add(count.wrapping_mul(sign));
            if *sum == 0 {
                self.0.remove(bucket);
            }
        }
    }

    /// Appends the number of buckets, and then each bucket's distance from the previous one and its count.
    pub(super) fn write(&self, bytes: &mut Vec<u8>) {
        varint::write(bytes, self.0.len() as i64);
        let mut previous = 0;
        for (bucket, count) in &self.0 {
            varint::write(bytes, i64::from(bucket - previous));
            varint::write(bytes, *count);
            previous = *bucket;
        }
    }

    pub(super) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let mut histogram = Self::default();
        let mut bucket = 0_u16;
        for _ in 0..varint::read(bytes)? {
            bucket = bucket.checked_add(varint::read(bytes)?.try_into().ok()?)?;
            histogram.0.insert(bucket, varint::read(bytes)?);
        }
        Some(histogram)
    }

    /// Returns a percentile by the nearest-rank method, in milliseconds.
    pub(super) fn percentile(&self, percent: i64) -> Option<u64> {
        let total: i64 = self.0.values().sum();
        let mut seen = 0;
        let (bucket, _) = self.0.iter().find(|(_, count)| {
            seen += **count;
            seen * 100 >= total * percent
        })?;
        Some(middle_ms(*bucket))
    }
}

fn bucket(ms: u64) -> u16 {
    if ms == 0 { 0 } else { (ms as f64).log(BUCKET_RATIO).round() as u16 + 1 }
}

fn middle_ms(bucket: u16) -> u64 {
    if bucket == 0 { 0 } else { BUCKET_RATIO.powi(i32::from(bucket) - 1).round() as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_accurate_to_two_percent() {
        for ms in (0..5_000).chain((13..63).map(|bits| (1 << bits) + 12_345)) {
            assert!(middle_ms(bucket(ms)).abs_diff(ms) <= ms / 50, "{ms}");
        }
    }
}
