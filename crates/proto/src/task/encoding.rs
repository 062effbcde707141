//! The compact encoding of a task's specification, used in messages between nodes and in the task log.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::{LostPolicy, Retries, Rules, TaskSpec};
use crate::schedule::{NominalTime, Origin};

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The serialized form of [`TaskSpec`]. Tests derive `Deserialize` so that the compiler reports a missing field.
#[derive(Serialize)]
#[cfg_attr(test, derive(serde::Deserialize))]
#[serde(remote = "TaskSpec")]
struct Spec {
    kind: String,
    #[serde(with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    payload: Vec<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    priority: i32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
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

/// Serializes a specification without the fields that have default values. Readers of every release fill them in.
pub fn without_defaults<S: Serializer>(spec: &TaskSpec, to: S) -> Result<S::Ok, S::Error> {
    Spec::serialize(spec, to)
}

/// Serializes all fields in human-readable formats, and otherwise omits the defaults: a specification passes through several
/// nodes, and consists mostly of defaults.
pub(crate) fn brief<S: Serializer>(spec: &TaskSpec, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() { spec.serialize(to) } else { without_defaults(spec, to) }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(transparent)]
    struct Sent(#[serde(serialize_with = "brief")] TaskSpec);

    #[test]
    fn people_see_every_field_in_its_order() {
        let text = serde_json::to_string(&Sent(TaskSpec::new("noop", vec![7]))).unwrap();
        let expected = r#"{"kind":"noop","payload":[7],"name":null,"priority":0,"labels":{},"retries":{"max":0,"backoff_ms":1000,"backoff_ms_max":300000},"run_timeout_ms":null,"on_lost":"requeue","idempotency_key":null,"rules":null,"origin":null}"#;
        assert_eq!(text, expected);
    }

    #[test]
    fn nodes_are_told_what_differs_from_the_defaults() {
        let spec = Sent(TaskSpec::new("noop", vec![]));
        assert_eq!(rmp_serde::to_vec_named(&spec).unwrap(), b"\x81\xa4kind\xa4noop");
        let changes: BTreeMap<&str, Value> = [
            ("payload", json!([1])),
            ("name", json!("n")),
            ("priority", json!(-3)),
            ("labels", json!({"a": "b"})),
            ("retries", json!({"max": 1, "backoff_ms": 1000, "backoff_ms_max": 300_000})),
            ("run_timeout_ms", json!(5)),
            ("on_lost", json!("fail")),
            ("idempotency_key", json!("k")),
            ("rules", json!({"after": [], "queue_timeout_ms": 4})),
            ("owner", json!("user:ada")),
        ]
        .into();
        for (field, value) in changes {
            let mut changed = serde_json::to_value(&spec).unwrap();
            changed[field] = value;
            let changed: Sent = serde_json::from_value(changed).unwrap();
            let bytes = rmp_serde::to_vec_named(&changed).unwrap();
            assert_eq!((bytes[0], rmp_serde::from_slice(&bytes).unwrap()), (0x82, changed), "{field}");
        }
    }
}
