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

#[derive(Serialize)]
struct Try<'a> {
    number: u32,
    node: &'a NodeId,
    incarnation: Incarnation,
    token: FencingToken,
    grant: Grant,
    assigned_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    end: &'a Option<AttemptEnd>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leftovers: &'a Option<Box<Leftovers>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: &'a Option<Box<Usage>>,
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
    Named(Try<'a>),
    Listed(Listed<'a>),
}

/// Encodes each attempt as a list without field names, which would be a third of most records. Every release reads both forms.
/// JSON keeps the names. So does an attempt with leftovers or usage: older releases skip an unknown field, but reject a longer list.
pub(super) fn attempts<S: Serializer>(attempts: &[Attempt], to: S) -> Result<S::Ok, S::Error> {
    let names = to.is_human_readable();
    to.collect_seq(attempts.iter().map(|attempt| {
        let Attempt {
            number,
            node,
            incarnation,
            token,
            grant,
            assigned_ms,
            started_ms,
            ended_ms,
            end,
            leftovers,
            usage,
        } = attempt;
        if names || leftovers.is_some() || usage.is_some() {
            Tried::Named(Try {
                number: *number,
                node,
                incarnation: *incarnation,
                token: *token,
                grant: *grant,
                assigned_ms: *assigned_ms,
                started_ms: *started_ms,
                ended_ms: *ended_ms,
                end,
                leftovers,
                usage,
            })
        } else {
            let token = (token.cluster, token.epoch);
            Tried::Listed((
                *number,
                node,
                *incarnation,
                token,
                *grant,
                *assigned_ms,
                *started_ms,
                *ended_ms,
                end,
            ))
        }
    }))
}
