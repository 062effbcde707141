//! Escapes text for TOML files and terminals.

/// Returns true if the character could end a line, control a terminal or reorder the displayed text.
pub fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

/// Replaces the characters that `is_escaped` selects with `\uXXXX`.
pub fn escape(text: &str, is_escaped: fn(char) -> bool) -> String {
    text.chars().map(|c| if is_escaped(c) { format!("\\u{:04X}", u32::from(c)) } else { c.into() }).collect()
}

/// Quotes `word` for a POSIX shell, unless it contains no special characters.
pub fn shell_word(word: &str) -> String {
    let is_plain =
        !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Formats a TOML basic string. The characters in `short` become `\n`, `\r` or `\t`, and the others pass through [`escape`].
pub fn toml_string(text: &str, short: &[char], is_escaped: fn(char) -> bool) -> String {
    let replace = |text: String, c: &char| text.replace(*c, &c.escape_default().to_string());
    format!("\"{}\"", escape(&['\\', '"'].iter().chain(short).fold(text.to_owned(), replace), is_escaped))
}
