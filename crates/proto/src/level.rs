//! Feature levels: the set of features that a cluster uses while its nodes run different releases.
//!
//! Each member announces the highest level that it supports. The cluster's level only increases, at an operator's request
//! ([`Api::finish_upgrade`](crate::api::Api::finish_upgrade)). A node that does not support the cluster's level can neither join
//! nor be a candidate. Every leader can therefore read what earlier leaders wrote, as long as releases follow this table:
//!
//! | new in a release | lowest level at which it is written |
//! |---|---|
//! | an optional field that may be lost, a znode that older releases ignore | any |
//! | a field that an older leader would drop when it rewrites the record | that release's own |
//! | a kind of record, or a format, that an older leader rejects | that release's own |
//!
//! | level | first release |
//! |---|---|
//! | 1 | 0.1.0, which predates levels |
//! | 2 | 0.2.0 |
//! | 3 | 0.3.0 |
//! | 4 | 0.4.0 |
//! | 5 | 0.5.0 |
//! | 6 | 0.6.0 |
//! | 7 | 0.7.0 |
//!
//! Code names the [`Feature`] that it depends on, and uses a number only where its subject is the level itself.

mod feature;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::feature::Feature;
use crate::NodeId;
use crate::api::{ApiError, ApiErrorKind};
use crate::job::JobStep;
use crate::schedule::ScheduleSpec;
use crate::task::TaskSpec;

/// The lowest feature level. A new cluster has it, and so do members that announce no level.
pub const FIRST: u32 = 1;

/// The level of release 0.3.0, which all of its features share.
pub const THIRD: u32 = 3;

/// The level of release 0.4.0, which all of its features share.
pub const FOURTH: u32 = 4;

/// The level of release 0.5.0, which all of its features share.
pub const FIFTH: u32 = 5;

/// The level of release 0.6.0, which all of its features share.
pub const SIXTH: u32 = 6;

/// The level of release 0.7.0, which all of its features share.
pub const SEVENTH: u32 = 7;

/// Returns the feature with the highest level among those that a task uses. Features below [`THIRD`] are not included.
pub fn of_task(spec: &TaskSpec) -> Option<Feature> {
    let rules = spec.rules();
    let has_timing = rules.jitter_ms.or(rules.stop_grace_ms).or(rules.warn_after_ms).is_some();
    let features = [
        (crate::value::of_payload(spec, &spec.payload).is_some(), Feature::LargeValues),
        (rules.poll.is_some(), Feature::Polling),
        (crate::task::secret::has_env_files(spec), Feature::EnvFiles),
        (rules.fifo, Feature::Fifo),
        (rules.worker && rules.disconnect_tolerance_ms.is_some(), Feature::WorkerTolerance),
        (
            rules.workflow && spec.payload.len() > crate::job::PAYLOAD_BYTES_MAX,
            Feature::LargeWorkflowPayloads,
        ),
        (rules.workflow, Feature::Workflows),
        (rules.on_failure_kind.is_some(), Feature::FailureCallbacks),
        (rules.repeats.is_some(), Feature::RepeatedRuns),
        (rules.worker, Feature::Workers),
        (rules.keys.is_some(), Feature::QueueKeys),
        (rules.job.is_some() || rules.step.is_some(), Feature::Jobs),
        (rules.fan_out.is_some(), Feature::AllNodes),
        (has_timing, Feature::TimingOptions),
        (rules.disconnect_tolerance_ms.is_some(), Feature::DisconnectTolerance),
    ];
    features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
}

/// Like [`of_task`], for the first of the tasks that require the highest level.
pub fn of_tasks<'a>(specs: impl IntoIterator<Item = &'a TaskSpec>) -> Option<Feature> {
    specs.into_iter().filter_map(of_task).min_by_key(|feature| std::cmp::Reverse(feature.level()))
}

/// Returns a feature beyond [`Feature::Jobs`] that a step's own keys use. The step's task is not included.
pub fn of_step(step: &JobStep) -> Option<Feature> {
    let keys = [
        (step.undoes.is_some(), Feature::CleanupSteps),
        (!step.when.is_empty(), Feature::ConditionalSteps),
        (step.allow_failure.is_some(), Feature::AllowedFailures),
        (step.after.iter().any(|it| it.or_skipped), Feature::SuccessOrSkipped),
        (step.gate.is_some(), Feature::Gates),
        (step.capture.is_some(), Feature::CapturedResults),
    ];
    keys.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
}

