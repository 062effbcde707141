//! Clients written against the HTTP API of a release keep working.
//!
//! The released OpenAPI document is compared with the current one, which a test of the crate `web` keeps equal to the code.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

use super::release::Release;

/// Keys that contain only documentation.
const PROSE: [&str; 6] = ["description", "summary", "example", "examples", "title", "tags"];

struct Comparison<'a> {
    was: &'a Value,
    now: &'a Value,
    /// Pairs of references that were followed, and whether in a request. Schemas can refer to themselves.
    followed: BTreeSet<(String, String, bool)>,
}

impl<'a> Comparison<'a> {
    /// Returns a sentence for everything in `was` that `now` lacks. A request may not need more fields, and a response may not
    /// guarantee fewer.
    fn compare(&mut self, was: &'a Value, now: &'a Value, place: &str, request: bool) -> Vec<String> {
        let references = (was["$ref"].as_str(), now["$ref"].as_str());
        if references != (None, None) {
            let key = (was["$ref"].to_string(), now["$ref"].to_string(), request);
            if matches!(references, (Some(_), Some(_))) && !self.followed.insert(key.clone()) {
                return Vec::new();
            }
            let resolve = |document: &'a Value, reference: Option<&str>, value| {
                reference.map_or(value, |reference| document.pointer(&reference[1..]).unwrap())
            };
            let (was, now) = (resolve(self.was, references.0, was), resolve(self.now, references.1, now));
            let broken = self.compare(was, now, place, request);
            self.followed.remove(&key);
            return broken;
        }
        // A request may gain alternatives to a released form.
        if let (true, None, Some(forms)) = (request, was.get("anyOf"), now["anyOf"].as_array())
            && forms.iter().any(|now| self.compare(was, now, place, request).is_empty())
        {
            return Vec::new();
        }
        match (was, now) {
            (Value::Object(_), Value::Object(_)) => self.objects(was, now, place, request),
            (Value::Array(was), Value::Array(now)) => {
                let mut gone = |was| !now.iter().any(|now| self.compare(was, now, place, request).is_empty());
                was.iter().filter(|was| gone(was)).map(|was| format!("{place} has lost {was}")).collect()
            }
            _ if was == now => Vec::new(),
            _ => vec![format!("{place} was {was} and is {now}")],
        }
    }

    fn objects(&mut self, was: &'a Value, now: &'a Value, place: &str, request: bool) -> Vec<String> {
        let mut broken = Vec::new();
        // Below `properties`, keys are the names of fields.
        let fields = place.ends_with("/properties");
        for (key, value) in was.as_object().unwrap() {
            let is_required_list = key == "required" && value.is_array();
            // Alternative lists of required fields, whose removal only allows more requests.
            let is_requirement =
                |form: &Value| form.as_object().is_some_and(|form| form.keys().eq(["required"]));
            let is_required_list = is_required_list
                || key == "anyOf" && value.as_array().is_some_and(|forms| forms.iter().all(is_requirement));
            if !fields && (PROSE.contains(&key.as_str()) || (request && is_required_list)) {
                continue;
            }
            let request = request || (!fields && (key == "requestBody" || key == "parameters"));
            match now.get(key) {
                Some(now) => broken.extend(self.compare(value, now, &format!("{place}/{key}"), request)),
                None => broken.push(format!("{place}/{key} is gone")),
            }
        }
        let required = |schema: &'a Value| schema["required"].as_array().into_iter().flatten();
        let new = required(now).filter(|name| request && !fields && !required(was).any(|old| old == *name));
        broken.extend(new.map(|name| format!("{place} now requires {name}")));
        broken
    }
}

fn broken(was: &Value, now: &Value) -> Vec<String> {
    Comparison { was, now, followed: BTreeSet::new() }.compare(&was["paths"], &now["paths"], "", false)
}

fn released(release: &Release) -> Value {
    serde_json::from_str(&release.read("openapi.json")).unwrap()
}

#[test]
fn nothing_of_the_http_api_is_gone() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi.json");
    let now = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    for release in Release::since_second() {
        release.keeps_working(&broken(&released(&release), &now));
    }
}

#[test]
fn the_comparison_finds_what_breaks_a_client() {
    let was = released(&Release::since_second()[0]);
    let changes = [
        ("/paths/~1v1~1tasks", json!({}), "/v1/tasks/get is gone"),
        ("/paths/~1v1~1tasks/get/parameters", json!([]), "parameters has lost"),
        ("/components/schemas/Why/properties", json!({}), "properties/reason is gone"),
        ("/components/schemas/Why/required", json!(["id", "state"]), "has lost \"reason\""),
        ("/components/schemas/BulkDone/properties/done/type", json!("string"), "was \"integer\""),
        ("/components/schemas/Bulk/required", json!(["action", "expect"]), "now requires \"expect\""),
    ];
    for (pointer, value, expected) in changes {
        let mut now = was.clone();
        *now.pointer_mut(pointer).unwrap() = value;
        let found = broken(&was, &now);
        assert!(found.iter().any(|found| found.contains(expected)), "{pointer}: {found:?}");
    }
}
