//! Whether Debian's conflicting `taskd` package is installed.

use crate::report::{Finding, Report};

pub(crate) fn packages(has_taskwarrior: bool) -> Report {
    let finding = has_taskwarrior.then(|| {
        Finding::error(
            "debian-taskd",
            "the Debian package taskd (the Taskwarrior server) is installed and also provides /usr/bin/taskd and taskd.service",
            "upgrading that package overwrites this binary, and its unit starts the Taskwarrior server",
            "run apt remove taskd (do not use purge, which deletes /var/lib/taskd), then reinstall this binary",
        )
    });
    Report::of("packages", finding.into_iter().collect(), "no conflicting package is installed")
}
