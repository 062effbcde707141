//! Parsers for query parameter values.

use std::collections::BTreeMap;

use proto::task::TaskState;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _};
use serde_json::Value;

/// States of tasks: `failed,dead`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct States(pub(crate) Vec<TaskState>);

impl<'de> Deserialize<'de> for States {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let states = items(&text).map(str::parse).collect::<Result<_, _>>();
        states.map(Self).map_err(D::Error::custom)
    }
}

/// Labels: `zone=a,disk=ssd`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Labels(pub(crate) BTreeMap<String, String>);

impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let label = |word: &str| {
            let (key, value) = word.split_once('=').ok_or_else(|| {
                D::Error::custom(format!(
                    "invalid label {word:?}: expected KEY=VALUE, with commas between labels"
                ))
            })?;
            Ok((key.to_owned(), value.to_owned()))
        };
        items(&text).map(label).collect::<Result<_, _>>().map(Self)
    }
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|word| !word.is_empty())
}

/// A boolean parameter: `follow=1`, `follow=true`, or just `follow`. In a JSON body, it can also be a boolean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flag(pub(crate) bool);

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = match Value::deserialize(from)? {
            Value::String(text) => text,
            other => other.to_string(),
        };
        match text.as_str() {
            "" | "1" | "true" => Ok(Self(true)),
            "0" | "false" => Ok(Self(false)),
            other => {
                Err(D::Error::custom(format!("invalid boolean {other:?}: expected 1, 0, true or false")))
            }
        }
    }
}
