//! Checks of a configuration that need more than its text: timing, and settings that are allowed but probably a mistake.

use std::time::Duration;

use coord::LeaseTiming;
use humantime::format_duration;

use super::Config;
use crate::holder::timing::check_timing;

/// Errors and warnings that [`check`] has found in a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Reasons why the configuration cannot be applied.
    pub errors: Vec<String>,
    /// Settings that are allowed but probably a mistake.
    pub warnings: Vec<String>,
}

/// Checks a parsed configuration for errors and probable mistakes. `timing` is that of the cluster's leases, which decides how
/// short a service's takeover grace can be.
pub fn check(config: &Config, timing: LeaseTiming) -> Findings {
    let mut findings = Findings::default();
    for (name, service) in &config.services {
        let key = format!("service.{name}");
        match check_timing(timing.timeout, timing.margin, service.takeover_grace) {
            Ok(None) => {}
            Ok(Some(thin)) => findings.warnings.push(format!("{key}.takeover_grace: {thin}")),
            Err(refusal) => findings.errors.push(format!("{key}.takeover_grace: {refusal}")),
        }
        if service.failback && service.preferred.is_empty() && service.spread.is_none() {
            let what = "has no effect without preferred nodes or a spread group: set one of them, or remove \
                 failback";
            findings.warnings.push(format!("{key}.failback: {what}"));
        }
        if let Some(group) = &service.spread
            && config.services.values().filter(|other| other.spread.as_ref() == Some(group)).count() == 1
        {
            findings.warnings.push(format!("{key}.spread: no other service is in group {group:?}"));
        }
        for check in &service.checks {
            let notices = (check.interval + check.timeout) * check.fall;
            if notices > Duration::from_secs(60) {
                let (title, notices) = (check.title(), format_duration(notices));
                findings
                    .warnings
                    .push(format!("{key}.check: {title:?} can take up to {notices} to detect a failure"));
            }
        }
    }
    findings
}
