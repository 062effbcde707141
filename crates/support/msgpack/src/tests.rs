//! Compares the decoder with that of `rmp_serde`, which earlier releases use.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::{Value, json};

use crate::{Decoder, from_slice};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Nested(Box<Shape>),
    Tuple(u8, String),
    Struct {
        a: Option<bool>,
    },
    #[serde(other)]
    Other,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u32),
    Shape(Shape),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Id(u128);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Sample {
    id: Id,
    unit: (Unit, ()),
    shapes: Vec<Shape>,
    any: [Untagged; 2],
    map: BTreeMap<i16, Result<char, Duration>>,
    #[serde(default)]
    bytes: Option<ByteBuf>,
}

fn sample() -> Sample {
    Sample {
        id: Id(u128::MAX - 1),
        unit: (Unit, ()),
        shapes: vec![
            Shape::Nested(Box::new(Shape::Unit)),
            Shape::Tuple(200, "é".into()),
            Shape::Struct { a: None },
        ],
        any: [Untagged::Number(70_000), Untagged::Shape(Shape::Struct { a: Some(true) })],
        map: [(-300, Ok('x')), (1, Err(Duration::new(1, 2)))].into(),
        bytes: Some(ByteBuf::from([0xc0, 0xff])),
    }
}

fn encodings(value: &impl Serialize) -> [Vec<u8>; 2] {
    [rmp_serde::to_vec_named(value).unwrap(), rmp_serde::to_vec(value).unwrap()]
}

fn check_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    for bytes in encodings(&(&value, 7)) {
        assert_eq!(from_slice::<(T, u8)>(&bytes).unwrap().0, value);
        assert_eq!(from_slice::<(IgnoredAny, u8)>(&bytes).unwrap().1, 7);
    }
}

#[test]
fn every_shape_and_width_is_decoded_and_skipped() {
    check_round_trip(sample());
    check_round_trip((0.1_f32, 0.1_f64, i128::MIN));
    for shift in 0..64 {
        check_round_trip((u64::MAX >> shift, i64::MIN >> shift));
    }
    for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        check_round_trip(("x".repeat(length), ByteBuf::from(vec![1; length]), vec![true; length]));
        check_round_trip((0..length).map(|key| (key, ())).collect::<BTreeMap<_, _>>());
    }
}

/// Checks that both decoders return the same value, or that both fail.
fn compare<T: DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    let name = std::any::type_name::<T>();
    assert_eq!(from_slice::<T>(bytes).ok(), rmp_serde::from_slice(bytes).ok(), "{name} from {bytes:x?}");
}

#[test]
fn a_value_of_another_type_is_converted_or_rejected_as_before() {
    let values = json!([
        null, true, 0, 300, -1, 1.5, "", "Unit", "Tuple", "New", [], [1, 2], [1, 2, 3], {}, { "Unit": null },
        { "Unit": 1 }, { "New": null }, { "Struct": { "new": [1] } }, { "Struct": [] },
        { "Unit": null, "New": null }, { "secs": 1, "nanos": 2 },
    ]);
    let values = values.as_array().unwrap().iter().map(|value| rmp_serde::to_vec(value).unwrap());
    let binaries = [&b"\xc4\x02\xc0\x01"[..], b"\xc4\x04Unit", b"\xc4\x00"].map(Vec::from);
    for bytes in values.chain(binaries) {
        compare::<u8>(&bytes);
        compare::<f64>(&bytes);
        compare::<Id>(&bytes);
        compare::<Unit>(&bytes);
        compare::<Option<String>>(&bytes);
        compare::<ByteBuf>(&bytes);
        compare::<Vec<u8>>(&bytes);
        compare::<Vec<Shape>>(&bytes);
        compare::<Vec<Option<u8>>>(&bytes);
        compare::<Vec<Id>>(&bytes);
        compare::<BTreeMap<String, u8>>(&bytes);
        compare::<Untagged>(&bytes);
        compare::<Value>(&bytes);
        // `rmp_serde` ignores the excess bytes of a binary.
        if bytes != b"\xc4\x04Unit" {
            compare::<(u8, u8)>(&bytes);
            compare::<Duration>(&bytes);
        }
        // The name of a variant must be UTF-8.
        if !bytes.ends_with(b"\xc0\x01") {
            compare::<Shape>(&bytes);
        }
    }
}

#[test]
fn corrupt_input_is_rejected_or_decoded_as_before() {
    for valid in encodings(&sample()) {
        for position in 0..valid.len() {
            assert!(from_slice::<Sample>(&valid[..position]).is_err());
            let mut bytes = valid.clone();
            for byte in 0..=u8::MAX {
                bytes[position] = byte;
                compare::<IgnoredAny>(&bytes);
                if let Ok(decoded) = from_slice::<Sample>(&bytes) {
                    assert_eq!(Some(decoded), rmp_serde::from_slice(&bytes).ok(), "{bytes:x?}");
                }
            }
        }
    }
}

#[test]
fn the_depth_limit_covers_arrays_skipped_values_and_enums() {
    fn is_decoded<T: DeserializeOwned>(level: &[u8], depth: usize) -> bool {
        let bytes = [&level.repeat(depth)[..], b"\xa4Unit"].concat();
        T::deserialize(&mut Decoder::new(&bytes, 16)).is_ok()
    }
    for (depth, expected) in [(14, true), (16, false), (100_000, false)] {
        assert_eq!(is_decoded::<Value>(b"\x91", depth), expected);
        assert_eq!(is_decoded::<IgnoredAny>(b"\x81\x00", depth), expected);
        assert_eq!(is_decoded::<Shape>(b"\x81\xa6Nested", depth), expected);
    }
}
