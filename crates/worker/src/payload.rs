//! Converts between a [`Kind`](crate::Kind) and the payload that all SDKs share, which the worker protocol
//! specifies.

mod shape;

use std::collections::BTreeMap;

use proto::worker::{TaskResult, Unavailable};
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Error, Value};

use self::shape::{Field, Shape, ignores_last};

/// Returns the payload for `request`.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(
    request: &T,
    traceparent: Option<String>,
) -> Result<String, Error> {
    let json = serde_json::to_string(request)?;
    // NaN and infinity become `null`, for which the task would wait for a newer worker.
    if json.contains("null")
        && let Err(error) = deserialize::<T>(&mut serde_json::Deserializer::from_str(&json))
    {
        return Err(Error::custom(format!("{error} (JSON cannot represent NaN or infinity)")));
    }
    let arguments = match Shape::of::<T>() {
        Shape::Unit => r#""args":[]"#.to_owned(),
        Shape::Tuple if json.starts_with('[') => format!(r#""args":{json}"#),
        Shape::Struct { .. } if json.starts_with('{') => format!(r#""kwargs":{json}"#),
        _ => format!(r#""args":[{json}]"#),
    };
    Ok(match traceparent {
        Some(traceparent) => format!(r#"{{{arguments},"traceparent":{}}}"#, Value::from(traceparent)),
        None => format!("{{{arguments}}}"),
    })
}

/// A parsed payload.
#[derive(Debug, Default, Deserialize)]
#[serde(expecting = "an object")]
pub(crate) struct Payload {
    args: Option<Vec<Box<RawValue>>>,
    kwargs: Option<Box<RawValue>>,
    pass: Option<Pass>,
    pub(crate) traceparent: Option<String>,
    pub(crate) headers: Option<BTreeMap<String, Box<RawValue>>>,
}

/// The way in which the results of the dependencies become the first argument.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Pass {
    Result,
    Results,
}

impl Payload {
    /// Parses the payload of a task.
    ///
    /// # Errors
    /// No version of any handler could accept the payload.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let payload: Self = serde_json::from_str(text)?;
        if payload.args.is_none() && payload.kwargs.is_none() {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
            let known = ["args", "kwargs", "pass", "traceparent", "headers"];
            if let Some(field) = fields.keys().find(|field| !known.contains(&field.as_str())) {
                return Err(Error::custom(format!(
                    r#"unknown field {field:?}; pass the arguments as {{"kwargs": {{…}}}} or {{"args": […]}}"#
                )));
            }
        }
        Ok(payload)
    }

    /// Returns true if the handler receives the results of the dependencies.
    pub(crate) fn uses_inputs(&self) -> bool {
        self.pass.is_some()
    }

    /// Makes the results of the dependencies the first argument, if the payload requests that.
    ///
    /// # Errors
    /// A result is unavailable or is not JSON, or the number of dependencies is wrong.
    pub(crate) fn pass(&mut self, inputs: Vec<TaskResult>) -> Result<(), Error> {
        let first = match self.pass {
            None => return Ok(()),
            Some(Pass::Result) => {
                let [input] = <[_; 1]>::try_from(inputs).map_err(|inputs| {
                    Error::custom(format!(
                        r#""pass": "result" requires one dependency, not {}"#,
                        inputs.len()
                    ))
                })?;
                result_of(input)?
            }
            Some(Pass::Results) => {
                to_raw_value(&inputs.into_iter().map(result_of).collect::<Result<Vec<_>, _>>()?)?
            }
        };
        self.args.get_or_insert_default().insert(0, first);
        Ok(())
    }

    /// Returns the arguments as a `T`.
    ///
    /// # Errors
    /// The arguments do not match `T`. The message names the field.
    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let mut args: Vec<&RawValue> = self.args.iter().flatten().map(|arg| &**arg).collect();
        let is_empty = |json: &RawValue| json.get().bytes().all(|byte| b"{} \t\r\n".contains(&byte));
        let kwargs = self.kwargs.as_deref().filter(|kwargs| !is_empty(kwargs));
        match (Shape::of::<T>(), args.as_slice(), kwargs) {
            (Shape::Unit | Shape::Single, [], None) => deserialize(RawValue::NULL),
            (Shape::Single, &[only], None) | (Shape::Single | Shape::Struct { .. }, &[], Some(only)) => {
                deserialize(only)
            }
            (Shape::Struct { fields }, &[only], None) if only.get().starts_with('{') => {
                check_keys(only, fields)?;
                deserialize(only)
            }
            (Shape::Struct { fields }, ..)
                if args.len() <= fields.len() && !ignores_last::<T>(args.len()) =>
            {
                let named: BTreeMap<String, &RawValue> =
                    serde_json::from_str(kwargs.map_or("{}", RawValue::get))?;
                let named = named.into_iter().map(|(name, value)| (Field::Name(name), value));
                deserialize(MapDeserializer::new((0..).map(Field::Position).zip(args).chain(named)))
            }
            (Shape::Tuple, ..) => {
                args.extend(kwargs);
                deserialize(SeqDeserializer::new(args.into_iter()))
            }
            _ => Err(Error::custom("too many arguments")),
        }
    }
}

/// Rejects an object that has keys, but none of a struct's `fields`. It was probably meant for the first
/// field, and optional fields would silently be empty.
fn check_keys(object: &RawValue, fields: &[&str]) -> Result<(), Error> {
    let keys: BTreeMap<String, IgnoredAny> = serde_json::from_str(object.get())?;
    match fields.first() {
        Some(first) if !keys.is_empty() && !fields.iter().any(|field| keys.contains_key(*field)) => {
            Err(Error::custom(format!(
                "the only argument is an object without any field of the struct; to pass it as a field \
                 such as `{first}`, name that field"
            )))
        }
        _ => Ok(()),
    }
}

fn result_of(input: TaskResult) -> Result<Box<RawValue>, Error> {
    let reason = match input.unavailable {
        None => return RawValue::from_string(input.result.unwrap_or_else(|| "null".to_owned())),
        Some(Unavailable::Expired) => "is no longer stored",
        Some(Unavailable::TooLarge) => "is a large value, which the leader has not passed to this worker",
        Some(Unavailable::Forbidden) => "belongs to another owner",
    };
    Err(Error::custom(format!("the result of dependency {} {reason}", input.id)))
}

fn deserialize<'de, T: DeserializeOwned>(json: impl Deserializer<'de, Error = Error>) -> Result<T, Error> {
    serde_path_to_error::deserialize(json).map_err(|error| match error.path().iter().next() {
        Some(_) => Error::custom(format!("argument `{}`: {}", error.path(), error.inner())),
        None => error.into_inner(),
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Named {
        #[serde(alias = "disk")]
        volume: String,
        parts: Option<u128>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(u8, u8);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct List(Vec<u8>);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Unit;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Empty {}

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Choice {
        Left(u8),
    }

    fn decode<T: DeserializeOwned>(text: &str) -> Result<T, String> {
        let decoded = Payload::parse(text).and_then(|mut payload| {
            payload.pass(Vec::new())?;
            payload.decode()
        });
        decoded.map_err(|error| error.to_string())
    }

    #[test]
    fn every_shape_round_trips() {
        fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(request: T, text: &str) {
            assert_eq!(encode(&request, None).unwrap(), text);
            assert_eq!(decode(text), Ok(request));
        }
        let named = Named { volume: "v".to_owned(), parts: Some(1 << 70) };
        check(named, r#"{"kwargs":{"volume":"v","parts":1180591620717411303424}}"#);
        check(Pair(1, 2), r#"{"args":[1,2]}"#);
        check(List(vec![1, 2]), r#"{"args":[[1,2]]}"#);
        check(Unit, r#"{"args":[]}"#);
        check(Empty {}, r#"{"kwargs":{}}"#);
        check(Choice::Left(1), r#"{"args":[{"Left":1}]}"#);
    }

    #[test]
    fn a_struct_accepts_the_calling_conventions_of_other_languages() {
        for text in [
            r#"{"args": ["v", 2]}"#,
            r#"{"args": ["v"], "kwargs": {"parts": 2}, "headers": {}, "future": 1}"#,
            r#"{"args": [ {"volume": "v", "parts": 2} ], "kwargs": { }}"#,
        ] {
            assert_eq!(decode(text), Ok(Named { volume: "v".to_owned(), parts: Some(2) }), "{text}");
        }
    }

    #[test]
    fn a_positional_object_needs_a_field_of_the_struct() {
        #[derive(Debug, Deserialize)]
        struct Optional {
            #[serde(alias = "disk")]
            volume: Option<String>,
        }
        for (object, expected) in [
            (r#"{"volume": "v", "future": 1}"#, Ok(Some("v"))),
            (r#"{"disk": "v"}"#, Ok(Some("v"))),
            (r#"{"volume": null}"#, Ok(None)),
            ("{}", Ok(None)),
            (r#"{"name": "v"}"#, Err(true)),
        ] {
            let decoded = decode::<Optional>(&format!(r#"{{"args": [{object}]}}"#));
            let volume = decoded.as_ref().map(|request| request.volume.as_deref());
            assert_eq!(volume.map_err(|error| error.contains("without any field")), expected, "{object}");
        }
        assert_eq!(decode(r#"{"args": [{"name": "v"}]}"#), Ok(Empty {}), "no field can be lost");
    }

    #[test]
    fn floats_are_exact_or_rejected() {
        let values: Vec<f64> = (1..200).map(|n| f64::from(n).sqrt() / 7.0).collect();
        assert_eq!(decode(&encode(&values, None).unwrap()), Ok(values));
        assert!(encode(&vec![f64::NAN], None).unwrap_err().to_string().contains("NaN"));
    }

    #[test]
    fn errors_name_their_cause() {
        for (text, cause) in [
            ("", "missing field `volume`"),
            (r#"{"kwargs": {"volume": 7}}"#, "argument `volume`: invalid type"),
            (r#"{"args": ["v"], "kwargs": {"volume": "w"}}"#, "duplicate field `volume`"),
            (r#"{"args": ["v", 1, 2]}"#, "too many arguments"),
            (r#"{"args": ["v", 1, 2, 3]}"#, "too many arguments"),
            (r#"{"volume": "v"}"#, "pass the arguments as"),
            (r#"{"pass": "result"}"#, "one dependency, not 0"),
        ] {
            let error = decode::<Named>(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
        assert!(decode::<Pair>(r#"{"args": [1, 2, 3]}"#).is_err());
    }
}
