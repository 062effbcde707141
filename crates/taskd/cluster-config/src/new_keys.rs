//! Detects the keys that earlier releases reject even if they have their default values.

use proto::level::Feature;
use sections::Section;

/// The keys that a release has added.
struct NewKeys {
    feature: Feature,
    /// The keys of each section type.
    of_sections: &'static [(&'static str, &'static [&'static str])],
    /// The keys of a job's steps and defaults.
    of_steps: &'static [&'static str],
}

/// The latest release comes first.
const RELEASES: [NewKeys; 5] = [
    NewKeys {
        feature: Feature::Polling,
        of_sections: &[("job", &[]), ("schedule", &["poll_timeout", "poll_interval", "poll_on"])],
        of_steps: &["poll_timeout", "poll_interval", "poll_on"],
    },
    NewKeys {
        feature: Feature::EnvFiles,
        of_sections: &[("job", &[]), ("schedule", &["env_file"])],
        of_steps: &["env_file"],
    },
    NewKeys {
        feature: Feature::Fifo,
        of_sections: &[("job", &[]), ("schedule", &["fifo"])],
        of_steps: &["fifo"],
    },
    NewKeys {
        feature: Feature::PipelineKeys,
        of_sections: &[("job", &["max_failures", "parallel"])],
        of_steps: &["on", "once", "reboot", "survives_reboot"],
    },
    NewKeys {
        feature: Feature::JobKeys,
        of_sections: &[("job", &["lock", "node_by_node", "workspace"]), ("schedule", &["workflow"])],
        of_steps: &["allow_failure", "workflow"],
    },
];

/// Returns the feature of the newest key in the text. The parsed configuration cannot distinguish a default value from a missing key.
pub(crate) fn required_feature(root: &mut Section<'_, '_>) -> Option<Feature> {
    RELEASES.iter().find(|release| release.are_present(root)).map(|release| release.feature)
}

impl NewKeys {
    fn are_present(&self, root: &mut Section<'_, '_>) -> bool {
        self.of_sections.iter().any(|(kind, keys)| {
            let sections = root.take(kind).and_then(|field| field.value.get_ref().as_table());
            sections.into_iter().flat_map(|sections| sections.values()).any(|section| {
                let get = |key: &str| section.get_ref().get(key);
                let steps = get("step").and_then(|steps| steps.get_ref().as_table());
                let mut steps = steps.into_iter().flat_map(|steps| steps.values()).chain(get("defaults"));
                keys.iter().any(|key| get(key).is_some())
                    || steps.any(|step| self.of_steps.iter().any(|key| step.get_ref().get(*key).is_some()))
            })
        })
    }
}
