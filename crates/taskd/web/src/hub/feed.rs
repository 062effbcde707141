//! A buffer of recent events as encoded frames, shared by all listeners.

use std::collections::VecDeque;

use axum::body::Bytes;
use proto::change::Changes;
use serde::Serialize;

use crate::sse::frame;

/// The number of changes that are retained for slow or reconnecting listeners.
const CHANGES_MAX: usize = 1_024;
/// The number of past changes that a new listener receives.
const CHANGES_FIRST: u64 = 50;

/// The error for a listener whose next events have already been evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooSlow;

/// An encoded event.
#[derive(Clone, Debug)]
struct Frame {
    /// The ID of the change, or `None` for a reset.
    id: Option<String>,
    text: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Feed {
    /// The latest status. `statuses` is its sequence number.
    status: Option<Bytes>,
    statuses: u64,
    /// The newest changes, oldest first.
    changes: VecDeque<Frame>,
    /// The sequence number of the first entry in `changes`.
    first: u64,
    /// The ID of the change that precedes the first entry, if it is known.
    before: Option<String>,
    /// The cursor for the next request.
    next: Option<String>,
    /// Whether the feed has caught up since polling was last started.
    complete: bool,
}

/// The position of a listener in the feed.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The sequence number of the last status that was sent.
    status: u64,
    changes: From,
}

#[derive(Clone, Debug)]
enum From {
    /// Start after the change with this ID, or with the most recent changes if there is none.
    Id(Option<String>),
    /// Continue at this sequence number.
    Number(u64),
}

impl Place {
    pub(super) const fn new(after: Option<String>) -> Self {
        Self { status: 0, changes: From::Id(after) }
    }
}

impl Feed {
    /// Prepares for the first listener after an idle period: discards the stale status, and marks the feed as not caught up.
    pub(super) fn begin(&mut self) {
        (self.status, self.complete) = (None, false);
    }

    /// Returns the cursor for the next request, and whether the feed is still catching up.
    pub(super) fn wanted(&self) -> (Option<String>, bool) {
        (self.next.clone(), !self.complete)
    }

    pub(super) fn add_status(&mut self, status: &impl Serialize) {
        self.status = Some(frame("status", None, status));
        self.statuses += 1;
    }

    /// Adds the changes in a response. An empty response means that the feed has caught up.
    pub(super) fn add(&mut self, response: Changes) {
        let Changes { changes, next, reset } = response;
        self.complete |= changes.is_empty();
        if reset {
            self.first += self.changes.len() as u64;
            self.changes.clear();
            self.before = None;
            self.push(Frame { id: None, text: frame("reset", Some(""), &serde_json::json!({})) });
        } else if self.next.is_none() && changes.is_empty() {
            self.before = Some(next.clone());
        }
        for change in changes {
            let text = frame("change", Some(&change.id), &change);
            self.push(Frame { id: Some(change.id), text });
        }
        self.next = Some(next);
    }

    fn push(&mut self, frame: Frame) {
        if self.changes.len() == CHANGES_MAX {
            self.before = self.changes.pop_front().and_then(|frame| frame.id);
            self.first += 1;
        }
        self.changes.push_back(frame);
    }

    /// Returns the events that a listener has not received yet, and advances its position.
    pub(super) fn take(&self, place: &mut Place) -> Result<Bytes, TooSlow> {
        let mut events = Vec::new();
        if let Some(status) = self.status.as_ref().filter(|_| place.status != self.statuses) {
            place.status = self.statuses;
            events.extend_from_slice(status);
        }
        let end = self.first + self.changes.len() as u64;
        let from = match &place.changes {
            From::Number(number) => *number,
            // A gap can be detected only after the feed has caught up.
            From::Id(_) if !self.complete => return Ok(events.into()),
            From::Id(after) => match after.as_ref().map(|after| self.behind(after)) {
                Some(Some(number)) => number,
                known => {
                    if known.is_some() {
                        events.extend_from_slice(&frame("reset", Some(""), &serde_json::json!({})));
                    }
                    let newest = self.changes.iter().rev().take_while(|frame| frame.id.is_some()).count();
                    end - CHANGES_FIRST.min(newest as u64)
                }
            },
        };
        let skipped = from.checked_sub(self.first).ok_or(TooSlow)?;
        for frame in self.changes.iter().skip(usize::try_from(skipped).unwrap_or(usize::MAX)) {
            events.extend_from_slice(&frame.text);
        }
        place.changes = From::Number(end);
        Ok(events.into())
    }

