//! The division of `archive.values_bytes`.
//!
//! | Part of the limit in use | Effect |
//! |---|---|
//! | above one half | Released values are deleted, and finished tasks are purged |
//! | above three quarters | Uploads for submissions are rejected |
//! | all | Uploads for the outcomes of attempts are rejected too |
//!
//! Freeing begins early, because the value of a purged task keeps its space for the
//! [grace period](super::catalog::GRACE).

use clock::Instant;
use proto::api::{ApiError, ApiErrorKind};
use task_store::{PurgeTargets, Volume};

use super::catalog::GRACE;
use crate::errors::invalid;

/// The limit on the number of values, which bounds the leader's memory. It is divided like that of the bytes.
const VALUES_MAX: u64 = 500_000;

/// The eighths of the limit above which space is freed.
const FREEING_EIGHTHS: u64 = 4;

/// The eighths of the limit that submissions can use.
const SUBMISSION_EIGHTHS: u64 = 6;

/// The eighths of the limit down to which successful tasks are purged if their values cause rejections.
const SHORTAGE_EIGHTHS: u64 = 1;

/// The use of an uploaded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Submission,
    /// The result or the decision of a running attempt.
    Outcome,
}

/// The values that occupy space.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// The values that tasks name, and the uploads.
    pub(super) needed: Volume,
    /// The unnamed values that are within the grace period.
    pub(super) recent: Volume,
    /// The values that a sweep can delete now.
    pub(super) deletable: Volume,
}

impl Usage {
    pub(super) fn total(self) -> Volume {
        self.needed + self.recent + self.deletable
    }
}

/// The consequences of the recently rejected uploads.
#[derive(Clone, Copy, Debug)]
struct Shortage {
    until: Instant,
    /// The volume at which these uploads would have been admitted.
    target: Volume,
    /// True if deleting the released values does not suffice.
    needs_purge: bool,
}

/// The latest upload for which there was no space.
#[derive(Clone, Copy, Debug)]
struct Rejection {
    /// The time until which it is reported.
    until: Instant,
    purpose: Purpose,
    bytes: u64,
}

#[derive(Debug)]
pub(super) struct Space {
    bytes_max: u64,
    /// The bytes that values could occupy on the storage's disk, if that is known.
    capacity_bytes: Option<u64>,
    shortage: Option<Shortage>,
    rejection: Option<Rejection>,
}

impl Space {
    pub(super) const fn new(bytes_max: u64) -> Self {
        Self { bytes_max, capacity_bytes: None, shortage: None, rejection: None }
    }

    pub(super) const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the capacity of the disk, if that is below the configured limit.
    pub(super) fn disk_bytes_max(&self) -> Option<u64> {
        self.capacity_bytes.filter(|bytes| *bytes < self.bytes_max)
    }

    /// Returns true if no submission fits, or if the latest rejected upload still does not.
    pub(super) fn is_full(&self, usage: Usage) -> bool {
        let lacks = |purpose, bytes| {
            (usage.needed + usage.recent + Volume::one(bytes)).exceeds(ceiling(self.limit(), purpose))
        };
        lacks(Purpose::Submission, 1) || self.rejection.is_some_and(|it| lacks(it.purpose, it.bytes))
    }

    pub(super) const fn set_capacity(&mut self, bytes: Option<u64>) {
        self.capacity_bytes = bytes;
    }

    pub(super) fn expire_shortage(&mut self, now: Instant) {
        self.shortage.take_if(|shortage| shortage.until <= now);
        self.rejection.take_if(|rejection| rejection.until <= now);
    }

    /// Rejects a value that would not fit even into an empty storage.
    pub(super) fn check_size(&self, purpose: Purpose, bytes: u64) -> Result<(), ApiError> {
        let max = ceiling(Volume { count: VALUES_MAX, bytes: self.bytes_max }, purpose).bytes;
        if bytes <= max {
            return Ok(());
        }
        Err(invalid(format!(
            "the value is too large for the storage ({bytes} bytes, maximum {max}): raise \
             archive.values_bytes"
        )))
    }

