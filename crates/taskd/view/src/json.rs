//! JSON representation of responses.

use serde::Serialize;
use serde_json::Value;

/// Converts `value` to JSON. A payload or checkpoint that is valid UTF-8 becomes a string instead of an array of bytes.
pub fn json<T: Serialize>(value: &T) -> Value {
    let mut value = serde_json::to_value(value).unwrap_or(Value::Null);
    payload_as_text(&mut value);
    value
}

fn payload_as_text(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(payload_as_text),
        Value::Object(fields) => {
            for (name, field) in fields.iter_mut() {
                match field.as_array() {
                    Some(numbers) if name == "payload" || name == "checkpoint" => {
                        let bytes: Option<Vec<u8>> = numbers
                            .iter()
                            .map(|number| number.as_u64().and_then(|number| u8::try_from(number).ok()))
                            .collect();
                        if let Some(Ok(text)) = bytes.map(String::from_utf8) {
                            *field = Value::String(text);
                        }
                    }
                    _ => payload_as_text(field),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_text_where_they_are() {
        let spec =
            |payload: &[u8]| json(&proto::task::TaskSpec::new("noop", payload.to_vec()))["payload"].clone();
        assert_eq!(spec(b"{\"ms\":1}"), "{\"ms\":1}");
        assert_eq!(spec(b""), "");
        assert_eq!(spec(&[0xff]), serde_json::json!([255]));
    }
}
