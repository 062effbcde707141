//! Parses an input as an access file, and checks that rewriting it preserves the rules.

use access::{ParseError, Rules};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Checks one input. Valid rules must keep their meaning when the file is reordered and requoted. An error must be a single line
/// and refer to a line that exists.
pub(crate) fn check(input: &[u8]) {
    let Ok(decoded) = text::decode(input.to_vec()) else { return };
    let file = decoded.text;
    match Rules::parse(&file) {
        Ok(rules) => {
            let turned = turned(&file);
            let again = Rules::parse(&turned).unwrap_or_else(|error| panic!("{error:?} in {turned}"));
            assert_eq!(again, rules, "{turned}");
            assert_eq!(again.fingerprint(), rules.fingerprint());
        }
        Err(ParseError { line, message }) => {
            let lines = file.split('\n').count();
            assert!(
                line.is_none_or(|line| (1..=lines).contains(&line)),
                "line {line:?} of {lines}: {message}"
            );
            assert!(!message.is_empty() && !message.contains(char::is_control), "{message:?}");
        }
    }
}

/// Rewrites a valid file with its keys and lists reversed, and with inline tables.
fn turned(file: &str) -> String {
    let table = DeTable::parse(file).expect("what was read before");
    let lines: Vec<_> =
        entries(table.get_ref()).iter().rev().map(|(key, value)| format!("{key} = {value}\n")).collect();
    lines.concat()
}

fn entries(table: &DeTable<'_>) -> Vec<(String, String)> {
    table.iter().map(|(key, value)| (quoted(key.get_ref()), written(value))).collect()
}

fn written(value: &Spanned<DeValue<'_>>) -> String {
    match value.get_ref() {
        DeValue::String(text) => quoted(text),
        DeValue::Datetime(date) => date.to_string(),
        DeValue::Array(values) => {
            let values: Vec<_> = values.iter().rev().map(written).collect();
            format!("[{}]", values.join(", "))
        }
        DeValue::Table(table) => {
            let fields: Vec<_> =
                entries(table).iter().rev().map(|(key, value)| format!("{key} = {value}")).collect();
            format!("{{{}}}", fields.join(", "))
        }
        other => panic!("{other:?} is no part of access rules"),
    }
}

/// Returns a text in double quotes, with everything escaped that is neither a letter nor a digit.
fn quoted(text: &str) -> String {
    let escaped = |character: char| match character {
        character if character.is_ascii_alphanumeric() => character.to_string(),
        character => format!("\\U{:08x}", u32::from(character)),
    };
    format!("\"{}\"", text.chars().map(escaped).collect::<String>())
}
