//! Plain text, and the removal of characters that could change how user text is displayed.

use std::fmt::Write as _;

use super::Message;

impl Message<'_> {
    /// Returns all events as plain text. Output is indented, so that it cannot imitate another event.
    pub(crate) fn plain(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        for entry in &self.entries {
            let _ = writeln!(text, "{}: {}", entry.label(), one_line(&entry.subject));
            let fields = [
                ("Reason:", Some(one_line(&entry.reason))),
                ("Time:", Some(entry.at.clone())),
                ("Task:", entry.task.map(|task| task.to_string())),
                ("Node:", entry.node.as_ref().map(ToString::to_string)),
                ("Link:", entry.link.clone()),
            ];
            for (name, value) in fields {
                if let Some(value) = value {
                    let _ = writeln!(text, "  {name:7} {value}");
                }
            }
            if let Some(output) = entry.output.as_deref().filter(|output| !output.trim().is_empty()) {
                text.push_str("  Output:\n");
                for line in printable(output).trim_end().lines() {
                    let _ = writeln!(text, "    {line}");
                }
            }
            text.push('\n');
        }
        let _ = writeln!(text, "Sent by taskd for the target {} of cluster {}.", self.target, self.cluster);
        text
    }
}

/// Returns printable text with spaces in place of line breaks and tabs.
pub(crate) fn one_line(text: &str) -> String {
    printable(text).replace(['\n', '\t'], " ")
}

/// Removes terminal color codes, converts all line breaks to `\n`, and replaces other control characters except tabs.
pub(super) fn printable(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(char) = chars.next() {
        match char {
            '\x1b' if chars.next_if_eq(&'[').is_some() => {
                while chars.next_if(|next| matches!(next, ' '..='?')).is_some() {}
                chars.next_if(|next| matches!(next, '@'..='~'));
            }
            '\r' if chars.peek() == Some(&'\n') => {}
            '\r' | '\n' | '\u{2028}' | '\u{2029}' => result.push('\n'),
            '\t' => result.push('\t'),
            // These reverse the direction of the following text.
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => result.push(char::REPLACEMENT_CHARACTER),
            _ if char.is_control() => result.push(char::REPLACEMENT_CHARACTER),
            _ => result.push(char),
        }
    }
    result
}
