//! A JSON deserializer that rejects unknown fields, even for types that would ignore them.
//!
//! The wire format's types ignore them deliberately, because a newer node may have sent them. In user input, they are usually
//! misspellings.

use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, Deserializer, Error as _, Expected, IntoDeserializer, Unexpected, Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::value::RawValue;
use serde_json::{Error, Value};
use task_spec::raw::{self, Fields, message};

use crate::problem::{ApiResult, Problem};

/// Upper bound on the nesting of lists and objects. Each level scans its text again. The deepest type has 5.
const DEPTH_MAX: usize = 16;

/// Deserializes a client's JSON.
///
/// # Errors
/// A value has the wrong type, or a field is unknown or missing. The error includes its path.
pub(crate) fn read<T: DeserializeOwned>(json: &RawValue) -> ApiResult<T> {
    convert(Json::Text(json))
}

/// Deserializes the fields of an object like [`read`].
///
/// # Errors
/// A value has the wrong type, or a field is unknown or missing. The error includes its path.
pub(crate) fn read_fields<T: DeserializeOwned>(fields: Fields<'_>) -> ApiResult<T> {
    convert(Json::Object(fields))
}

fn convert<T: DeserializeOwned>(json: Json<'_>) -> ApiResult<T> {
    serde_path_to_error::deserialize(Strict { json, depth: 0 }).map_err(|error| {
        let place = error.path().to_string();
        let detail = text::unknown_field(&message(error.inner()), super::DOCUMENT);
        Problem::invalid(if place == "." { detail } else { format!("{place}: {detail}") })
    })
}

/// A deserializer that rejects unknown struct fields.
struct Strict<'a> {
    json: Json<'a>,
    depth: usize,
}

/// A JSON value that is split into its fields only on demand.
enum Json<'a> {
    Text(&'a RawValue),
    Object(Fields<'a>),
}

impl<'a> Strict<'a> {
    /// Splits the value if it is an object.
    fn open(self) -> Result<Self, Error> {
        match self.json {
            _ if self.depth > DEPTH_MAX => Err(Error::custom("the value is nested too deeply")),
            Json::Text(text) if text.get().starts_with('{') => {
                Ok(Self { json: Json::Object(raw::fields(text).map_err(Error::custom)?), ..self })
            }
            _ => Ok(self),
        }
    }

    /// Returns the fields of an object, all of which must be in `names`.
    fn known_fields(
        self,
        names: &'static [&'static str],
        expected: &dyn Expected,
    ) -> Result<Fields<'a>, Error> {
        match self.open()?.json {
            // By default, serde would accept an array of the fields in declaration order.
            Json::Text(text) if is_list(text) => Err(Error::custom("expected an object, found an array")),
            Json::Text(text) => Err(mismatch(&scalar(text)?, expected)),
            Json::Object(fields) => match fields.keys().find(|field| !names.contains(&field.as_str())) {
                Some(field) => Err(Error::unknown_field(field, names)),
                None => Ok(fields),
            },
        }
    }

    const fn below(text: &'a RawValue, depth: usize) -> Self {
        Self { json: Json::Text(text), depth: depth + 1 }
    }
}

