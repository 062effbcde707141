//! Reads the attempts of one task, in order.

use clock::Instant;
use proto::AttemptId;
use proto::output::{EventKind, StreamEvent};

use super::{Reader, Scope, event};
use crate::cursor::{Place, WINDOW_MAX};
use crate::facts::{End, Source, Started, Step, Timing};
use crate::tail::Tail;

/// The result of reading one or more tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// All attempts so far have been read.
    Done,
    /// More events may follow. Awaited text becomes a gap at this time.
    Waiting(Option<Instant>),
    Full,
}

impl Progress {
    /// Combines the results of two tasks.
    pub(super) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Full, _) | (_, Self::Full) => Self::Full,
            (Self::Waiting(one), Self::Waiting(other)) => Self::Waiting(one.into_iter().chain(other).min()),
            (Self::Done, progress) | (progress, Self::Done) => progress,
        }
    }
}

/// A task to read.
#[derive(Clone, Copy)]
pub(super) struct Visit<'a> {
    pub(super) source: &'a Source,
    /// The key of the task in the cursor's window.
    pub(super) key: u64,
    /// Whether the task can enter the window even if that is full.
    pub(super) has_reserved_place: bool,
    /// The time from which attempts have to wait for another step, in Unix milliseconds.
    pub(super) assigned_before_ms: u64,
}

impl<'a> Visit<'a> {
    pub(super) const fn root(source: &'a Source) -> Self {
        Self { source, key: 0, has_reserved_place: true, assigned_before_ms: u64::MAX }
    }

    pub(super) const fn step(step: &'a Step) -> Self {
        Self { key: step.order, has_reserved_place: false, ..Self::root(&step.source) }
    }
}

/// The next part of a task's stream.
enum Part<'a> {
    /// The buffer has the bytes up to this offset.
    Text(&'a Tail, u64),
    /// The bytes up to this offset are gone.
    Gap(u64),
    /// The attempt was lost, possibly with unsent bytes.
    Loss,
    /// The attempt has been read completely.
    Complete,
    Pending(Option<Instant>),
}

impl<'a> Part<'a> {
    fn at(offset: u64, tail: Option<&'a Tail>, end: Option<End>, now: Instant) -> Self {
        let size = end.and_then(|end| end.sizes).map(|sizes| sizes.stream_bytes);
        let limit = size.unwrap_or(u64::MAX);
        match (tail, end) {
            _ if offset >= limit => Self::Complete,
            (Some(tail), _) if offset < tail.start() => Self::Gap(tail.start().min(limit)),
            (Some(tail), _) if offset < tail.end() => Self::Text(tail, tail.end().min(limit)),
            (_, None) => Self::Pending(None),
            (_, Some(_)) if size.is_none() => Self::Loss,
            (_, Some(end)) if now < end.due => Self::Pending(Some(end.due)),
            (_, Some(_)) => Self::Gap(limit),
        }
    }
}

/// The attempt at which a reader continues.
enum Next {
    Attempt(Started),
    /// The attempts before this one are unknown, and `is_gap` is true if they may have had text.
    Skip {
        to: u32,
        is_gap: bool,
    },
}

impl Next {
    /// Returns `None` if no attempt has started at or after the place.
    fn at(place: Place, source: &Source, scope: Scope<'_>) -> Option<Self> {
        let recorded = *source.attempts.iter().find(|it| it.number >= place.attempt)?;
        if recorded.number == place.attempt {
            return Some(Self::Attempt(recorded));
        }
        // A buffer can outlive the attempt's entry in the record.
        let id = AttemptId { task: source.id, number: place.attempt };
        let buffered = scope.buffers.first_from(id, source.submitted_ms).map(|buffer| &buffer.admission);
        Some(match buffered {
            Some(admission) if admission.attempt == id => Self::Attempt(Started {
                number: id.number,
                assigned_ms: admission.assigned_ms,
                is_repeat: id.number > 1,
                last_unrecorded: 0,
                end: admission.end.or(Some(End::unknown(Timing::default()))),
            }),
            _ => Self::Skip {
                to: buffered.map_or(recorded.number, |it| it.attempt.number.min(recorded.number)),
                is_gap: place.attempt <= recorded.last_unrecorded || place.offset > 0,
            },
        })
    }
}

