//! Serializes a listening address as `IP:PORT`, with an error message that shows an example.

use std::net::SocketAddr;

use serde::{Deserialize, Deserializer, Serializer, de};

pub(crate) fn serialize<S: Serializer>(address: &SocketAddr, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(address)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(from)?;
    text.parse().map_err(|_| {
        de::Error::custom(format!(
            "invalid listen address {text:?}: use IP:PORT, for example 127.0.0.1:10601"
        ))
    })
}
