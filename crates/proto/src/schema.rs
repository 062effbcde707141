//! OpenAPI schemas of fields whose JSON representation differs from their Rust type.

use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, OneOfBuilder, Schema, Type};

/// Returns the schema of a byte string: a string if it is valid UTF-8, and otherwise an array of numbers.
pub(crate) fn bytes() -> Schema {
    let byte = ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(0)).maximum(Some(255));
    OneOfBuilder::new()
        .item(ObjectBuilder::new().schema_type(Type::String))
        .item(ArrayBuilder::new().items(byte))
        .description(Some("A string, or an array of bytes if the data is not valid UTF-8."))
        .into()
}

/// Returns the schema of a nullable byte string.
pub(crate) fn maybe_bytes() -> Schema {
    OneOfBuilder::new().item(ObjectBuilder::new().schema_type(Type::Null)).item(bytes()).into()
}
