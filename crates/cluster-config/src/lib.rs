//! The cluster's configuration: one text of virtual IPs, schedules and quotas, which operators keep under version control.
//!
//! ```text
//! text ──parse──► ClusterConfig { services, workload }      every mistake at once, with its line
//!                                      │
//!                  PresentWorkload ──diff──┴──► lines         what an apply would change, in the keys of the file
//!                     └─────write──► text                   sections for what was added by hand
//! ```
//!
//! `[service.NAME]` belongs to `vip`, which stores the text with its revisions too. `[schedule.NAME]` and `[quota.KIND]` are read
//! here. Their keys are the flags of `taskd schedule add` and `taskd quota set`.
//!
//! **Invariant:** [`write_schedule`] writes every key that [`parse`] reads, so that a schedule comes back as the same one.

mod diff;
mod keys;
mod quota;
mod schedule;
mod task;
#[cfg(test)]
mod tests;
mod write;

pub use diff::diff;
use proto::config::Workload;
use proto::level;
pub use sections::{ConfigErrors, Problem};
pub use vip::config::TEXT_BYTES_MAX;
pub use write::{write_quota, write_schedule};

/// Parsed configuration of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Virtual IPs: the `[service.NAME]` sections.
    pub services: vip::config::Config,
    /// The `[schedule.NAME]` and `[quota.KIND]` sections.
    pub workload: Workload,
    /// True if a schedule has a key or a spelling that release 0.2.0 rejects.
    has_new_spellings: bool,
}

impl ClusterConfig {
    /// Returns the feature level at which every node can read the workload's text, and a description of the feature that needs it.
    pub const fn workload_level(&self) -> (u32, &'static str) {
        if self.has_new_spellings {
            let feature = "the keys worker, rate, fair and unique, the singular keys label, lock, limit and secret, \
                           and a numeric task_cpu_quota";
            (level::THIRD, feature)
        } else {
            (level::WORKLOAD, level::WORKLOAD_ARE)
        }
    }
}

/// Parses the text of a cluster's configuration. Cron expressions must have a tick after `now_ms`, a Unix time in milliseconds.
///
/// # Errors
/// The text has problems. The error lists all of them in the order of the text, each with its line, its key and the remedy.
pub fn parse(text: &str, now_ms: u64) -> Result<ClusterConfig, ConfigErrors> {
    sections::read(text, TEXT_BYTES_MAX, |root, problems| {
        let services = vip::config::take(root, problems);
        let mut has_new_spellings = false;
        let schedules = schedule::take(root, now_ms, &mut has_new_spellings, problems);
        let quotas = quota::take(root, problems);
        ClusterConfig { services, workload: Workload { schedules, quotas }, has_new_spellings }
    })
}
