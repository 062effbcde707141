//! The arguments and the version in the beginning of a payload whose rest is not available.

use super::{ARGUMENT_FIELDS, Line, PREVIEW_CHARS_MAX, string_length};

/// The number of bytes of a large payload that are examined.
const HEAD_BYTES: usize = 4_096;

/// Returns the version of the code that has submitted a workflow. The SDKs put it first.
pub fn stated_version(payload: &[u8]) -> Option<u32> {
    let rest = payload.strip_prefix(br#"{"version":"#)?;
    let (digits, rest) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit())?);
    str::from_utf8(digits).ok().filter(|_| rest.starts_with(br#","args":"#))?.parse().ok()
}

/// Returns the arguments that begin in the first bytes of an SDK's payload. Any other text has none.
pub(crate) fn of_head(head: &[u8]) -> String {
    let head = String::from_utf8_lossy(&head[..head.len().min(HEAD_BYTES)]);
    let mut line = Line { text: String::new(), bytes_max: PREVIEW_CHARS_MAX * size_of::<char>() };
    let mut rest = head.strip_prefix('{').unwrap_or_default().trim_start();
    while rest.starts_with('"') {
        let (name, after) = rest.split_at(string_length(rest));
        let Some(after) = after.trim_start().strip_prefix(':') else { break };
        let (value, after) = after.split_at(value_length(after));
        if ARGUMENT_FIELDS.contains(&name.trim_matches('"')) {
            let items = value.trim();
            let items = items.strip_prefix(['[', '{']).unwrap_or(items);
            // A value that reaches the end of the head has no closing bracket.
            let items = items.strip_suffix([']', '}']).filter(|_| !after.is_empty()).unwrap_or(items);
            if !items.trim().is_empty() {
                line.begin_item();
                line.push_json(items);
            }
        }
        rest = after.strip_prefix(',').unwrap_or_default().trim_start();
    }
    line.text
}

/// Returns the length of the JSON value at the beginning of `json`, which may be truncated, in bytes.
fn value_length(json: &str) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(byte) = json.as_bytes().get(at) {
        match byte {
            b'"' => at += string_length(&json[at..]) - 1,
            b'[' | b'{' => depth += 1,
            b',' | b']' | b'}' if depth == 0 => break,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_shows_only_arguments() {
        let rows = [
            (r#"{"args":[7,["a"],"long te"#, "7, [a], long te"),
            (r#"{"version":2,"args":[],"kwargs":{"to":"Zoë","text":"ab"#, "to=Zoë, text=ab"),
            (r#"{"args": ["a,]"], "headers": {"key": "secret"#, "a,]"),
            (r#"{"headers":{"args":["secret"]},"args":[1]}"#, "1"),
            (r#"{"celery":{"headers":{"key":"secret"#, ""),
            (r#""a result"#, ""),
            (r#"{"args"#, ""),
        ];
        for (head, expected) in rows {
            assert_eq!(of_head(head.as_bytes()), expected, "{head}");
        }
    }

    #[test]
    fn a_head_can_end_anywhere() {
        let payload = r#"{"args":["é\"\\😀\u00e9",{"a":[1,2]}],"headers":{"k":"secret"}}"#.as_bytes();
        for length in 0..=payload.len() {
            assert!(!of_head(&payload[..length]).contains("secret"));
        }
    }
}