impl Reader {
    /// Adds the events of a task's attempts to the page.
    pub(super) fn read_attempts(&mut self, scope: Scope<'_>, visit: Visit<'_>) -> Progress {
        let mut place = self.cursor.window.get(&visit.key).copied().unwrap_or(Place::start_of(1));
        let progress = loop {
            if let Err(progress) = self.advance(scope, visit, &mut place) {
                break progress;
            }
        };
        // Progress without events is worth no new place in the window, because it can be repeated.
        if visit.key == 0 || self.cursor.window.contains_key(&visit.key) {
            self.cursor.window.insert(visit.key, place);
        }
        progress
    }

    /// Moves the place past one event, or past attempts without any.
    fn advance(&mut self, scope: Scope<'_>, visit: Visit<'_>, place: &mut Place) -> Result<(), Progress> {
        let Visit { source, .. } = visit;
        let attempt = match Next::at(*place, source, scope).ok_or(Progress::Done)? {
            Next::Attempt(attempt) if attempt.assigned_ms < visit.assigned_before_ms => attempt,
            Next::Attempt(_) => return Err(Progress::Waiting(None)),
            Next::Skip { to, is_gap } => {
                if is_gap {
                    self.check_room(scope, visit)?;
                    let attempt = if place.is_announced { place.attempt } else { 0 };
                    self.emit(
                        visit,
                        Place::start_of(to),
                        StreamEvent { attempt, ..event(EventKind::Gap, source.id) },
                    );
                }
                *place = Place::start_of(to);
                return Ok(());
            }
        };
        let id = AttemptId { task: source.id, number: attempt.number };
        let tail = scope.buffers.get(id, source.submitted_ms).map(|buffer| &buffer.stream);
        let part = Part::at(place.offset, tail, attempt.end, scope.now);
        let following = attempt.number.checked_add(1).map(Place::start_of).ok_or(Progress::Done);
        let of_attempt = |kind| StreamEvent { attempt: attempt.number, ..event(kind, source.id) };
        // Silent steps that keep failing leave half of the window to those with text.
        let reports_silence =
            attempt.is_repeat && !place.is_announced && self.has_place(visit, WINDOW_MAX / 2);
        match part {
            Part::Pending(due) if !reports_silence => return Err(Progress::Waiting(due)),
            Part::Complete if !reports_silence => {
                *place = following?;
                return Ok(());
            }
            _ => self.check_room(scope, visit)?,
        }
        let event = match part {
            Part::Text(tail, end) if place.is_announced => {
                let room = (scope.bytes_max - self.bytes) as u64;
                let end = tail.boundary_from(end.min(place.offset.saturating_add(room))).min(end);
                // Only a forged cursor or a wrong size can split a character.
                let text = String::from_utf8(tail.copy(place.offset..end))
                    .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
                place.offset = end;
                StreamEvent { text, ..of_attempt(EventKind::Text) }
            }
            Part::Gap(end) if place.is_announced => {
                let missing_bytes = Some(end - place.offset);
                // A recorded size can exceed the offsets that a cursor holds.
                *place = match attempt.end.and_then(|end| end.sizes) {
                    Some(sizes) if end >= sizes.stream_bytes => following?,
                    _ => Place { offset: end, ..*place },
                };
                StreamEvent { missing_bytes, ..of_attempt(EventKind::Gap) }
            }
            Part::Loss if place.is_announced => {
                *place = following?;
                of_attempt(EventKind::Gap)
            }
            _ => {
                place.is_announced = true;
                of_attempt(EventKind::Attempt)
            }
        };
        self.emit(visit, *place, event);
        Ok(())
    }

    /// Returns true if the task is in the window, or can enter it while it has fewer than `limit` places.
    fn has_place(&self, visit: Visit<'_>, limit: usize) -> bool {
        let window = &self.cursor.window;
        visit.has_reserved_place || window.len() < limit || window.contains_key(&visit.key)
    }

    /// Checks that the window and the page have room for an event of the task.
    fn check_room(&self, scope: Scope<'_>, visit: Visit<'_>) -> Result<(), Progress> {
        if !self.has_place(visit, WINDOW_MAX) {
            Err(Progress::Waiting(None))
        } else if self.is_full(scope) {
            Err(Progress::Full)
        } else {
            Ok(())
        }
    }

    fn emit(&mut self, visit: Visit<'_>, place: Place, event: StreamEvent) {
        self.cursor.window.insert(visit.key, place);
        self.cursor.last_step = visit.key;
        self.push(StreamEvent { step: visit.source.step.as_deref().map(str::to_owned), ..event });
    }
}
