//! JSON representation of responses.

use proto::value::Reference;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::LargeValue;

/// Converts `value` to JSON. A payload or checkpoint that is valid UTF-8 becomes a string instead of an array of bytes.
/// A task with a large value also gets `large_payload` or `large_result`.
pub fn json<T: Serialize>(value: &T) -> Value {
    let mut value = serde_json::to_value(value).unwrap_or(Value::Null);
    adapt(&mut value);
    value
}

fn adapt(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(adapt),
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
                    _ => adapt(field),
                }
            }
            describe_large_values(fields);
        }
        _ => {}
    }
}

/// Adds the descriptions of large values if the object is the view of a worker task.
fn describe_large_values(task: &mut Map<String, Value>) {
    let Some(spec) = task.get("spec").filter(|spec| spec["rules"]["worker"] == true) else { return };
    let describe = |text: Option<&Value>| {
        let reference = Reference::parse(text?.as_str()?)?;
        serde_json::to_value(LargeValue::from(&reference)).ok()
    };
    let values =
        [("large_payload", describe(spec.get("payload"))), ("large_result", describe(task.get("result")))];
    task.extend(values.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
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
