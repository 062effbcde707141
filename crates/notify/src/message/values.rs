//! The values of the placeholders in a body template.

use serde_json::{Map, Value};

use super::plain::printable;
use super::{Entry, Message};

/// The maximum length of a subject or reason in `{text}`, in bytes, so that both always fit for one event.
const LINE_BYTES_MAX: usize = 1200;
/// The maximum length of `{text}`, in bytes. ntfy accepts a message of 4 KiB in a document of 8 KiB, and JSON can double the size.
const TEXT_BYTES_MAX: usize = 3500;

impl Message<'_> {
    /// Returns the values that describe the message and its first event.
    pub(crate) fn values(&self) -> Map<String, Value> {
        let mut values = Map::new();
        if let Some(entry) = self.entries.first() {
            if let Ok(Value::Object(fields)) = serde_json::to_value(entry) {
                values = fields;
            }
            values.insert("key".to_owned(), format!("{}/{}", self.cluster, entry.key).into());
            values.insert("action".to_owned(), if entry.resolves { "resolve" } else { "trigger" }.into());
        }
        let entries = self.entries.iter().map(|entry| Entry {
            subject: text::excerpt(&without_markup(&entry.subject), LINE_BYTES_MAX),
            reason: text::excerpt(&without_markup(&entry.reason), LINE_BYTES_MAX),
            output: entry.output.as_deref().map(without_markup),
            ..entry.clone()
        });
        let shown = Message { entries: entries.collect(), ..*self };
        let texts = [
            ("title", shown.title()),
            ("text", shown.plain_within(TEXT_BYTES_MAX)),
            ("cluster", self.cluster.to_string()),
            ("target", self.target.to_owned()),
        ];
        values.extend(texts.map(|(name, text)| (name.to_owned(), Value::from(text))));
        values
    }
}

/// Disables the mentions, labeled links and code fences of chat services, which have no common way to escape them.
fn without_markup(text: &str) -> String {
    let text = printable(text).replace('<', "‹").replace('>', "›").replace('`', "'");
    text.replace('@', "@\u{200b}").replace("](", "]\u{200b}(")
}
