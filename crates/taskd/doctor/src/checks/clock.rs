//! Whether the clock is synchronized, and the time zone known.

use std::time::Duration;

use crate::facts::clock::Clock;
use crate::report::{Finding, Report};

/// The error that the kernel reports once its clock has not been synchronized for hours. `timedatectl` uses the same threshold.
/// The `STA_UNSYNC` flag is less reliable, because chrony leaves it set in some configurations.
const UNSYNCHRONIZED: Duration = Duration::from_secs(16);

pub(crate) fn clock(clock: &Clock) -> Report {
    const CHECK: &str = "clock";
    if clock.error_max < UNSYNCHRONIZED {
        let error = text::seconds(clock.error_max);
        return Report::of(CHECK, Vec::new(), format!("synchronized, with a maximum error of {error}"));
    }
    if clock.in_container {
        return Report::unchecked(
            CHECK,
            "a container uses the host's clock; run timedatectl on the host to check it",
        );
    }
    let finding = Finding::warning(
        "clock-unsynchronized",
        "the system clock is not synchronized",
        "clock drift makes schedules and --at tasks start early or late, and a large offset keeps the node from becoming the leader",
        "run timedatectl set-ntp true; if that fails, first install a time service with apt install chrony or dnf install chrony",
    );
    Report::of(CHECK, vec![finding], "")
}

pub(crate) fn zone(clock: &Clock) -> Report {
    let finding = clock.zone_missing.as_ref().map(|file| {
        Finding::warning(
            "zone-missing",
            format!("the time zone file {} is missing", file.display()),
            "tasks use UTC as local time, so timestamps in their output and file names can be off by hours",
            "run apt install tzdata or dnf install tzdata",
        )
    });
    Report::of(
        "time zone",
        finding.into_iter().collect(),
        "time zone data is installed; schedules use their own --tz (default UTC)",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_machine_that_has_a_clock_of_its_own_is_blamed() {
        let state = |error_ms, in_container| Clock {
            error_max: Duration::from_millis(error_ms),
            in_container,
            zone_missing: None,
        };
        // Each row has the error, whether it is a container, and the numbers of findings, passed checks and skipped checks.
        for (error_ms, in_container, expected) in [
            (40, false, (0, 1, 0)),
            (15_999, false, (0, 1, 0)),
            (16_000, false, (1, 0, 0)),
            (16_000, true, (0, 0, 1)),
            (40, true, (0, 1, 0)),
        ] {
            let report = clock(&state(error_ms, in_container));
            let got = (report.findings.len(), report.fine.len(), report.unchecked.len());
            assert_eq!(got, expected, "{error_ms} ms, container {in_container}");
        }
        assert!(zone(&state(0, false)).findings.is_empty());
        let missing =
            Clock { zone_missing: Some("/usr/share/zoneinfo/Europe/Berlin".into()), ..state(0, false) };
        assert!(zone(&missing).findings[0].problem.contains("Europe/Berlin is missing"));
    }
}
