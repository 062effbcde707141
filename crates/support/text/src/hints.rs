//! Hints for lines that a parser rejected because of a common mistake, such as typographic quotes copied from a document.

/// Returns a hint on the first character in `line` that only looks like a valid one, such as a typographic quote. `None` if
/// `line` has no such character.
fn lookalike(line: &str) -> Option<String> {
    if line.trim_start().starts_with("```") {
        return Some("``` is a Markdown code fence: remove this line".to_owned());
    }
    line.chars().find_map(|c| {
        let code = u32::from(c);
        match c {
            '“' | '”' | '„' | '«' | '»' => {
                Some(format!("{c} is a typographic quote: replace it with \""))
            }
            '‘' | '’' | '‚' => Some(format!("{c} is a typographic quote: replace it with '")),
            '–' | '—' | '−' => Some(format!("{c} is a typographic dash: replace it with -")),
            _ if c.is_whitespace() && !c.is_ascii() => Some(format!(
                "the line contains a non-ASCII space (U+{code:04X}): replace it with a regular space"
            )),
            '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
                Some(format!("the line contains an invisible character (U+{code:04X}): retype the line"))
            }
            _ => None,
        }
    })
}

/// Returns a hint on a common mistake in `line`, which a TOML parser has rejected: for example `yes` instead of `true`. `None` if
/// no such mistake is found.
pub fn toml_hint(line: &str) -> Option<String> {
    lookalike(line).or_else(|| {
        let (key, value) = line.split_once('=')?;
        let value = value.split(" #").next().unwrap_or_default().trim();
        let lower = value.to_ascii_lowercase();
        match lower.as_str() {
            "true" | "yes" | "on" if value != "true" => return Some("use true".to_owned()),
            "false" | "no" | "off" if value != "false" => return Some("use false".to_owned()),
            "true" | "false" => return None,
            _ => {}
        }
        let word = value.starts_with(|c: char| c.is_alphanumeric() || "/~.-".contains(c))
            && !value.contains(['"', '\'']);
        let hint = format!("strings must be quoted: {} = \"{value}\"", key.trim());
        // The hint quotes the input, and may be printed to a terminal.
        (word && !hint.contains(char::is_control)).then_some(hint)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_toml_wants_otherwise() {
        let rows = [
            ("id = n1", Some("strings must be quoted: id = \"n1\"")),
            (
                "listen = 127.0.0.1:10601  # here",
                Some("strings must be quoted: listen = \"127.0.0.1:10601\""),
            ),
            ("allow = True", Some("use true")),
            ("allow = no", Some("use false")),
            ("allow = true", None),
            ("labels = { a = \"b\"", None),
            ("[node", None),
            ("id = n1\u{1b}[2J", None),
        ];
        for (line, expected) in rows {
            assert_eq!(toml_hint(line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn what_looks_right_and_is_not() {
        let rows = [
            ("```toml", "remove this line"),
            ("id = “n1”", "“ is a typographic quote"),
            ("id\u{a0}= \"n1\"", "U+00A0"),
            ("id = \"n1\"\u{200b}", "invisible character"),
        ];
        for (line, expected) in rows {
            assert!(lookalike(line).is_some_and(|said| said.contains(expected)), "{line}");
        }
        assert_eq!(lookalike("id = \"grün\""), None);
    }
}
