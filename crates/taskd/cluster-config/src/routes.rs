//! Checks the references from `[notify.NAME]` to the other sections.

use std::collections::BTreeMap;

use proto::job::{Job, JobName};
use sections::{Problems, Section};

/// Reports the entries of each target's `jobs` that are not patterns and name no job in the file. `notify` reports wrong types.
pub(crate) fn check_jobs(
    root: &mut Section<'_, '_>,
    jobs: &BTreeMap<JobName, Option<Job>>,
    problems: &mut Problems<'_>,
) {
    let targets = root.take("notify").filter(|field| field.value.get_ref().is_table());
    let Some(targets) = targets.and_then(|field| field.table(problems, "")) else { return };
    for (_, _, target) in targets.entries() {
        let patterns = target.value.get_ref().get("jobs").and_then(|jobs| jobs.get_ref().as_array());
        for (index, pattern) in patterns.into_iter().flat_map(|patterns| patterns.iter()).enumerate() {
            if let Some(name) = pattern.get_ref().as_str().filter(|name| !name.contains('*'))
                && !name.parse::<JobName>().is_ok_and(|name| jobs.contains_key(&name))
            {
                let key = format!("{}.jobs[{index}]", target.key);
                problems.add(&pattern.span(), key, crate::job::unknown(name, jobs));
            }
        }
    }
}
