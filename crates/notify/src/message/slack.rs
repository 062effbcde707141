//! The format of Slack's incoming webhooks, which other chat servers also accept.

use proto::notify::Notice;
use serde_json::json;

use super::layout::Style;
use super::plain::one_line;
use super::{Entry, Message};

/// The maximum length of a message, in bytes. Slack splits messages above 4,000 characters.
const TEXT_BYTES_MAX: usize = 3800;
/// The part of a chat message that the names of its events may occupy, in bytes.
const NAMES_BYTES_MAX: usize = 2400;

/// User text appears only as code, in which no server interprets markup.
const STYLE: Style = Style { name, details, output };

impl Message<'_> {
    /// Returns the body of a Slack webhook.
    pub(crate) fn slack(&self) -> String {
        let text = self.layout(&STYLE, TEXT_BYTES_MAX);
        json!({ "text": text, "parse": "none", "unfurl_links": false, "unfurl_media": false }).to_string()
    }
}

/// Returns how many of the first notices one chat message can name, at least one.
pub(crate) fn chat_capacity(notices: &[Notice]) -> usize {
    let mut bytes = 0;
    let fitting = notices.iter().map(|notice| Entry::new(notice, None)).take_while(|entry| {
        bytes += name(&entry.label(), entry).len() + 1;
        bytes <= NAMES_BYTES_MAX
    });
    fitting.count().max(1)
}

fn name(label: &str, entry: &Entry) -> String {
    format!("*{label}* {}", code(&entry.subject))
}

fn details(entry: &Entry) -> String {
    let mut text = format!(": {} ({}", code(&entry.reason), entry.at);
    text.extend(entry.node.as_ref().map(|node| format!(", node {node}")));
    text.push(')');
    match (&entry.link, entry.task) {
        (Some(link), _) => text.push_str(&format!(" <{}|Details>", link.replace('&', "&amp;"))),
        (None, Some(task)) => text.push_str(&format!(" task {task}")),
        (None, None) => {}
    }
    text
}

fn output(output: &str) -> String {
    format!("\n```\n{}\n```", escape(output))
}

fn code(text: &str) -> String {
    match escape(one_line(text).trim()) {
        text if text.is_empty() => text,
        text => format!("`{text}`"),
    }
}

/// Escapes Slack's control characters and replaces backticks. A zero-width space breaks up mentions and URLs, which some servers
/// recognize even in code.
fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('`', "'").replace('@', "@\u{200b}").replace("://", ":\u{200b}//")
}
