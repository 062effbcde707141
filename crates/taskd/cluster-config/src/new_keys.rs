//! Detects the keys that release 0.3.0 rejects even if they have their default values.

use sections::Section;

/// The new keys of each section type.
const KEYS: [(&str, &[&str]); 2] =
    [("job", &["lock", "node_by_node", "workspace"]), ("schedule", &["workflow"])];

/// The new keys of a job's steps and defaults.
const STEP_KEYS: [&str; 2] = ["allow_failure", "workflow"];

/// Returns true if the text has a new key. The parsed configuration cannot distinguish a default value from a missing key.
pub(crate) fn are_present(root: &mut Section<'_, '_>) -> bool {
    KEYS.into_iter().any(|(kind, keys)| {
        let sections = root.take(kind).and_then(|field| field.value.get_ref().as_table());
        sections.into_iter().flat_map(|sections| sections.values()).any(|section| {
            let get = |key: &str| section.get_ref().get(key);
            let steps = get("step").and_then(|steps| steps.get_ref().as_table());
            let mut steps = steps.into_iter().flat_map(|steps| steps.values()).chain(get("defaults"));
            keys.iter().any(|key| get(key).is_some())
                || steps.any(|step| STEP_KEYS.iter().any(|key| step.get_ref().get(*key).is_some()))
        })
    })
}
