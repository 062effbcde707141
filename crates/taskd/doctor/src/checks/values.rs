//! Whether the large values have room, and whether the storage has all of them.

use proto::value::ValuesStatus;
use text::counted;

use super::data::bytes;
use crate::report::{Finding, Report};

const CHECK: &str = "large values";

/// Checks the values. `is_failing` is true if the archive reports an error, which is a finding of its own.
pub(super) fn values(status: &ValuesStatus, is_failing: bool) -> Report {
    let shortage = diagnosis::values_shortage(status).map(|shortage| {
        let (id, impact) = if status.is_full {
            (
                "values-full",
                "submissions with large payloads are rejected, and large results may have to wait",
            )
        } else {
            (
                "values-nearly-full",
                "submissions with large payloads are rejected beyond three quarters of the limit",
            )
        };
        Finding::warning(id, shortage.cause, impact, shortage.hint)
    });
    let missing = (status.missing_needed > 0).then(|| {
        let count = counted(status.missing_needed, "large value");
        Finding::error(
            "values-missing",
            format!("the archive's storage lacks {count} that unfinished tasks need"),
            "these tasks fail, and workflows are suspended until the files are restored",
            "restore the files from a backup, an earlier archive.url or a copy that a node has written to, \
             or cancel the tasks; taskd archive check lists them",
        )
    });
    let note = match status.missing.saturating_sub(status.missing_needed) {
        0 => Report::default(),
        count => {
            let count = counted(count, "large value");
            let text = format!("the storage lacks {count} of finished tasks; taskd archive check lists them");
            Report::note(CHECK, text)
        }
    };
    let found = format!(
        "{} of {} are in use, of which tasks need {}",
        bytes(status.bytes),
        bytes(status.disk_bytes_max.unwrap_or(status.bytes_max)),
        bytes(status.needed_bytes)
    );
    let mut report = Report::of(CHECK, missing.into_iter().chain(shortage).collect(), found);
    if is_failing {
        report.fine.clear();
    }
    Report::all([report, note])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(status: &ValuesStatus) -> Vec<&'static str> {
        values(status, false).findings.iter().map(|finding| finding.id).collect()
    }

    #[test]
    fn only_a_shortage_and_needed_missing_values_are_findings() {
        let mut status = ValuesStatus::default();
        status.bytes_max = 100 << 20;
        status.bytes = 99 << 20;
        status.needed_bytes = 5 << 20;
        let found = &values(&status, false).fine[0].found;
        assert_eq!(found, "99 MiB of 100 MiB are in use, of which tasks need 5 MiB");
        assert!(values(&status, true).fine.is_empty());
        status.missing = 1;
        assert!(ids(&status).is_empty() && values(&status, false).notes.len() == 1);
        status.is_full = true;
        assert_eq!(ids(&status), ["values-full"]);
        status.is_full = false;
        status.needed_bytes = 70 << 20;
        status.missing_needed = 1;
        assert_eq!(ids(&status), ["values-missing", "values-nearly-full"]);
    }
}
