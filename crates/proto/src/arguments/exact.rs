//! Exact comparisons with one argument of a task.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::{ARGUMENT_FIELDS, CELERY_FIELD, METADATA_FIELDS};
use crate::task::TaskSpec;
use crate::workflow::is_decision;

/// The maximum number of parts in a name. Each one can cause another pass over the payload.
const DEPTH_MAX: usize = 8;

/// The fields of an object, or the items of an array with their positions as names.
type Members<'a> = BTreeMap<String, &'a RawValue>;

/// The value that an argument must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exact {
    /// The name of the argument and those of the fields within it. Empty if any argument can match.
    path: Vec<String>,
    value: String,
}

impl Exact {
    /// Parses `NAME=VALUE`, `*=VALUE` or `VALUE`.
    ///
    /// # Errors
    /// A part of the name is empty, or there are too many.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, value) = text.split_once('=').unwrap_or(("*", text));
        let path: Vec<_> = name.split('.').filter(|_| name != "*").map(str::to_owned).collect();
        if path.len() > DEPTH_MAX || path.iter().any(|part| part.is_empty() || part.trim() != part) {
            return Err(format!(
                "invalid argument name {name:?}: expected up to {DEPTH_MAX} names or positions, separated by dots"
            ));
        }
        Ok(Self { path, value: value.to_owned() })
    }

    /// Returns true if the payload has the argument. The payload may be stored outside `spec`.
    pub fn matches(&self, spec: &TaskSpec, payload: &[u8]) -> bool {
        let Ok(payload) = serde_json::from_slice(payload) else { return false };
        let arguments = arguments(spec, payload);
        let Some((name, fields)) = self.path.split_first() else {
            return arguments.values().any(|value| self.equals(value));
        };
        let mut value = arguments.get(name).copied();
        for field in fields {
            value = value.and_then(|value| members(value).remove(field));
        }
        value.is_some_and(|value| self.equals(value))
    }

    /// Returns true unless any argument can match.
    pub const fn is_named(&self) -> bool {
        !self.path.is_empty()
    }

    /// Returns true if the parameters of a run have the named argument. A position selects an item of a list.
    pub fn matches_params(&self, params: &BTreeMap<String, String>) -> bool {
        match self.path.as_slice() {
            [name] => params.get(name) == Some(&self.value),
            [name, position] => {
                let item = params.get(name).and_then(|list| list.split(',').nth(position.parse().ok()?));
                item == Some(&self.value)
            }
            _ => false,
        }
    }

    /// Compares the content of a string, or else the JSON text, so that large numbers keep all their digits.
    fn equals(&self, json: &RawValue) -> bool {
        serde_json::from_str::<String>(json.get()).as_deref().unwrap_or(json.get()) == self.value
    }
}

/// Returns the same arguments that [`text`](super::text) shows.
fn arguments<'a>(spec: &TaskSpec, payload: &'a RawValue) -> Members<'a> {
    let mut fields = if is_decision(spec) { Members::new() } else { members(payload) };
    if spec.kind == "exec" {
        return fields.remove("argv").map(members).unwrap_or_default();
    }
    if !spec.rules().worker {
        return fields;
    }
    if !ARGUMENT_FIELDS.iter().chain([&CELERY_FIELD]).any(|name| fields.contains_key(*name)) {
        fields.retain(|name, _| !METADATA_FIELDS.contains(&name.as_str()));
        return fields;
    }
    let arguments: Members<'a> =
        ARGUMENT_FIELDS.iter().filter_map(|name| fields.remove(*name)).flat_map(members).collect();
    // JavaScript passes named arguments as a single object.
    let single = arguments.get("0").copied().filter(|it| arguments.len() == 1 && it.get().starts_with('{'));
    single.into_iter().flat_map(members).chain(arguments).collect()
}

fn members(json: &RawValue) -> Members<'_> {
    serde_json::from_str(json.get()).unwrap_or_else(|_| {
        let items: Vec<&RawValue> = serde_json::from_str(json.get()).unwrap_or_default();
        items.into_iter().enumerate().map(|(position, item)| (position.to_string(), item)).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_value_of_the_named_argument_matches() {
        let rows = [
            (
                r#"{"kwargs": {"customer": 4711 }}"#,
                "customer=4711 4711",
                "customer=471 ustomer=4711 customer=",
            ),
            (r#"{"kwargs":{"customer":47110,"order":4711}}"#, "4711", "customer=4711"),
            (r#"{"args":["customer=4711","Zo\u00eb"]}"#, "*=customer=4711 1=Zoë", "customer=4711 0=Zoë zoë"),
            (r#"{"args":[{"customer":"4711"}]}"#, "customer=4711 0.customer=4711 4711", "0=4711"),
            (r#"{"kwargs":{"referrer":{"ids":[7]}}}"#, "referrer.ids.0=7", "ids.0=7 7"),
            (
                r#"{"args":[18446744073709551617,true]}"#,
                "18446744073709551617 1=true",
                "18446744073709551616",
            ),
            (r#"{"version":2,"args":[1],"headers":{"a":"hush"}}"#, "1", "version=2 headers.a=hush"),
            (r#"{"volume":"v2","headers":{"a":"hush"},"pass":"x"}"#, "volume=v2", "headers.a=hush x"),
            (r#"{"celery":{"headers":{"a":"hush"}}}"#, "", "celery.headers.a=hush"),
            (
                r#"{"argv":["backup","--id=7"],"env":{"A":"hush"},"stdin":"x"}"#,
                "backup 1=--id=7",
                "env.A=hush x",
            ),
        ];
        for (payload, matches, mismatches) in rows {
            let is_command = payload.contains("argv");
            let mut spec = TaskSpec::new(if is_command { "exec" } else { "shop.mail" }, Vec::new());
            spec.rules.get_or_insert_default().worker = !is_command;
            for (texts, expected) in [(matches, true), (mismatches, false)] {
                for text in texts.split_whitespace() {
                    let is_match = Exact::parse(text).unwrap().matches(&spec, payload.as_bytes());
                    assert_eq!(is_match, expected, "{text} in {payload}");
                }
            }
        }
    }

    #[test]
    fn a_malformed_name_is_rejected() {
        for text in ["=1", "a..b=1", "a = 1", "a.b.c.d.e.f.g.h.i=1"] {
            assert!(Exact::parse(text).is_err(), "{text}");
        }
    }
}
