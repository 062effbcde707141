//! Schemas of fields whose JSON form is not that of their type.

use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, OneOfBuilder, Schema, Type};

/// Bytes: a text if they are one, otherwise a list of numbers.
pub(crate) fn bytes() -> Schema {
    let byte = ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(0)).maximum(Some(255));
    OneOfBuilder::new()
        .item(ObjectBuilder::new().schema_type(Type::String))
        .item(ArrayBuilder::new().items(byte))
        .description(Some("A string, or an array of bytes if the data is not valid UTF-8."))
        .into()
}

/// Bytes that may be missing.
pub(crate) fn maybe_bytes() -> Schema {
    OneOfBuilder::new().item(ObjectBuilder::new().schema_type(Type::Null)).item(bytes()).into()
}
