//! Limits on the size of the log and its segments: those of the options, or those of a ZooKeeper quota if it allows
//! less.

use super::LogOptions;
use super::quota::Quota;

/// Number of segments for which space is set aside, so that old segments can be rewritten: their live records exist
/// twice until the old segment is deleted.
const CLEANING: u64 = 4;

/// Minimum number of segments that have to fit into a ZooKeeper quota. Under a small quota, segments are made smaller
/// to reach it, so that old ones can be deleted in small steps.
const SEGMENTS_IN_QUOTA: u64 = 64;

/// Lower bound on the size to which segments are reduced. Smaller segments would consist mostly of overhead.
const SEGMENT_BYTES_LEAST: usize = 4 * 1024;

/// Divisor of the budget for the smallest reserve, so that the reserve grows with a raised budget.
const RESERVE_MIN: u64 = 16;

/// Divisor of the live records, or of the budget and the reserve if they are larger, for the space of outdated records.
const GARBAGE: u64 = 4;

/// Divisor of a ZooKeeper quota for the least space that is left for outdated records.
const GARBAGE_IN_QUOTA: u64 = 16;

/// Ratio of a ZooKeeper quota to the budget and the reserve from which the quota is ignored. The margin covers outdated records
/// and the records that the writer limits separately.
const QUOTA_MARGIN: (u64, u64) = (7, 4);

fn reserve_bytes(options: &LogOptions) -> u64 {
    options.reserve_bytes.max(options.budget_bytes / RESERVE_MIN)
}

/// Returns the smallest quota that is ignored, in bytes.
pub(super) fn quota_bytes_min(options: &LogOptions) -> u64 {
    let live = options.budget_bytes.saturating_add(reserve_bytes(options));
    let cleaning = CLEANING * options.segment_bytes_max as u64;
    live.div_ceil(QUOTA_MARGIN.1).saturating_mul(QUOTA_MARGIN.0).saturating_add(cleaning)
}

/// Current size of a log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) segments: u64,
}

/// Size limits that currently apply to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    /// Bytes available for new tasks.
    pub(super) budget_bytes: u64,
    /// Bytes beyond the budget within which the writer of urgent changes should stay.
    pub(super) reserve_bytes: u64,
    /// Bytes that live and outdated records together may occupy under a ZooKeeper quota.
    pub(super) quota_bytes: Option<u64>,
    /// Size at which a segment is full, in bytes.
    pub(super) segment_bytes: usize,
    /// Upper bound on the number of segments.
    pub(super) segments_max: u64,
}

impl Bounds {
    /// Computes the limits for a log of the current `size`. `segment_bytes` is the longest segment that ZooKeeper is assumed to
    /// accept.
    pub(super) fn new(options: &LogOptions, quota: Option<Quota>, size: Size, segment_bytes: usize) -> Self {
        let quota = quota.unwrap_or_default();
        let least = SEGMENT_BYTES_LEAST.min(options.segment_bytes_max);
        let segments_max = quota.nodes.and_then(|nodes| nodes.of(size.segments));
        let own = Self {
            budget_bytes: options.budget_bytes,
            reserve_bytes: reserve_bytes(options),
            quota_bytes: None,
            segment_bytes: segment_bytes.max(least),
            segments_max: segments_max.map_or(u64::MAX, |most| most / 4 * 3),
        };
        let Some(most) = quota.bytes.and_then(|bytes| bytes.of(size.bytes)) else { return own };
        let fair = usize::try_from(most / SEGMENTS_IN_QUOTA).unwrap_or(usize::MAX);
        let segment_bytes = segment_bytes.min(fair).max(least);
        let usable = most.saturating_sub(CLEANING * segment_bytes as u64);
        if usable / QUOTA_MARGIN.0 * QUOTA_MARGIN.1 >= own.budget_bytes.saturating_add(own.reserve_bytes) {
            return own;
        }
        let reserve_bytes = own.reserve_bytes.min(usable / 8);
        let budget_bytes = own.budget_bytes.min(usable - reserve_bytes - usable / GARBAGE_IN_QUOTA);
        Self { budget_bytes, reserve_bytes, segment_bytes, quota_bytes: Some(usable), ..own }
    }

    /// Returns the size below which compaction keeps a log with `live_bytes`.
    pub(super) fn ceiling_bytes(&self, live_bytes: u64) -> u64 {
        let live_max = live_bytes.max(self.budget_bytes.saturating_add(self.reserve_bytes));
        // If live records fill the quota, compaction cannot make room. Changes are then written while the servers accept them.
        let quota = self.quota_bytes.filter(|quota| *quota > live_bytes);
        live_max.saturating_add(live_max / GARBAGE).min(quota.unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::super::quota::Share;
    use super::*;

    #[test]
    fn a_quota_below_the_budget_takes_its_place() {
        const MIB: u64 = 1024 * 1024;
        let options = LogOptions::default();
        let (size, others) = (Size { bytes: MIB, segments: 40 }, MIB / 2);
        let bounds = |most, size: Size| {
            let quota = Quota { bytes: Some(Share { most, used: size.bytes + others }), nodes: None };
            Bounds::new(&options, Some(quota), size, options.segment_bytes_max)
        };
        let free = Bounds::new(&options, None, size, options.segment_bytes_max);
        assert!(free.quota_bytes.is_none() && free.budget_bytes == options.budget_bytes);
        assert_eq!(bounds(1024 * MIB, size), free, "it is far away");
        let least = options.quota_bytes_min() + others;
        assert!(bounds(least, size) == free && bounds(least - 1, size) != free);
        assert_eq!(bounds(MIB, size), free, "it is not enforced, or the servers refuse by themselves");
        for most in [2, 5, 20, 100, 280].map(|most| most * MIB) {
            let Bounds { budget_bytes, reserve_bytes, segment_bytes, quota_bytes, .. } = bounds(most, size);
            assert!(quota_bytes.is_some(), "{most}");
            assert!(budget_bytes + reserve_bytes + others + CLEANING * segment_bytes as u64 <= most);
            assert!(budget_bytes >= (most - others) / 4 * 3, "{most} leave {budget_bytes}");
        }
        let full = bounds(5 * MIB, Size { bytes: 4 * MIB + MIB / 2, segments: 80 });
        assert!(full.budget_bytes < 4 * MIB && full.ceiling_bytes(5 * MIB) > 5 * MIB, "{full:?}");
    }

    #[test]
    fn a_quota_of_nodes_limits_the_segments() {
        let options = LogOptions::default();
        let size = Size { segments: 100, ..Size::default() };
        let segments_max = |used| {
            let quota = Quota { nodes: Some(Share { most: 500, used }), bytes: None };
            Bounds::new(&options, Some(quota), size, options.segment_bytes_max).segments_max
        };
        assert_eq!((segments_max(200), segments_max(600)), (300, u64::MAX));
    }
}
