//! Problems of large values: a lack of space, and values that the storage does not have.

use std::time::Duration;

use proto::value::ValuesStatus;
use text::counted;

use crate::finding::Finding;
use crate::phrases::span;
use crate::suggestion::Suggestion;

/// The share of the limit from which the needed values nearly fill the space, in percent. Submissions can use
/// 75.
const NEARLY_FULL_PERCENT: u64 = 65;

/// The reason why large values lack space, or soon will.
#[derive(Debug)]
pub struct ValuesShortage {
    /// The cause, as a phrase.
    pub cause: String,
    /// The action that provides space.
    pub hint: &'static str,
}

/// Returns the problems that degrade the cluster.
pub(crate) fn findings(values: &ValuesStatus) -> impl Iterator<Item = Finding> {
    missing_needed(values).into_iter().chain(space(values).filter(|_| is_rejecting(values)))
}

/// Returns the facts that do not degrade the cluster.
pub(crate) fn notes(values: &ValuesStatus) -> impl Iterator<Item = Finding> {
    missing_finished(values).into_iter().chain(space(values).filter(|_| !is_rejecting(values)))
}

/// Returns the cause if the space for large values is full, or if tasks need nearly all that submissions can
/// use.
pub fn values_shortage(values: &ValuesStatus) -> Option<ValuesShortage> {
    let limit = values.disk_bytes_max.unwrap_or(values.bytes_max).max(1);
    let percent = |bytes: u64| bytes.saturating_mul(100) / limit;
    let needed = percent(values.needed_bytes);
    if !values.is_full && needed < NEARLY_FULL_PERCENT {
        return None;
    }
    let (mut cause, hint) = if values.disk_bytes_max.is_some() {
        ("the archive's disk has too little space for large values".to_owned(), "free space on that disk")
    } else if values.recent_bytes > values.needed_bytes {
        let recent = percent(values.recent_bytes);
        (
            format!("recently purged tasks still occupy {recent}% of the space for large values"),
            "wait, or raise archive.values_bytes",
        )
    } else {
        (
            format!("tasks need {needed}% of the space for large values"),
            "raise archive.values_bytes, or add workers to reduce the backlog",
        )
    };
    if let Some(ms) = values.freed_in_ms {
        cause.push_str(&format!(" (space begins to return in {})", span(Duration::from_millis(ms))));
    }
    Some(ValuesShortage { cause, hint })
}

fn missing_needed(values: &ValuesStatus) -> Option<Finding> {
    (values.missing_needed > 0).then(|| {
        let count = counted(values.missing_needed, "large value");
        let hint = Suggestion::typed("taskd archive check", |check| {
            format!(
                "restore the files from a backup, an earlier archive.url or a copy that a node has written \
                 to, or cancel the tasks; {check} lists them"
            )
        });
        Finding::new(format!("the archive's storage lacks {count} that unfinished tasks need"), hint)
    })
}

fn missing_finished(values: &ValuesStatus) -> Option<Finding> {
    let count = values.missing.saturating_sub(values.missing_needed);
    (count > 0).then(|| {
        let count = counted(count, "large value");
        let hint = Suggestion::typed("taskd archive check", |check| format!("{check} lists the tasks"));
        Finding::new(format!("the archive's storage lacks {count} of finished tasks"), hint)
    })
}

fn space(values: &ValuesStatus) -> Option<Finding> {
    let rejected = format!("the leader has rejected {}", counted(values.rejected_uploads, "upload"));
    let Some(ValuesShortage { cause, hint }) = values_shortage(values) else {
        return (values.rejected_uploads > 0).then(|| {
            Finding::new(
                format!("{rejected} of large values for lack of space"),
                "if that continues, raise archive.values_bytes, or free disk space in the archive's storage",
            )
        });
    };
    let message = if values.rejected_uploads > 0 {
        format!("{cause}, and {rejected}; large submissions and results wait for space")
    } else if values.is_full {
        format!("{cause}, so large submissions are rejected")
    } else {
        format!("{cause}; submissions can use 75% of the space")
    };
    Some(Finding::new(message, hint))
}

/// Returns true if uploads have been rejected, and the cause persists. The count alone lasts for the whole
/// term.
fn is_rejecting(values: &ValuesStatus) -> bool {
    values.rejected_uploads > 0 && values_shortage(values).is_some()
}
