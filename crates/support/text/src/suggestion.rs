//! Suggestions for misspelled names.

/// Upper bound on the length of a word that gets a suggestion, in bytes. A longer one is not a misspelled name, and comparing it
/// with every name is expensive.
const WORD_BYTES_MAX: usize = 256;

/// Returns the name most similar to `wrong`, if one is similar enough for a suggestion.
pub fn nearest<'a>(wrong: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    if wrong.len() > WORD_BYTES_MAX {
        return None;
    }
    let wrong = plain(wrong);
    names
        .filter_map(|name| {
            let whole = plain(name);
            let distance = strsim::levenshtein(&wrong, &whole);
            let common = wrong.chars().zip(whole.chars()).take_while(|(a, b)| a == b).count();
            // Accepts common prefixes: `pay` for `payload`, `retry` for `retries`.
            let begun = common >= 3 && common + 1 >= wrong.len();
            (begun || distance <= 1 + name.len() / 4).then_some((distance, name))
        })
        .min()
        .map(|(_, name)| name)
}

/// Shortens serde's message about an unknown field, which lists all fields, to the one that was probably meant. If none is
/// similar, appends `help`, which refers to the list of fields. Returns other messages unchanged.
pub fn unknown_field(message: &str, help: &str) -> String {
    let Some((before, names)) = message.split_once("unknown field `") else { return message.to_owned() };
    let (names, place) = match names.rfind(" at line ") {
        Some(at) => names.split_at(at),
        None => (names, ""),
    };
    let mut names = names.split('`').step_by(2);
    let wrong = names.next().unwrap_or_default();
    // The message for a query string also has the field as a prefix.
    let before = if before == format!("{wrong}: ") { "" } else { before };
    match nearest(wrong, names) {
        Some(near) => format!("{before}unknown field `{wrong}`: did you mean `{near}`?{place}"),
        None => format!("{before}unknown field `{wrong}`: {help}{place}"),
    }
}

/// Removes separators from a name and lowercases it, so that `runTimeout`, `run-timeout` and `run_timeout` are equal.
fn plain(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_field_gets_its_neighbour() {
        let rows = [
            (
                "unknown field `nam`, expected one of `name`, `kind`",
                "unknown field `nam`: did you mean `name`?",
            ),
            ("stat: unknown field `stat`, expected `state`", "unknown field `stat`: did you mean `state`?"),
            (
                "rules: unknown field `zone`, expected `a` or `bcd` at line 1 column 7",
                "rules: unknown field `zone`: see elsewhere at line 1 column 7",
            ),
            ("missing field `kind`", "missing field `kind`"),
        ];
        for (said, expected) in rows {
            assert_eq!(unknown_field(said, "see elsewhere"), expected);
        }
    }

    #[test]
    fn slips_and_other_spellings_are_near() {
        let names = ["run_timeout", "retries", "name", "payload"];
        let rows = [
            ("runTimeout", Some("run_timeout")),
            ("run-timeout", Some("run_timeout")),
            ("Retrys", Some("retries")),
            ("nam", Some("name")),
            ("pay", Some("payload")),
            ("retry", Some("retries")),
            ("zone", None),
        ];
        for (wrong, expected) in rows {
            assert_eq!(nearest(wrong, names.into_iter()), expected, "{wrong}");
        }
    }
}
