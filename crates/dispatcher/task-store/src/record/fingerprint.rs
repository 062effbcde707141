//! Detects that an idempotency key was reused for a different task, even after the first task has been purged.

use proto::placement::Placing;
use proto::task::{QueueKeys, Rules, TaskSpec, TaskState};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Task;

/// Checksums of a task as it was submitted: of its options, its payload and its owner. They are stored, so the way they are
/// computed must not change. A collision only suppresses a warning or a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(u32, u32, u32);

/// Checksum of an empty payload, and of the lack of an owner.
const EMPTY: u32 = 0;

/// Stored checksum of the owner of a submission.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct OwnerDigest(u32);

impl OwnerDigest {
    pub(crate) fn of(spec: &TaskSpec) -> Self {
        Self(spec.owner.as_deref().map_or(EMPTY, |owner| digest(owner.as_bytes())))
    }

    /// Returns true if both owners are known and differ.
    pub(crate) const fn conflicts_with(self, other: Self) -> bool {
        self.0 != EMPTY && other.0 != EMPTY && self.0 != other.0
    }
}

impl Fingerprint {
    /// Returns the fingerprint of a submitted task.
    pub fn of(spec: &TaskSpec) -> Self {
        // Each upload of the same content has another ID.
        let payload = match proto::value::of_payload(spec, &spec.payload) {
            Some(reference) => crc32fast::hash(&reference.digest),
            None => crc32fast::hash(&spec.payload),
        };
        Self(options(spec), payload, OwnerDigest::of(spec).0)
    }

    /// Returns the fingerprint of a stored task, whose payload may be stored separately or already deleted.
    pub(crate) fn of_stored(task: &Task) -> Self {
        let Self(options, inline, owner) = Self::of(&task.spec);
        let separate = task.body.as_ref().map(|body| body.crc()).or(task.deleted_body_crc);
        Self(options, separate.unwrap_or(inline), owner)
    }

    /// Returns true if this task and `spec` have different known owners.
    pub(crate) fn has_other_owner(self, spec: &TaskSpec) -> bool {
        OwnerDigest(self.2).conflicts_with(OwnerDigest::of(spec))
    }

    /// Returns whether a submitted task differs from this stored one, or `None` if that is unknown. If the submitted task has an
    /// owner, it is compared only with that owner's tasks, so that the result reveals nothing about those of others.
    /// `state` is the state of the stored task.
    pub(crate) fn differs_from(self, submitted: Self, state: TaskState) -> Option<bool> {
        let (Self(options, payload, owner), Self(new_options, new_payload, new_owner)) = (self, submitted);
        if new_owner != EMPTY && new_owner != owner {
            return None;
        }
        // Releases before 0.3.0 deleted large payloads without keeping their checksum, but only when the task succeeded.
        let may_be_deleted = payload == EMPTY && state == TaskState::Succeeded;
        let is_known = options != new_options || !may_be_deleted || new_payload == EMPTY;
        is_known.then_some(options != new_options || payload != new_payload)
    }
}

/// Returns the checksum of everything but the payload, the owner, the origin, the nominal time, and the
/// fields that the leader derives from the payload.
fn options(spec: &TaskSpec) -> u32 {
    let mut rules = spec.rules().clone();
    rules.after.sort_by_key(|dependency| (dependency.task, dependency.on as u8));
    rules.placing = rules
        .placing
        .map(|placement| Box::new(Placing { user: None, abilities: Vec::new(), ..*placement }))
        .filter(|placement| **placement != Placing::default());
    rules.keys.take_if(|keys| **keys == QueueKeys::default());
    let rules = (rules != Rules::default()).then(|| Box::new(rules));
    // The leader names an unnamed run after its job.
    let name =
        spec.name.clone().filter(|name| spec.rules().job.as_ref().is_none_or(|job| job.as_str() != name));
    let spec = TaskSpec {
        payload: Vec::new(),
        name,
        owner: None,
        origin: None,
        nominal: None,
        rules,
        ..spec.clone()
    };
    // Defaults are left out, so that options added by later releases do not change the result.
    let mut encoded = Vec::new();
    let written =
        proto::task::without_defaults(&spec, &mut rmp_serde::Serializer::new(&mut encoded).with_struct_map());
    written.map_or(EMPTY, |()| digest(&encoded))
}

fn digest(bytes: &[u8]) -> u32 {
    Sha256::digest(bytes).iter().take(4).fold(0, |bits, byte| bits << 8 | u32::from(*byte))
}

#[cfg(test)]
mod tests {
    use proto::TaskId;
    use proto::task::{Condition, Dependency};

    use super::*;

    fn spec(change: impl FnOnce(&mut TaskSpec, &mut Rules)) -> TaskSpec {
        let mut spec = TaskSpec { owner: Some("user:ada".into()), ..TaskSpec::new("exec", b"{}".to_vec()) };
        let after = [1, 2].map(|id| Dependency { task: TaskId::from_u128(id), on: Condition::Success });
        let mut rules = Rules { after: after.to_vec(), ..Rules::default() };
        change(&mut spec, &mut rules);
        TaskSpec { rules: Some(Box::new(rules)), ..spec }
    }

    #[test]
    fn only_what_the_user_specified_is_compared() {
        let derived = Placing { user: Some("backup".to_owned()), ..Placing::default() };
        let stored = Fingerprint::of(&spec(|_, rules| rules.placing = Some(Box::new(derived))));
        for (submitted, differs) in [
            (spec(|_, _| ()), Some(false)),
            (spec(|_, rules| rules.after.reverse()), Some(false)),
            (spec(|spec, _| spec.owner = None), Some(false)),
            (spec(|spec, _| spec.payload.push(b' ')), Some(true)),
            (spec(|spec, _| spec.retries.max = 1), Some(true)),
            (spec(|_, rules| rules.after[0].on = Condition::Always), Some(true)),
            (spec(|spec, _| spec.owner = Some("user:bob".into())), None),
        ] {
            assert_eq!(
                stored.differs_from(Fingerprint::of(&submitted), TaskState::Succeeded),
                differs,
                "{submitted:?}"
            );
        }
    }

    #[test]
    fn a_payload_that_an_earlier_release_deleted_is_not_a_difference() {
        let stored = Fingerprint::of(&spec(|spec, _| spec.payload.clear()));
        assert_eq!(stored.differs_from(Fingerprint::of(&spec(|_, _| ())), TaskState::Succeeded), None);
        assert_eq!(
            stored.differs_from(Fingerprint::of(&spec(|spec, _| spec.priority = 1)), TaskState::Succeeded),
            Some(true)
        );
    }

    #[test]
    fn an_empty_payload_is_compared_unless_the_task_succeeded() {
        let stored = Fingerprint::of(&spec(|spec, _| spec.payload.clear()));
        for state in [TaskState::Queued, TaskState::Failed, TaskState::Dead] {
            assert_eq!(stored.differs_from(Fingerprint::of(&spec(|_, _| ())), state), Some(true));
            assert_eq!(stored.differs_from(stored, state), Some(false));
        }
    }

    #[test]
    fn stored_fingerprints_stay_valid() {
        assert_eq!(Fingerprint::of(&spec(|_, _| ())), Fingerprint(2_216_771_110, 2_745_614_147, 433_068_314));
    }
}
