//! Follows the stream of a task.

use std::collections::VecDeque;

use proto::TaskId;
use proto::output::{self, CURSOR_BYTES_MAX, EventKind, StreamPosition};
use proto::task::TaskState;

use crate::client::Client;
use crate::error::Error;

/// A reader of the text that a task [writes](crate::Context::write). It requests more events only when it has
/// returned the previous ones, so a slow consumer costs no memory and delays no other reader.
#[derive(Debug)]
pub struct StreamReader {
    client: Client,
    /// The position after `events`.
    position: StreamPosition,
    events: VecDeque<StreamEvent>,
    has_ended: bool,
}

/// An event of a [`StreamReader`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamEvent {
    /// The type of the event.
    pub kind: StreamEventKind,
    /// The text. Empty unless the kind is [`StreamEventKind::Text`].
    pub text: String,
    /// The position after this event, from which any client can [resume](crate::Handle::stream). It is opaque
    /// and URL-safe.
    pub cursor: String,
    /// The task that the event belongs to: the one that is read, or a step of it.
    pub task: TaskId,
    /// The number of the attempt, or 0 if the event belongs to no single attempt.
    pub attempt: u32,
    /// The name of the step, if `task` is one.
    pub step: Option<String>,
    /// The size of a gap in bytes, if it is known.
    pub missing_bytes: Option<u64>,
    /// The final state of the task, if the kind is [`StreamEventKind::End`].
    pub state: Option<TaskState>,
}

/// The type of a [`StreamEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamEventKind {
    /// An attempt begins, and supersedes the text of the earlier attempts of its task.
    Attempt,
    /// The next part of an attempt's text. It can join several writes, or split one.
    Text,
    /// Text is missing, or may be missing, at this position.
    Gap,
    /// The task has finished, successfully or not. This is the last event.
    End,
}

impl StreamReader {
    pub(crate) fn new(client: Client, id: TaskId, after: Option<&str>) -> Self {
        let after = after.filter(|cursor| !cursor.is_empty()).map(str::to_owned);
        Self { client, position: StreamPosition { id, after }, events: VecDeque::new(), has_ended: false }
    }

    /// Waits for the next event. Returns `None` after [`StreamEventKind::End`]. The wait continues through
    /// other nodes and across leader changes. Limit it with `tokio::time::timeout`.
    ///
    /// # Errors
    /// The task does not exist, the caller may not read its output, the cursor is invalid, the cluster does
    /// not support streams, or no leader has responded for two minutes. Another call tries again.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future loses no event.
    pub async fn next(&mut self) -> Result<Option<StreamEvent>, Error> {
        // An oversized cursor must not invalidate the request that this reader shares with others.
        if self.position.after.as_ref().is_some_and(|cursor| cursor.len() > CURSOR_BYTES_MAX) {
            return Err(Error::invalid(format!("invalid cursor: it exceeds {CURSOR_BYTES_MAX} bytes")));
        }
        while self.events.is_empty() && !self.has_ended {
            let page = self.client.waits()?.next_page(&self.position).await?;
            if let Some(cursor) = page.cursor.or_else(|| Some(page.events.last()?.cursor.clone())) {
                self.position.after = Some(cursor);
            }
            self.has_ended = page.events.iter().any(|event| event.kind == EventKind::End);
            self.events.extend(page.events.into_iter().filter_map(StreamEvent::of));
        }
        Ok(self.events.pop_front())
    }
}

impl StreamEvent {
    /// Converts an event of the protocol, unless it is one of a later release.
    fn of(event: output::StreamEvent) -> Option<Self> {
        let output::StreamEvent { kind, cursor, task, attempt, step, text, missing_bytes, state } = event;
        let kind = match kind {
            EventKind::Attempt => StreamEventKind::Attempt,
            EventKind::Text => StreamEventKind::Text,
            EventKind::Gap => StreamEventKind::Gap,
            EventKind::End => StreamEventKind::End,
            EventKind::Unknown => return None,
        };
        Some(Self { kind, text, cursor, task, attempt, step, missing_bytes, state })
    }
}
