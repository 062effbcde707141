//! Decodes the MessagePack that `rmp_serde` writes, with little generic code.
//!
//! The decoder of `rmp_serde` compiles a complete parser for every struct, field name and collection. Here,
//! one function parses the input, and each type compiles only the visitor methods for its own shape.
//!
//! **Invariant** every value that `rmp_serde` encodes, with named or positional fields, decodes as it does
//! with `rmp_serde`. The tests compare the two. Extension types can only be skipped.
//!
//! | Module | Contents |
//! |---|---|
//! | `parser` | [`Decoder`]: splits the input into tokens; not generic |
//! | `deserializer` | Passes the tokens to serde's visitors |

mod deserializer;
mod parser;
#[cfg(test)]
mod tests;

use std::fmt::Display;

use serde::Deserialize;

pub use self::parser::Decoder;

/// The default limit on the nesting of arrays and maps. Each level uses stack space.
const DEPTH_MAX: usize = 1_024;

/// Decodes the first value in `bytes`.
///
/// # Errors
/// The value is incomplete, is nested too deeply, or does not match `T`.
pub fn from_slice<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    T::deserialize(&mut Decoder::new(bytes, DEPTH_MAX))
}

/// The reason why a value cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
#[expect(clippy::box_collection, reason = "a thin pointer keeps the result of every visitor small")]
pub struct Error(Box<String>);

impl serde::de::Error for Error {
    #[cold]
    fn custom<T: Display>(message: T) -> Self {
        Self(Box::new(message.to_string()))
    }
}