impl<'de> Deserializer<'de> for Strict<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Strict { json, depth } = self.open()?;
        match json {
            Json::Object(fields) => entries(fields, depth).deserialize_any(visitor),
            Json::Text(list) if is_list(list) => {
                let items = raw::items(list)
                    .map_err(Error::custom)?
                    .into_iter()
                    .map(|item| Strict::below(item, depth));
                SeqDeserializer::new(items).deserialize_any(visitor)
            }
            // `Value::deserialize_any` would compile each visitor again, for its own arrays and objects.
            Json::Text(text) => match scalar(text)? {
                Value::Bool(value) => visitor.visit_bool(value),
                Value::Number(number) => number.deserialize_any(visitor),
                Value::String(text) => visitor.visit_string(text),
                _ => visitor.visit_unit(),
            },
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::Text(text) if text.get() == "null" => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let depth = self.depth;
        entries(self.known_fields(names, &visitor)?, depth).deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let Strict { json, depth } = self.open()?;
        match json {
            Json::Object(fields) => {
                MapAccessDeserializer::new(entries(fields, depth)).deserialize_enum(name, variants, visitor)
            }
            Json::Text(list) if is_list(list) => Err(Error::invalid_type(Unexpected::Seq, &"string or map")),
            Json::Text(text) => match scalar(text)? {
                Value::String(variant) => visitor.visit_enum(variant.into_deserializer()),
                other => Err(mismatch(&other, &"string or map")),
            },
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Strict<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

fn is_list(text: &RawValue) -> bool {
    text.get().starts_with('[')
}

/// Parses a value that is neither a list nor an object.
fn scalar(text: &RawValue) -> Result<Value, Error> {
    raw::check_scalar(text).map_err(Error::custom)?;
    serde_json::from_str(text.get())
}

/// Returns the error for a scalar in place of another type.
fn mismatch(scalar: &Value, expected: &dyn Expected) -> Error {
    let found = match scalar {
        Value::Bool(value) => Unexpected::Bool(*value),
        Value::String(text) => Unexpected::Str(text),
        Value::Number(number) => match (number.as_u64(), number.as_i64()) {
            (Some(value), _) => Unexpected::Unsigned(value),
            (_, Some(value)) => Unexpected::Signed(value),
            _ => Unexpected::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        _ => Unexpected::Unit,
    };
    Error::invalid_type(found, expected)
}

fn entries<'de>(
    fields: Fields<'_>,
    depth: usize,
) -> MapDeserializer<'de, impl Iterator<Item = (String, Strict<'_>)>, Error> {
    MapDeserializer::new(fields.into_iter().map(move |(name, value)| (name, Strict::below(value, depth))))
}

/// Returns the names of the fields that a struct is read from.
pub(crate) fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &'static [&'static str] = &[];
    // This always fails, after it has captured the names.
    let _ = T::deserialize(Names(&mut names, PhantomData));
    names
}

/// A deserializer that captures a struct's field names and then fails.
struct Names<'a>(&'a mut &'static [&'static str], PhantomData<Error>);

impl<'de> Deserializer<'de> for Names<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("not a struct"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.0 = names;
        Err(Error::custom("only the field names are read"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use proto::schedule::ScheduleSpec;
    use proto::task::TaskSpec;
    use serde_json::json;

    use super::*;

    fn read<T: DeserializeOwned>(value: Value) -> ApiResult<T> {
        super::read(&serde_json::value::to_raw_value(&value).unwrap())
    }

    #[test]
    fn whatever_was_printed_can_be_read_and_nothing_is_ignored() {
        let rules = json!({ "delay_ms": 5, "after": [{ "task": "0".repeat(32), "on": "always" }], "placing": { "require": ["zone=a"] } });
        let task = json!({ "kind": "noop", "payload": "héllo", "on_lost": "requeue-now", "rules": rules });
        let read_task: TaskSpec = read(task.clone()).unwrap();
        assert_eq!(read_task.payload, "héllo".as_bytes());
        assert_eq!(read::<TaskSpec>(view::json(&read_task)).unwrap(), read_task);
        assert_eq!(read::<ScheduleSpec>(json!({ "cron": "@daily", "task": task })).unwrap().task, read_task);

        let said = |change: &dyn Fn(&mut Value)| {
            let mut task = json!({ "kind": "noop", "rules": { "placing": {} } });
            change(&mut task);
            serde_json::to_value(read::<TaskSpec>(task).unwrap_err()).unwrap()["detail"]
                .as_str()
                .unwrap()
                .to_owned()
        };
        type Change<'a> = &'a dyn Fn(&mut Value);
        let rows: [(Change<'_>, &str); 5] = [
            (&|task| task["Priority"] = json!(1), "unknown field `Priority`: did you mean `priority`?"),
            (
                &|task| task["rules"]["start_at"] = json!(1),
                "rules: unknown field `start_at`: did you mean `start_at_ms`?",
            ),
            (
                &|task| task["rules"]["placing"]["slots"] = json!("two"),
                "rules.placing.slots: invalid type: string \"two\", expected u32",
            ),
            (
                &|task| task["priority"] = json!(1.5),
                "priority: invalid type: floating point `1.5`, expected i32",
            ),
            (&|task| *task = json!([]), "expected an object, found an array"),
        ];
        for (change, expected) in rows {
            let said = said(change);
            assert!(said.contains(expected), "{said:?} should contain {expected:?}");
        }
    }
}
