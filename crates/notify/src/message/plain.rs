//! Plain text, and the removal of characters that could change how user text is displayed.

use super::layout::Style;
use super::{Entry, Message};

const STYLE: Style = Style { name, details, output };

impl Message<'_> {
    /// Returns all events as plain text. If there are several, a list of them comes first.
    pub(crate) fn plain(&self) -> String {
        let mut index = String::new();
        if self.entries.len() > 1 {
            index
                .extend(self.by_urgency().iter().map(|(label, entry)| format!("- {}\n", name(label, entry))));
            index.push('\n');
        }
        let events = self.plain_within(usize::MAX);
        format!(
            "{index}{events}\nSent by taskd for the target {} of cluster {}.\n",
            self.target, self.cluster
        )
    }

    /// Returns plain text that names all events, and exceeds `bytes_max` only if their names do.
    pub(crate) fn plain_within(&self, bytes_max: usize) -> String {
        self.layout(&STYLE, bytes_max)
    }
}

fn name(label: &str, entry: &Entry) -> String {
    format!("{label}: {}", one_line(&entry.subject))
}

fn details(entry: &Entry) -> String {
    let fields = [
        ("Time:", Some(entry.at.clone())),
        ("Task:", entry.task.map(|task| task.to_string())),
        ("Node:", entry.node.as_ref().map(ToString::to_string)),
        ("Link:", entry.link.clone()),
    ];
    let lines = fields.into_iter().filter_map(|(name, value)| Some(format!("\n  {name:7} {}", value?)));
    format!(": {}{}\n", one_line(&entry.reason), lines.collect::<String>())
}

/// Indents output, so that it cannot imitate another event.
fn output(output: &str) -> String {
    format!("  Output:\n    {}\n", output.replace('\n', "\n    "))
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
