//! Whether the large values have room, and whether the storage has all of them.

use proto::value::ValuesStatus;
use text::counted;

use super::data::bytes;
use crate::report::{Finding, Report};

const CHECK: &str = "large values";

pub(super) fn values(status: &ValuesStatus) -> Report {
    let limit = bytes(status.bytes_max);
    let needed = bytes(status.needed_bytes);
    let full = diagnosis::are_values_nearly_full(status).then(|| {
        Finding::warning(
            "values-nearly-full",
            format!("tasks need {needed} for large values, and archive.values_bytes is {limit}"),
            "submissions with large payloads are rejected beyond three quarters of the limit",
            "raise archive.values_bytes, or add workers to reduce the backlog",
        )
    });
    let missing = (status.missing > 0).then(|| {
        Finding::error(
            "values-missing",
            format!("the archive's storage lacks {}", counted(status.missing, "large value")),
            "the tasks that need them fail, and their results cannot be read",
            "restore the archive's files or the earlier archive.url; taskd archive check lists the tasks",
        )
    });
    let found = format!("{} of {limit} are in use, of which tasks need {needed}", bytes(status.bytes));
    Report::of(CHECK, missing.into_iter().chain(full).collect(), found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_needed_space_and_missing_values_are_findings() {
        let mut status = ValuesStatus::default();
        status.bytes_max = 100 << 20;
        status.bytes = 99 << 20;
        status.needed_bytes = 5 << 20;
        assert_eq!(values(&status).fine[0].found, "99 MiB of 100 MiB are in use, of which tasks need 5 MiB");
        status.needed_bytes = 70 << 20;
        status.missing = 1;
        let ids: Vec<_> = values(&status).findings.iter().map(|finding| finding.id).collect();
        assert_eq!(ids, ["values-missing", "values-nearly-full"]);
    }
}