    /// Returns the sequence number that follows the change with this ID, or `None` if the ID is unknown or was evicted.
    fn behind(&self, id: &str) -> Option<u64> {
        if self.before.as_deref() == Some(id) {
            return Some(self.first);
        }
        let at = self.changes.iter().position(|frame| frame.id.as_deref() == Some(id))?;
        Some(self.first + at as u64 + 1)
    }
}

#[cfg(test)]
mod tests {
    use proto::change::{Change, Subject};

    use super::*;

    fn changes(numbers: std::ops::Range<u64>, reset: bool) -> Changes {
        let next = format!("7.{}", numbers.end.saturating_sub(1));
        let change = |number| Change {
            id: format!("7.{number}"),
            at_ms: 1,
            what: Subject::Task,
            task: None,
            node: None,
            state: None,
            words: "a\nb".to_owned(),
        };
        Changes { changes: numbers.map(change).collect(), next, reset }
    }

    /// Returns the IDs of the changes that a listener receives, and `reset` or `status` for other events.
    fn told(feed: &Feed, place: &mut Place) -> Vec<String> {
        let text = String::from_utf8(feed.take(place).expect("fast enough").to_vec()).unwrap();
        let events = text.split("\n\n").filter(|event| !event.is_empty());
        events
            .map(|event| {
                let lines: Vec<_> = event.lines().collect();
                assert!(lines.last().is_some_and(|line| line.starts_with("data: {")), "{event}");
                match lines[0] {
                    "event: change" => lines[1].trim_start_matches("id: ").to_owned(),
                    other => other.trim_start_matches("event: ").to_owned(),
                }
            })
            .collect()
    }

    #[test]
    fn listeners_go_on_where_they_were_or_hear_of_the_gap() {
        let mut feed = Feed::default();
        let (mut new, mut old, mut older) =
            (Place::new(None), Place::new(Some("7.98".to_owned())), Place::new(Some("6.5".to_owned())));
        feed.add_status(&"x");
        feed.status = Some(frame("status", None, &serde_json::json!({})));
        feed.add(changes(1..100, false));
        assert_eq!(told(&feed, &mut new), ["status"], "older changes may follow");
        feed.add(changes(100..100, false));
        let first: Vec<_> = (50..100).map(|number| format!("7.{number}")).collect();
        assert_eq!(told(&feed, &mut new), first);
        assert_eq!(told(&feed, &mut old), ["status", "7.99"]);
        assert_eq!(told(&feed, &mut older)[..3], ["status", "reset", "7.50"]);
        assert!(told(&feed, &mut new).is_empty());

        feed.add(changes(1..3, true));
        assert_eq!(told(&feed, &mut new), ["reset", "7.1", "7.2"]);
        assert_eq!(told(&feed, &mut Place::new(None)), ["status", "7.1", "7.2"]);
        // Memory is bounded, so a listener that does not read loses its stream.
        for start in 0..3 {
            feed.add(changes(3 + start * 500..503 + start * 500, false));
        }
        assert_eq!(feed.changes.len(), CHANGES_MAX);
        assert_eq!(feed.take(&mut new), Err(TooSlow));
    }

    #[test]
    fn a_feed_without_changes_can_be_continued() {
        let mut feed = Feed::default();
        feed.add(changes(1..1, false));
        assert!(told(&feed, &mut Place::new(Some("7.0".to_owned()))).is_empty());
        feed.add(changes(1..2, false));
        assert_eq!(told(&feed, &mut Place::new(Some("7.0".to_owned()))), ["7.1"]);
    }
}
