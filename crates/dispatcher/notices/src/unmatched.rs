//! Patterns of targets that select nothing, as after a schedule was renamed.

use std::collections::BTreeMap;

use proto::notify::Route;
use task_engine::Engine;

use crate::Notices;

/// Number of patterns that one message names.
const NAMED_MAX: usize = 10;

impl Notices {
    /// Describes the routes that miss events: those that are [`unmatched`], and those with untracked conditions.
    pub fn route_problems(&self, engine: &Engine) -> Vec<String> {
        let schedules = engine.db().schedules_after(None).map(|schedule| schedule.name().as_str());
        let jobs = engine.jobs().iter().map(|(name, _)| name.as_str());
        let mut problems = unmatched(&self.routes, schedules.collect(), jobs.collect());
        problems.extend(self.conditions.untracked());
        problems
    }
}

/// Describes the patterns that match none of the `schedules` or `jobs`.
pub fn unmatched(
    routes: &BTreeMap<String, Route>,
    mut schedules: Vec<&str>,
    mut jobs: Vec<&str>,
) -> Vec<String> {
    schedules.sort_unstable();
    jobs.sort_unstable();
    let mut problems = Vec::new();
    for (target, route) in routes {
        for (noun, patterns, names) in
            [("schedule", &route.schedules, &schedules), ("job", &route.jobs, &jobs)]
        {
            let is_unmatched = |pattern: &&String| {
                let first = names.partition_point(|name| *name < pattern.trim_end_matches('*'));
                !names.get(first).is_some_and(|name| text::matches_pattern(pattern, name))
            };
            let mut unmatched = patterns.iter().filter(is_unmatched);
            let mut named: Vec<_> = unmatched.by_ref().take(NAMED_MAX).map(|it| format!("{it:?}")).collect();
            if let more @ 1.. = unmatched.count() {
                named.push(format!("{more} more"));
            }
            if !named.is_empty() {
                problems.push(format!(
                    "notification target {target} matches no {noun} with {}",
                    text::and(&named)
                ));
            }
        }
    }
    problems
}
