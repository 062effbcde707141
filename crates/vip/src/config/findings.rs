//! Checks of a configuration that need more than its text: timing, and settings that are allowed but probably a mistake.

use std::time::Duration;

use coord::LeaseTiming;
use humantime::format_duration;

use super::{Config, Probe, Service};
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
            Err(error) => findings.errors.push(format!("{key}.takeover_grace: {error}")),
        }
        if service.failback
            && service.preferred.is_empty()
            && service.spread.is_none()
            && !service.is_ranked()
        {
            let what = "has no effect without preferred nodes or a spread group: set one of them, or remove \
                 failback";
            findings.warnings.push(format!("{key}.failback: {what}"));
        }
        findings.warnings.extend(ranking(service).into_iter().map(|warning| format!("{key}.{warning}")));
        if let Some(group) = &service.spread
            && config.services.values().filter(|other| other.spread.as_ref() == Some(group)).count() == 1
        {
            findings.warnings.push(format!("{key}.spread: no other service is in group {group:?}"));
        }
        for route in service.routes.iter().filter(|route| route.to.prefix_len() == 0) {
            findings.warnings.push(format!(
                "{key}.routes: connections over the default route use {} and break when it moves: make sure that more specific \
                 routes cover ZooKeeper and the other nodes",
                route.source
            ));
        }
        for check in &service.checks {
            if let Probe::Script(argv) = &check.probe
                && signals_process(argv)
            {
                findings.warnings.push(format!(
                    "{key}.check: {:?} sends signal 0, which fails if the process belongs to a user other than \
                     exec.user: use process = \"NAME\" instead of a script",
                    check.title()
                ));
            }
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

/// Returns warnings about priorities, weights and failback, each of which begins with its key.
fn ranking(service: &Service) -> Vec<String> {
    let mut warnings = Vec::new();
    if !service.failback && !service.failback_delay.is_zero() {
        warnings.push("failback_delay: has no effect without failback = true".to_owned());
    }
    if !service.failback && service.checks.iter().any(|check| check.weight != 0) {
        let what = "check: without failback = true, a weighted check never moves the service off its holder";
        warnings.push(what.to_owned());
    }
    let named = service.preferred.iter().map(|node| ("preferred", node));
    let named = named.chain(service.checks.iter().flat_map(|check| &check.nodes).map(|node| ("check", node)));
    let named = named.chain(service.hooks.iter().flat_map(|hook| &hook.nodes).map(|node| ("hook", node)));
    for (key, node) in named.filter(|(_, node)| !service.admits(node)) {
        warnings.push(format!("{key}: {node} is not listed in priority, so it cannot hold the service"));
    }
    warnings.dedup();
    warnings
}

/// Returns whether a script tests for a process with `killall -0` or `pkill -0`, directly or in a shell command.
fn signals_process(argv: &[String]) -> bool {
    let tokens: Vec<_> = argv.iter().flat_map(|argument| argument.split_whitespace()).collect();
    let is_sender = |word: &&str| matches!(word.rsplit('/').next(), Some("killall" | "pkill"));
    let is_zero = |word: &&str| matches!(*word, "-0" | "0" | "-s0" | "--signal=0");
    tokens.iter().position(is_sender).is_some_and(|at| tokens[at..].iter().any(is_zero))
}
