//! Compact encoding of wire types in the log: fields with default values are left out, and readers fill them in.

use proto::history::Steps;
use proto::task::{Attempt, AttemptEnd, Leftovers, Usage};
use proto::{ClusterId, Epoch, FencingToken, Grant, Incarnation, NodeId};
use serde::{Serialize, Serializer};

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Encodes each step as a list without field names, which saves space in the many records that have steps.
pub(super) fn steps<S: Serializer>(history: &Option<Box<Steps>>, to: S) -> Result<S::Ok, S::Error> {
    let steps = history.as_deref().map_or(&[][..], |history| &history.steps);
    let forgotten = history.as_deref().map_or(0, |history| history.forgotten);
    let steps: Vec<_> = steps.iter().map(|step| (step.at_ms, step.state, step.until_ms)).collect();
    (steps, forgotten).serialize(to)
}

/// The serialized form of [`Attempt`]. Tests derive `Deserialize` so that the compiler reports a missing field.
#[derive(Serialize)]
#[cfg_attr(test, derive(serde::Deserialize))]
#[serde(remote = "Attempt")]
struct Try {
    number: u32,
    node: NodeId,
    incarnation: Incarnation,
    token: FencingToken,
    grant: Grant,
    assigned_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<AttemptEnd>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leftovers: Option<Box<Leftovers>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<Box<Usage>>,
}

/// An attempt as a list, in the order of [`Attempt`]'s fields.
type Listed<'a> = (
    u32,
    &'a NodeId,
    Incarnation,
    (ClusterId, Epoch),
    Grant,
    u64,
    Option<u64>,
    Option<u64>,
    &'a Option<AttemptEnd>,
);

#[derive(Serialize)]
#[serde(untagged)]
enum Tried<'a> {
    Named(#[serde(serialize_with = "Try::serialize")] &'a Attempt),
    Listed(Listed<'a>),
}

/// Encodes each attempt as a list without field names, which would be a third of most records. Every release reads both forms.
/// JSON keeps the names. So does an attempt with leftovers or usage: older releases skip an unknown field, but reject a longer list.
pub(super) fn attempts<S: Serializer>(attempts: &[Attempt], to: S) -> Result<S::Ok, S::Error> {
    let names = to.is_human_readable();
    to.collect_seq(attempts.iter().map(|attempt| {
        if names || attempt.leftovers.is_some() || attempt.usage.is_some() {
            return Tried::Named(attempt);
        }
        let Attempt { number, incarnation, token, grant, assigned_ms, started_ms, ended_ms, .. } = *attempt;
        let (node, token, end) = (&attempt.node, (token.cluster, token.epoch), &attempt.end);
        Tried::Listed((number, node, incarnation, token, grant, assigned_ms, started_ms, ended_ms, end))
    }))
}
