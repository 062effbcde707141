//! Determines how a type corresponds to a list of arguments.

use std::fmt::Display;

use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeOwned, Deserializer, Visitor};

/// The form that a type requests from a deserializer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{self:?}")]
pub(super) enum Shape {
    Unit,
    Tuple,
    /// Named fields. Their names include aliases, and are unknown if a field is flattened.
    Struct {
        fields: &'static [&'static str],
    },
    /// Anything else, which is one argument.
    Single,
}

impl Shape {
    pub(super) fn of<T: DeserializeOwned>() -> Self {
        T::deserialize(Probe).err().unwrap_or(Self::Single)
    }
}

impl de::Error for Shape {
    fn custom<T: Display>(_: T) -> Self {
        Self::Single
    }
}

/// A deserializer that fails with the requested shape.
struct Probe;

impl<'de> Deserializer<'de> for Probe {
    type Error = Shape;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Single)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Unit)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Tuple)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Shape> {
        Err(Shape::Struct { fields })
    }

    // A struct with a flattened field.
    fn deserialize_map<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Struct { fields: &[] })
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit newtype_struct
        seq tuple enum identifier ignored_any
    }
}

/// Returns true if the struct `T` has no field for the last of `count` positional arguments, and would
/// silently discard it.
pub(super) fn ignores_last<T: DeserializeOwned>(count: usize) -> bool {
    let Some(position) = count.checked_sub(1) else { return false };
    let argument = MapDeserializer::new(std::iter::once((position, ValueProbe)));
    T::deserialize(argument).err() == Some(Shape::Unit)
}

/// A deserializer that fails with [`Shape::Unit`] only if its value is ignored.
struct ValueProbe;

impl<'de> Deserializer<'de> for ValueProbe {
    type Error = Shape;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Single)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Unit)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier
    }
}

impl de::IntoDeserializer<'_, Shape> for ValueProbe {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Identifies a field of a struct. Derived deserializers accept both forms.
pub(super) enum Field {
    Position(u64),
    Name(String),
}

impl<'de> Deserializer<'de> for Field {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        match self {
            Self::Position(position) => visitor.visit_u64(position),
            Self::Name(name) => visitor.visit_string(name),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl de::IntoDeserializer<'_, serde_json::Error> for Field {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
