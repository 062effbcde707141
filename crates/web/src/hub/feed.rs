//! The newest events as the frames that are sent, once in memory for all listeners.

use std::collections::VecDeque;

use axum::body::Bytes;
use proto::change::Changes;
use serde::Serialize;

use crate::sse::frame;

/// Number of changes that are kept for listeners that come back, or are slow.
const CHANGES_MAX: usize = 1_024;
/// Number of changes that a new listener begins with.
const CHANGES_FIRST: u64 = 50;

/// A listener has not taken its events for so long that they are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooSlow;

/// An event that was made ready for sending.
#[derive(Clone, Debug)]
struct Frame {
    /// Id of the change; none for a reset.
    id: Option<String>,
    text: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Feed {
    /// The newest status, and how many there were.
    status: Option<Bytes>,
    statuses: u64,
    /// The newest changes, oldest first.
    changes: VecDeque<Frame>,
    /// Number of the first of them.
    first: u64,
    /// Id of the change before the first of them, if it is known.
    before: Option<String>,
    /// Id from which the next question goes on.
    next: Option<String>,
    /// True if everything was read that had happened before the present listeners came.
    complete: bool,
}

/// Position of a listener.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// Number of the last status that was sent.
    status: u64,
    changes: From,
}

#[derive(Clone, Debug)]
enum From {
    /// Begins behind the change with this id, or with the newest ones.
    Id(Option<String>),
    /// Goes on with the change of this number.
    Number(u64),
}

impl Place {
    pub(super) const fn new(after: Option<String>) -> Self {
        Self { status: 0, changes: From::Id(after) }
    }
}

impl Feed {
    /// Prepares for the first listener after a silence. What happened since will be read, and the old status is not shown.
    pub(super) fn begin(&mut self) {
        (self.status, self.complete) = (None, false);
    }

    /// Returns the id behind which changes are wanted, and whether older ones are still being read.
    pub(super) fn wanted(&self) -> (Option<String>, bool) {
        (self.next.clone(), !self.complete)
    }

    pub(super) fn add_status(&mut self, status: &impl Serialize) {
        self.status = Some(frame("status", None, status));
        self.statuses += 1;
    }

    /// Adds what a question has brought. An answer without changes says that there are no older ones to read.
    pub(super) fn add(&mut self, answer: Changes) {
        let Changes { changes, next, reset } = answer;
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

    /// Returns the events that a listener has not seen, and moves it behind them.
    pub(super) fn take(&self, place: &mut Place) -> Result<Bytes, TooSlow> {
        let mut events = Vec::new();
        if let Some(status) = self.status.as_ref().filter(|_| place.status != self.statuses) {
            place.status = self.statuses;
            events.extend_from_slice(status);
        }
        let end = self.first + self.changes.len() as u64;
        let from = match &place.changes {
            From::Number(number) => *number,
            // Only then is it known whether something was missed.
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

    /// Returns the number of the change behind the one with this id. None if it is not known any more.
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

    /// Ids of the events that a listener gets; `reset` and `status` for the others.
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
        // Memory is bounded: whoever does not read loses its stream.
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
