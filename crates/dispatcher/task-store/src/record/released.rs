//! Compatibility with the records of earlier releases: every field must be read and written back, so that the release can use the
//! record after a downgrade.

use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::record::{
    Configured, DrainedNode, FinalStates, Key, KindQuota, Meta, Part, Pause, Schedule, Task,
};

/// Decodes `record` and encodes it again with this release's types.
fn again<T: DeserializeOwned + Serialize>(record: &Value) -> Result<Value, serde_json::Error> {
    serde_json::to_value(serde_json::from_value::<T>(record.clone())?)
}

/// Collects the fields of `was` that are missing from `now` or have a different value.
fn lost(was: &Value, now: &Value, path: &str, found: &mut Vec<String>) {
    match (was, now) {
        (Value::Object(was), Value::Object(now)) => {
            for (key, was) in was {
                match now.get(key) {
                    Some(now) => lost(was, now, &format!("{path}.{key}"), found),
                    None => found.push(format!("the field {path}.{key} is gone")),
                }
            }
        }
        (Value::Array(was), Value::Array(now)) if was.len() == now.len() => {
            for (index, (was, now)) in was.iter().zip(now).enumerate() {
                lost(was, now, &format!("{path}[{index}]"), found);
            }
        }
        _ if was == now => {}
        _ => found.push(format!("the field {path} was {was} and is {now}")),
    }
}

#[test]
fn every_field_that_a_release_stored_is_read_and_written() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/released");
    let mut broken = Vec::new();
    for release in std::fs::read_dir(releases).unwrap().map(|entry| entry.unwrap().path()) {
        let Ok(records) = std::fs::read_to_string(release.join("records.jsonl")) else { continue };
        let name = release.file_name().unwrap().to_string_lossy().into_owned();
        for line in records.lines() {
            let line: Value = serde_json::from_str(line).unwrap();
            let (kind, was) = (line["kind"].as_str().unwrap(), &line["record"]);
            let now = match kind {
                "meta" => again::<Meta>(was),
                "task" => again::<Task>(was),
                "key" => again::<Key>(was),
                "schedule" => again::<Schedule>(was),
                "node" => again::<DrainedNode>(was),
                "pause" => again::<Pause>(was),
                "quota" => again::<KindQuota>(was),
                "configuration" => again::<Configured>(was),
                "final-states" => again::<FinalStates>(was),
                "entry" => again::<Part>(was),
                other => panic!("there is no record of the kind {other}"),
            };
            let mut found = Vec::new();
            match now {
                Ok(now) => lost(was, &now, kind, &mut found),
                Err(error) => found.push(format!("a {kind} cannot be read: {error}")),
            }
            broken.extend(found.into_iter().map(|found| {
                format!("promise 2 (what was stored with release {name} opens whole): {found}; give a field that has another name the old one in serde")
            }));
        }
    }
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));
}
