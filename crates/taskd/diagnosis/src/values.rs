//! Problems of large values: a lack of space, and values that the storage does not have.

use proto::value::ValuesStatus;
use text::counted;

use crate::finding::Finding;
use crate::suggestion::Suggestion;

/// The share of the limit from which the needed values nearly fill the space, in percent. Submissions can use
/// 75.
const NEARLY_FULL_PERCENT: u64 = 65;

const SPACE_HINT: &str = "raise archive.values_bytes, or add workers to reduce the backlog";

/// Returns the problems that degrade the cluster.
pub(crate) fn findings(values: &ValuesStatus) -> impl Iterator<Item = Finding> {
    missing(values).into_iter().chain(space(values).filter(|_| is_full(values)))
}

/// Returns the facts that do not degrade the cluster.
pub(crate) fn notes(values: &ValuesStatus) -> Option<Finding> {
    space(values).filter(|_| !is_full(values))
}

/// Returns true if tasks need nearly all of the space that submissions can use for large values.
pub fn are_values_nearly_full(values: &ValuesStatus) -> bool {
    needed_percent(values) >= NEARLY_FULL_PERCENT
}

fn missing(values: &ValuesStatus) -> Option<Finding> {
    (values.missing > 0).then(|| {
        let count = counted(values.missing, "large value");
        let hint = Suggestion::typed("taskd archive check", |check| {
            format!("restore the archive's files or the earlier archive.url; {check} lists the tasks")
        });
        Finding::new(format!("the archive's storage lacks {count} of retained tasks"), hint)
    })
}

fn space(values: &ValuesStatus) -> Option<Finding> {
    let percent = needed_percent(values);
    let rejected = format!("the leader has rejected {}", counted(values.rejected_uploads, "upload"));
    let needed = format!("tasks need {percent}% of the space for large values");
    Some(match (are_values_nearly_full(values), values.rejected_uploads > 0) {
        (true, true) => Finding::new(format!("{needed}, and {rejected}"), SPACE_HINT),
        (true, false) => Finding::new(format!("{needed}, of which submissions can use 75%"), SPACE_HINT),
        (false, true) => Finding::new(
            format!("{rejected} of large values for lack of space"),
            "if that continues, raise archive.values_bytes, or free disk space in the archive's storage",
        ),
        (false, false) => return None,
    })
}

/// Returns true if uploads have been rejected, and the cause persists. The count alone lasts for the whole
/// term.
fn is_full(values: &ValuesStatus) -> bool {
    values.rejected_uploads > 0 && are_values_nearly_full(values)
}

fn needed_percent(values: &ValuesStatus) -> u64 {
    values.needed_bytes.saturating_mul(100) / values.bytes_max.max(1)
}
