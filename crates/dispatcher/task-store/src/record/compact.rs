//! Compact encoding of wire types in the log: fields with default values are left out, and readers fill them in.

use std::collections::BTreeMap;

use proto::history::Steps;
use proto::output::OutputSizes;
use proto::schedule::{NominalTime, Origin};
use proto::task::{Attempt, AttemptEnd, Leftovers, LostPolicy, Retries, Rules, TaskSpec, Usage};
use proto::{ClusterId, Epoch, FencingToken, Grant, Incarnation, NodeId};
use serde::{Serialize, Serializer};

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The stored form of [`TaskSpec`]. It cannot use [`proto::task::without_defaults`], which stored fingerprints depend on and which
/// therefore never changes. Tests derive `Deserialize` so that the compiler reports a missing field.
#[derive(Serialize)]
#[cfg_attr(test, derive(serde::Deserialize))]
#[serde(remote = "TaskSpec")]
pub(super) struct Spec {
    kind: String,
    #[serde(with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    payload: Vec<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    priority: i32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    #[serde(serialize_with = "retries", skip_serializing_if = "is_default")]
    retries: Retries,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    on_lost: LostPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<Box<Rules>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<Box<Origin>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nominal: Option<Box<NominalTime>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<Box<str>>,
}

/// Encodes the retries as a list without field names, except in JSON. Every release reads both forms.
fn retries<S: Serializer>(retries: &Retries, to: S) -> Result<S::Ok, S::Error> {
    let Retries { max, backoff_ms, backoff_ms_max } = *retries;
    if to.is_human_readable() {
        retries.serialize(to)
    } else {
        (max, backoff_ms, backoff_ms_max).serialize(to)
    }
}

/// Encodes each step as a list without field names, which saves space in the many records that have steps.
pub(super) fn steps<S: Serializer>(history: &Option<Box<Steps>>, to: S) -> Result<S::Ok, S::Error> {
    let steps = history.as_deref().map_or(&[][..], |history| &history.steps);
    let dropped = history.as_deref().map_or(0, |history| history.forgotten);
    let steps: Vec<_> = steps.iter().map(|step| (step.at_ms, step.state, step.until_ms)).collect();
    (steps, dropped).serialize(to)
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
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<Box<OutputSizes>>,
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

/// Like [`Listed`], followed by the absent leftovers and usage, and by the sizes of the output.
type ListedWithOutput<'a> = (
    u32,
    &'a NodeId,
    Incarnation,
    (ClusterId, Epoch),
    Grant,
    u64,
    Option<u64>,
    Option<u64>,
    &'a Option<AttemptEnd>,
    (),
    (),
    (u64, u64),
);

#[derive(Serialize)]
#[serde(untagged)]
enum Tried<'a> {
    Named(#[serde(serialize_with = "Try::serialize")] &'a Attempt),
    Listed(Listed<'a>),
    ListedWithOutput(ListedWithOutput<'a>),
}

/// Encodes each attempt as a list without field names, which would be a third of most records. Every release reads both forms.
/// Names are kept in JSON, and for an attempt with leftovers or usage: older releases skip unknown fields but
/// reject longer lists. The sizes of output are stored only at a level at which every member reads them.
pub(super) fn attempts<S: Serializer>(attempts: &[Attempt], to: S) -> Result<S::Ok, S::Error> {
    let names = to.is_human_readable();
    to.collect_seq(attempts.iter().map(|attempt| {
        if names || attempt.leftovers.is_some() || attempt.usage.is_some() {
            return Tried::Named(attempt);
        }
        let Attempt { number, incarnation, token, grant, assigned_ms, started_ms, ended_ms, .. } = *attempt;
        let (node, token, end) = (&attempt.node, (token.cluster, token.epoch), &attempt.end);
        let Some(output) = &attempt.output else {
            return Tried::Listed((
                number,
                node,
                incarnation,
                token,
                grant,
                assigned_ms,
                started_ms,
                ended_ms,
                end,
            ));
        };
        let sizes = (output.log_bytes, output.stream_bytes);
        Tried::ListedWithOutput((
            number,
            node,
            incarnation,
            token,
            grant,
            assigned_ms,
            started_ms,
            ended_ms,
            end,
            (),
            (),
            sizes,
        ))
    }))
}
