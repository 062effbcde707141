//! Serializes a duration as text such as `"30s"`, for `#[serde(with = "crate::duration")]`.

use std::fmt;
use std::time::Duration;

pub(crate) use humantime_serde::serialize;
use serde::de::{Deserialize, Deserializer, Error, Unexpected, Visitor};

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    deserializer.deserialize_str(Text)
}

struct Text;

impl Visitor<'_> for Text {
    type Value = Duration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a duration")
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Duration, E> {
        text::parse_duration(value).map_err(|_| E::invalid_value(Unexpected::Str(value), &self))
    }
}

/// Serializes an optional duration in the same format.
pub(crate) mod optional {
    pub(crate) use super::serialize;
    use super::{Deserialize, Deserializer, Duration};

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        #[derive(serde::Deserialize)]
        #[serde(transparent)]
        struct Present(#[serde(deserialize_with = "super::deserialize")] Duration);

        Ok(Option::<Present>::deserialize(from)?.map(|present| present.0))
    }
}