    /// Checks that there is space for another value. A rejection makes sweeps and purges free more.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        usage: Usage,
        purpose: Purpose,
        bytes: u64,
    ) -> Result<(), ApiError> {
        let (ceiling, new) = (ceiling(self.limit(), purpose), Volume::one(bytes));
        let total = usage.total();
        if !(total + new).exceeds(ceiling) {
            return Ok(());
        }
        // No purge helps a value that is too large for the disk.
        if !new.exceeds(ceiling) {
            let target = self.shortage.map_or(ceiling - new, |earlier| earlier.target.within(ceiling - new));
            let needs_purge = (usage.needed + usage.recent + new).exceeds(ceiling);
            self.shortage = Some(Shortage { until: now + GRACE, target, needs_purge });
        }
        let cause = if total.count >= ceiling.count {
            format!("it has {} values, which is the limit", total.count)
        } else {
            let is_disk = self.disk_bytes_max().is_some();
            let recent = match usage.recent.bytes {
                0 => String::new(),
                recent => format!(" ({recent} are freed within {} minutes)", GRACE.as_secs() / 60),
            };
            let hint = if is_disk { "free space on its disk" } else { "raise archive.values_bytes" };
            format!(
                "{} of {} bytes are in use{recent}, and this value needs {bytes}; {hint}",
                total.bytes, ceiling.bytes
            )
        };
        let earlier = self.rejection.replace(Rejection { until: now + GRACE, purpose, bytes });
        if earlier.is_none() {
            tracing::warn!(cause, "the storage for large values is full, so uploads are rejected");
        }
        Err(full(&format!("the storage for large values is full: {cause}")))
    }

    /// Checks that an account, which has `used` of the `total` bytes, may have `bytes` more. It may use twice
    /// as much as it leaves free, and its first value is always admitted. `holders` describes the account.
    pub(super) fn check_share(
        &self,
        purpose: Purpose,
        used: u64,
        total: u64,
        bytes: u64,
        holders: &str,
    ) -> Result<(), ApiError> {
        let free = ceiling(self.limit(), purpose).bytes.saturating_sub(total + bytes);
        if used == 0 || used + bytes <= free.saturating_mul(2) {
            return Ok(());
        }
        Err(full(&format!(
            "{holders} have their whole share of the storage for large values ({used} bytes); raise \
             archive.values_bytes"
        )))
    }

    /// Returns the volume down to which released values are deleted.
    pub(super) fn sweep_target(&self) -> Volume {
        let usual = self.limit().eighths(FREEING_EIGHTHS);
        self.shortage.map_or(usual, |shortage| usual.within(shortage.target))
    }

    /// Returns the volumes of named values down to which finished tasks are purged.
    pub(super) fn purge_targets(&self, uploads: Volume) -> PurgeTargets {
        let failures = self.sweep_target();
        let needs_purge = self.shortage.is_some_and(|shortage| shortage.needs_purge);
        let others =
            if needs_purge { failures.within(self.limit().eighths(SHORTAGE_EIGHTHS)) } else { failures };
        // Uploads that are never submitted must not displace failures.
        PurgeTargets { others: others - uploads, failures }
    }

    fn limit(&self) -> Volume {
        Volume { count: VALUES_MAX, bytes: self.bytes_max.min(self.capacity_bytes.unwrap_or(u64::MAX)) }
    }
}

const fn ceiling(limit: Volume, purpose: Purpose) -> Volume {
    match purpose {
        Purpose::Submission => limit.eighths(SUBMISSION_EIGHTHS),
        Purpose::Outcome => limit,
    }
}

pub(super) fn full(problem: &str) -> ApiError {
    ApiError::new(ApiErrorKind::Full, format!("{problem}, or try again later"))
}
