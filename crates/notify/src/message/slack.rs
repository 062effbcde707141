//! The format of Slack's incoming webhooks, which other chat servers also accept.

use serde_json::json;

use super::plain::{one_line, printable};
use super::{Entry, Message};

/// The approximate maximum length of a message, in bytes. Slack splits messages above 4,000 characters.
const TEXT_BYTES_MAX: usize = 3800;
/// The maximum length of a subject or reason, in bytes.
const LINE_BYTES_MAX: usize = 400;
/// The maximum length of an output, in bytes.
const OUTPUT_BYTES_MAX: usize = 1000;

impl Message<'_> {
    /// Returns the body of a Slack webhook. It describes as many events as fit, and counts the others.
    pub(crate) fn slack(&self) -> String {
        let mut bytes = 0;
        let described = self.entries.iter().map(describe).enumerate().take_while(|(index, text)| {
            bytes += text.len();
            *index == 0 || bytes <= TEXT_BYTES_MAX
        });
        let mut lines: Vec<_> = described.map(|(_, text)| text).collect();
        let omitted: u64 = self.entries.iter().skip(lines.len()).map(|entry| entry.count).sum();
        if omitted > 0 {
            lines.push(format!("… and {} more", text::count(omitted)));
        }
        if self.entries.len() > 1 {
            lines.insert(0, format!("*{}*", self.summary()));
        }
        json!({ "text": lines.join("\n"), "parse": "none", "unfurl_links": false, "unfurl_media": false })
            .to_string()
    }
}

/// Describes an event. User text appears only as code, in which no server interprets markup.
fn describe(entry: &Entry) -> String {
    let code = |text: &str| match escape(&text::excerpt(one_line(text).trim(), LINE_BYTES_MAX)) {
        text if text.is_empty() => text,
        text => format!("`{text}`"),
    };
    let mut text =
        format!("*{}* {}: {} ({}", entry.label(), code(&entry.subject), code(&entry.reason), entry.at);
    text.extend(entry.node.as_ref().map(|node| format!(", node {node}")));
    text.push(')');
    match (&entry.link, entry.task) {
        (Some(link), _) => text.push_str(&format!(" <{}|Details>", link.replace('&', "&amp;"))),
        (None, Some(task)) => text.push_str(&format!(" task {task}")),
        (None, None) => {}
    }
    let output = printable(entry.output.as_deref().unwrap_or_default());
    let output = output.trim_end();
    if !output.is_empty() {
        let tail = &output[output.ceil_char_boundary(output.len().saturating_sub(OUTPUT_BYTES_MAX))..];
        text.push_str(&format!("\n```\n{}\n```", escape(tail)));
    }
    text
}

/// Escapes Slack's control characters and replaces backticks. A zero-width space breaks up mentions and URLs, which some servers
/// recognize even in code.
fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('`', "'").replace('@', "@\u{200b}").replace("://", ":\u{200b}//")
}
