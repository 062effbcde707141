//! MessagePack with named fields: an older peer ignores fields that a newer one has added.

use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use serde::de::{self, DeserializeOwned, DeserializeSeed, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// Encodes and decodes all messages between nodes and clients, as MessagePack.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessagePack;

impl<T: Serialize> tokio_serde::Serializer<T> for MessagePack {
    type Error = io::Error;

    fn serialize(self: Pin<&mut Self>, item: &T) -> io::Result<Bytes> {
        encode(item)
    }
}

impl<T: DeserializeOwned> tokio_serde::Deserializer<T> for MessagePack {
    type Error = io::Error;

    fn deserialize(self: Pin<&mut Self>, src: &BytesMut) -> io::Result<T> {
        decode_frame(src)
    }
}

/// Decodes a request or a response.
pub fn decode_frame<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    check_deadline(frame)?;
    decode(frame)
}

/// The maximum time limit that a request may carry.
const DEADLINE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Rejects a request with an excessive time limit. tarpc adds the limit to the current time while it decodes the request, which
/// panics on overflow. Without this check, a single message from any peer could crash the daemon.
///
/// Because batches are large, this reads a request only up to its context, which comes first, and skips other frames. The real
/// decoder rejects a second context, and a frame that contains anything besides the request.
fn check_deadline(frame: &[u8]) -> io::Result<()> {
    let mut seen = None;
    let read = read_with(frame, Head { seen: &mut seen });
    match (seen, read) {
        (Some(Some(Deadline { secs, nanos })), _)
            if secs > DEADLINE_MAX.as_secs() || nanos >= 1_000_000_000 =>
        {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the request's deadline is more than a day in the future",
            ))
        }
        (Some(_), _) | (None, Ok(())) => Ok(()),
        (None, Err(error)) => Err(error),
    }
}

/// A time limit as tarpc encodes it. Decoding it into a `Duration` could overflow.
#[derive(Deserialize)]
struct Deadline {
    secs: u64,
    nanos: u64,
}

/// Reads the beginning of a frame. Sets `seen` to the request's deadline, if it has one, and then stops with an error.
struct Head<'a> {
    seen: &'a mut Option<Option<Deadline>>,
}

/// Reads a request, like [`Head`].
struct Request<'a>(Head<'a>);

/// Kind of a message, by name or number. Responses have other names.
#[derive(Deserialize)]
#[serde(field_identifier)]
enum Kind {
    Request,
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum Field {
    Context,
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Context {
    deadline: Option<Deadline>,
}

impl Head<'_> {
    fn stop<E: de::Error>(self, deadline: Option<Deadline>) -> E {
        *self.seen = Some(deadline);
        E::custom("")
    }
}

impl<'de> DeserializeSeed<'de> for Head<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Head<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        match map.next_key()? {
            Some(Kind::Request) => map.next_value_seed(Request(self)),
            Some(Kind::Other) | None => Err(self.stop(None)),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Request<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Request<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request with named fields")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(field) = map.next_key()? {
            match field {
                Field::Context => {
                    let Context { deadline } = map.next_value()?;
                    return Err(self.0.stop(deadline));
                }
                Field::Other => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Err(<A::Error as de::Error>::missing_field("context"))
    }
}

/// Encodes `item` as one message.
pub fn encode<T: Serialize>(item: &T) -> io::Result<Bytes> {
    rmp_serde::to_vec_named(item)
        .map(Bytes::from)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// The maximum nesting depth of lists and maps in a message. Each level uses stack space, even in ignored fields.
const DEPTH_MAX: usize = 128;

/// Decodes one message.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    read_with(bytes, PhantomData)
}

/// Decodes one message with `seed`.
pub fn read_with<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> io::Result<S::Value> {
    let mut message = msgpack::Decoder::new(bytes, DEPTH_MAX);
    seed.deserialize(&mut message).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use proto::api::{ListFilter, Submission};
    use proto::task::{TaskSpec, TaskState};
    use proto::{AttemptId, TaskId};

    use super::*;

    #[test]
    fn a_field_from_the_future_is_ignored_and_a_missing_one_defaults() {
        #[derive(Serialize)]
        struct Newer {
            colour: &'static str,
            state: Option<TaskState>,
        }
        let bytes = encode(&Newer { colour: "blue", state: Some(TaskState::TimedOut) }).unwrap();
        let filter: ListFilter = decode(&bytes).unwrap();
        assert_eq!(filter, ListFilter { state: Some(TaskState::TimedOut), ..ListFilter::default() });
    }

    #[test]
    fn fields_are_named_and_bytes_stay_bytes() {
        let spec = TaskSpec::new("noop", vec![0xff; 1000]);
        let submission = Submission { id: TaskId::from_u128(7), spec };
        let bytes = encode(&submission).unwrap();
        assert!(bytes.windows(7).any(|window| window == b"payload"), "the field's name is on the wire");
        assert!(bytes.len() < 1_300, "{} bytes for a payload of 1000", bytes.len());
        assert_eq!(decode::<Submission>(&bytes).unwrap(), submission);
    }

    #[test]
    fn wide_integers_survive() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Wide(u128, AttemptId);
        let wide = Wide(u128::MAX, AttemptId { task: TaskId::from_u128(u128::MAX), number: 1 });
        assert_eq!(decode::<Wide>(&encode(&wide).unwrap()).unwrap(), wide);
    }

    #[test]
    fn a_deadline_that_would_overflow_the_clock_is_refused() {
        let frame = |secs: u64, nanos: u32| {
            encode(&serde_json::json!({
                "Request": { "context": { "deadline": { "secs": secs, "nanos": nanos } }, "id": 1, "message": null }
            }))
            .unwrap()
        };
        assert!(check_deadline(&frame(10, 5)).is_ok());
        assert!(check_deadline(&frame(u64::MAX, 999_999_999)).is_err());
        assert!(check_deadline(&frame(u64::MAX / 2, 0)).is_err());
        let positional = encode(&serde_json::json!({
            "Request": { "context": { "deadline": [u64::MAX, 0] }, "id": 1, "message": null }
        }))
        .unwrap();
        assert!(check_deadline(&positional).is_err(), "the positional form of a duration is no way around");
        // The check also applies if the fields are reordered, or identified by number.
        let encoded = |far: serde_json::Value| encode(&far).unwrap();
        let context = serde_json::json!({ "deadline": { "secs": u64::MAX, "nanos": 0 } });
        let late = serde_json::json!({ "Request": { "a": [1, { "b": 2 }], "context": context } });
        assert!(check_deadline(&encoded(late)).is_err());
        let numbered =
            std::collections::BTreeMap::from([(0, std::collections::BTreeMap::from([(0, context)]))]);
        assert!(check_deadline(&encode(&numbered).unwrap()).is_err());
        let response = encode(&serde_json::json!({ "request_id": 1, "message": { "Ok": null } })).unwrap();
        assert!(check_deadline(&response).is_ok(), "responses carry no deadline");
    }

    #[test]
    fn a_deep_message_is_refused_before_it_fills_the_stack() {
        let nested = |depth| decode::<serde::de::IgnoredAny>(&[vec![0x91; depth], vec![0xc0]].concat());
        assert!(nested(100).is_ok());
        assert!(nested(DEPTH_MAX + 1).is_err() && nested(1_000_000).is_err());
    }

    #[test]
    fn garbage_is_an_error() {
        for garbage in [&b""[..], b"GET / HTTP/1.1\r\n", b"\xdf\xff\xff\xff\xff", b"\xc1"] {
            assert!(decode::<Submission>(garbage).is_err(), "{garbage:?}");
        }
    }
}
