//! The content of a message, and its formats.

mod layout;
mod mail;
mod plain;
mod slack;
#[cfg(test)]
pub(crate) mod tests;
mod values;

use proto::notify::Notice;
use proto::{ClusterId, NodeId, TaskId};
use serde::Serialize;

pub(crate) use self::plain::one_line;
pub(crate) use self::slack::chat_capacity;
use crate::alert;

/// The maximum length of a subject or reason, in bytes.
const TEXT_BYTES_MAX: usize = 2000;

/// One message to one target. Its serialized form is the body of a webhook, a permanent format.
#[derive(Debug, Serialize)]
pub(crate) struct Message<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) target: &'a str,
    /// The time of sending, in Unix milliseconds.
    #[serde(skip)]
    pub(crate) now_ms: u64,
    #[serde(rename = "events")]
    pub(crate) entries: Vec<Entry>,
}

/// One event in a message. See [`Notice`] for the fields.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Entry {
    id: u64,
    event: &'static str,
    at: String,
    count: u64,
    subject: String,
    reason: String,
    task: Option<TaskId>,
    schedule: Option<String>,
    job: Option<String>,
    node: Option<NodeId>,
    service: Option<String>,
    link: Option<String>,
    output: Option<String>,
    /// See [`alert::key`].
    #[serde(skip)]
    key: String,
    #[serde(skip)]
    resolves: bool,
}

impl Entry {
    /// Describes a notice. `base` is the URL of the web UI.
    pub(crate) fn new(notice: &Notice, base: Option<&str>) -> Self {
        // Schedules and services are named by DNS labels, which need no escaping.
        let page = match (&notice.task, &notice.schedule, &notice.service) {
            (Some(task), ..) => format!("#task?id={task}"),
            (None, Some(schedule), _) => format!("#schedule?name={schedule}"),
            (None, None, Some(service)) => format!("#vip?name={service}"),
            (None, None, None) => String::new(),
        };
        Self {
            id: notice.id,
            event: notice.name(),
            at: time(notice.at_ms),
            count: notice.count,
            subject: text::excerpt(&notice.subject, TEXT_BYTES_MAX),
            reason: text::excerpt(&notice.reason, TEXT_BYTES_MAX),
            task: notice.task,
            schedule: notice.schedule.clone(),
            job: notice.job.clone(),
            node: notice.node.clone(),
            service: notice.service.clone(),
            link: base.map(|base| format!("{base}/{page}")),
            output: notice.output.as_deref().map(layout::mark_tail),
            key: alert::key(notice),
            resolves: alert::resolves(notice),
        }
    }

    /// Returns the entry of a test message.
    pub(crate) fn test(target: &str, base: Option<&str>, now_ms: u64) -> Self {
        Self {
            event: "test",
            at: time(now_ms),
            count: 1,
            subject: format!("target {target}"),
            reason: "this message was requested with taskd notify test".to_owned(),
            link: base.map(|base| format!("{base}/")),
            key: format!("test/{now_ms}"),
            ..Self::default()
        }
    }

    /// Returns the human-readable name of the event, such as `node lost` or `failed (12 times)`.
    fn label(&self) -> String {
        let event = wording(self.event);
        if self.count > 1 { format!("{event} ({} times)", text::count(self.count)) } else { event }
    }
}

impl Message<'_> {
    /// Returns the number of events, including those that were merged.
    pub(crate) fn events(&self) -> u64 {
        self.entries.iter().map(|entry| entry.count).sum()
    }

    /// Returns the body of a webhook.
    pub(crate) fn json(&self) -> String {
        // Serializing strings and numbers cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }
}

fn wording(event: &str) -> String {
    event.replace('_', " ").replace("vip", "VIP")
}

/// Formats a time as in RFC 3339, in whole seconds.
fn time(ms: u64) -> String {
    cron::rfc3339(ms - ms % 1000)
}