/// Like [`of_task`], for a schedule and its task.
pub fn of_schedule(spec: &ScheduleSpec) -> Option<Feature> {
    let first_word = spec.cron.split_whitespace().next().unwrap_or_default();
    let is_new = ["@every", "@reboot"].iter().any(|word| first_word.eq_ignore_ascii_case(word));
    of_task(&spec.task).or(is_new.then_some(Feature::CronExtensions))
}

/// Upper bound on the nodes that a message lists by name. Further nodes are only counted, which keeps the message to one readable
/// sentence.
const NAMES_MAX: usize = 5;

/// The command that raises the level, for messages.
const FINISH: &str = "`taskd cluster finish-upgrade`";

/// The cluster's feature level, and the highest level that each member supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Levels {
    /// The cluster's current level.
    pub cluster: u32,
    /// The members known to this node.
    pub members: Vec<MemberLevel>,
}

/// Highest feature level that one member supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberLevel {
    /// The node.
    pub node: NodeId,
    /// The member's release.
    pub release: String,
    /// The highest level that the member supports.
    pub level: u32,
}

/// An operator's request to raise the cluster's level to the highest one that every member supports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishUpgrade {
    /// Absent nodes to ignore although they last ran an older release.
    #[serde(default)]
    pub without: Vec<NodeId>,
}

/// The result of finishing an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeFinished {
    /// The current feature level of the cluster.
    pub level: u32,
    /// The feature level of the cluster before the request.
    pub was: u32,
    /// Notes for the operator, one sentence each.
    #[serde(default)]
    pub notes: Vec<String>,
}

impl Default for Levels {
    /// Returns the level [`FIRST`] without members, to be used until the cluster's real level is known.
    fn default() -> Self {
        Self { cluster: FIRST, members: Vec::new() }
    }
}

impl Levels {
    /// Checks that the cluster has reached `level`, which a feature requires. `what` names the feature in the error, as a plural
    /// such as "hooks". The error names the nodes that prevent the level, and the command that raises it.
    ///
    /// # Errors
    /// The cluster is below `level`.
    pub fn require(&self, level: u32, what: &str) -> Result<(), ApiError> {
        if self.cluster >= level {
            return Ok(());
        }
        let behind = self.below(level);
        let next = if behind.is_empty() {
            format!("run {FINISH}")
        } else {
            format!("{}: upgrade {}, then run {FINISH}", releases(&behind), names(nodes(&behind)))
        };
        let message = format!(
            "{what} require feature level {level}, but the cluster is at level {}; {next}",
            self.cluster
        );
        Err(ApiError::new(ApiErrorKind::Conflict, message))
    }

    /// Returns the highest level that any member supports.
    pub fn highest(&self) -> u32 {
        self.members.iter().map(|member| member.level).max().unwrap_or(FIRST)
    }

    /// Returns the members that do not support `level`.
    pub fn below(&self, level: u32) -> Vec<&MemberLevel> {
        self.members.iter().filter(|member| member.level < level).collect()
    }

    /// Describes the state of an upgrade and its next step. Returns `None` if all members run the same release and the cluster is
    /// at that release's level.
    pub fn upgrade(&self) -> Option<String> {
        pending_upgrade(self).map(|(state, hint)| format!("{state}: {hint}"))
    }
}

/// Returns the two parts of [`Levels::upgrade`]: the state of the upgrade, and its next step.
pub fn pending_upgrade(levels: &Levels) -> Option<(String, String)> {
    let all: Vec<_> = levels.members.iter().collect();
    let newest = &all.iter().max_by_key(|member| order(&member.release))?.release;
    let older: Vec<_> = all.iter().copied().filter(|member| is_older(&member.release, newest)).collect();
    let rises = levels.highest() > levels.cluster;
    if older.is_empty() {
        let hint = format!(
            "run {FINISH} to enable its new features; until then, nodes can be downgraded to the previous \
             release"
        );
        return rises.then(|| (format!("all nodes run {newest}"), hint));
    }
    let then = if rises { format!(", then run {FINISH}") } else { String::new() };
    Some((releases(&all), format!("upgrade {}{then}", names(nodes(&older)))))
}

/// Lists members by release, newest first: "n1 and n2 run 0.2.0, n3 runs 0.1.0".
pub fn releases(members: &[&MemberLevel]) -> String {
    let mut groups: BTreeMap<_, Vec<&MemberLevel>> = BTreeMap::new();
    for member in members {
        groups.entry(order(&member.release)).or_default().push(member);
    }
    let groups = groups.iter().rev().map(|((_, release), members)| {
        let run = if members.len() == 1 { "runs" } else { "run" };
        let release = if release.is_empty() { "an unknown release" } else { release };
        format!("{} {run} {release}", names(nodes(members)))
    });
    groups.collect::<Vec<_>>().join(", ")
}

/// Joins names for a message: "n1, n2 and n3". A long list ends with the number of names left out.
pub fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let mut names: Vec<_> = nodes.into_iter().map(NodeId::to_string).collect();
    names.sort_unstable();
    names.dedup();
    if names.len() > NAMES_MAX {
        let more = names.split_off(NAMES_MAX - 1).len();
        names.push(format!("{more} more"));
    }
    match names.as_slice() {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

fn nodes<'a>(members: &[&'a MemberLevel]) -> impl Iterator<Item = &'a NodeId> {
    members.iter().map(|member| &member.node)
}

/// Returns true if `release` is older than `other`. A string without a version number is older than all releases.
pub fn is_older(release: &str, other: &str) -> bool {
    order(release).0 < order(other).0
}

/// Sort key of a release: its version numbers, then its text.
fn order(release: &str) -> (Vec<u64>, &str) {
    let numbers = release.split(['.', '-', '+']).map_while(|part| part.parse().ok());
    (numbers.collect(), release)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(cluster: u32, members: &[(&str, &str, u32)]) -> Levels {
        let members = members.iter().map(|(node, release, level)| MemberLevel {
            node: node.parse().unwrap(),
            release: (*release).to_owned(),
            level: *level,
        });
        Levels { cluster, members: members.collect() }
    }

    #[test]
    fn what_an_upgrade_is_told_next() {
        let (old, new) = (("n3", "0.1.0", 1), |node| (node, "0.2.0", 2));
        let rows = [
            (levels(1, &[old]), None),
            (levels(2, &[new("n1"), new("n2")]), None),
            (levels(1, &[]), None),
            (
                levels(1, &[new("n2"), old, new("n1")]),
                Some(
                    "n1 and n2 run 0.2.0, n3 runs 0.1.0: upgrade n3, then run `taskd cluster finish-upgrade`",
                ),
            ),
            (
                levels(1, &[new("n1"), new("n2")]),
                Some(
                    "all nodes run 0.2.0: run `taskd cluster finish-upgrade` to enable its new features; until then, nodes \
                     can be downgraded to the previous release",
                ),
            ),
            // Both releases have the same level, so `finish-upgrade` is not needed.
            (levels(2, &[("n1", "0.10.0", 2), new("n2")]), Some("n1 runs 0.10.0, n2 runs 0.2.0: upgrade n2")),
        ];
        for (levels, expected) in rows {
            assert_eq!(levels.upgrade().as_deref(), expected, "{levels:?}");
        }
    }

    #[test]
    fn what_needs_a_level_is_refused_with_the_way_there() {
        let new = ("n1", "0.2.0", 2);
        let rows = [
            (levels(2, &[new]), None),
            (
                levels(1, &[new]),
                Some(
                    "hooks require feature level 2, but the cluster is at level 1; run `taskd cluster finish-upgrade`",
                ),
            ),
            (
                levels(1, &[new, ("n2", "0.1.0", 1), ("n3", "0.1.0", 1)]),
                Some(
                    "hooks require feature level 2, but the cluster is at level 1; n2 and n3 run 0.1.0: upgrade n2 and n3, \
                     then run `taskd cluster finish-upgrade`",
                ),
            ),
        ];
        for (levels, expected) in rows {
            let said = levels.require(2, "hooks").err();
            assert_eq!(said.as_ref().map(|error| error.message.as_str()), expected);
            assert!(said.is_none_or(|error| error.kind == ApiErrorKind::Conflict));
        }
        assert_eq!(Levels::default().require(FIRST, "tasks"), Ok(()));
    }

    #[test]
    fn releases_are_compared_by_their_numbers() {
        for (older, newer) in [("0.1.0", "0.2.0"), ("0.9.1", "0.10.0"), ("", "0.1.0"), ("0.2.0", "0.2.1-rc")]
        {
            assert!(is_older(older, newer) && !is_older(newer, older), "{older} {newer}");
        }
        let many: Vec<_> = (1..=40).map(|n| (format!("n{n:02}"), "0.1.0", 1)).collect();
        let many: Vec<_> =
            many.iter().map(|(node, release, level)| (node.as_str(), *release, *level)).collect();
        let many = levels(1, &many);
        assert_eq!(names(nodes(&many.below(2))), "n01, n02, n03, n04 and 36 more");
    }
}
