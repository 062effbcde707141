//! Turns a feed and the buffers into the events after a cursor.
//!
//! The finished steps of a run are read in the order of their outcomes, so one number in the cursor covers
//! all that are done. Unfinished steps follow, and occupy the cursor's window only once they have an event.

mod attempts;

use clock::Instant;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::output::{EventKind, StreamEvent, StreamPage};
use proto::task::{TaskState, TaskView};
use task_store::Task;

use self::attempts::{Progress, Visit};
use crate::buffers::Buffers;
use crate::cursor::{Cursor, WINDOW_MAX};
use crate::facts::{Outcome, Root, Source, Step, Timing};
use crate::feed::{Feed, Finished};

/// Size from which no event is added to a page, in bytes.
pub const PAGE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of events in a page.
const PAGE_EVENTS_MAX: usize = 64;

/// Size that is charged for an event besides its strings, in bytes.
const EVENT_BYTES: usize = 128;

/// The reason why a reader has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The page ends with `end`.
    Ended,
    /// The task is not followed yet, or some of its steps have not been reported.
    Loading,
    /// The page has no room for the next event.
    Full,
    /// The next event needs a change of the task, or a write, or this time to pass.
    Waiting(Option<Instant>),
}

/// The inputs of one read.
#[derive(Clone, Copy)]
struct Scope<'a> {
    now: Instant,
    buffers: &'a Buffers,
    bytes_max: usize,
}

/// The position and the page of one reader, during one request.
#[derive(Debug)]
pub struct Reader {
    id: TaskId,
    cursor: Cursor,
    /// The cursor of the request. It stays encoded, which needs a fraction of the memory.
    initial: String,
    events: Vec<StreamEvent>,
    bytes: usize,
}

impl Reader {
    /// Creates a reader that continues after a cursor.
    ///
    /// # Errors
    /// The cursor is malformed, or belongs to another task.
    pub fn new(id: TaskId, after: Option<&str>) -> Result<Self, ApiError> {
        let cursor = after.map_or_else(|| Some(Cursor::default()), |text| Cursor::decode(id, text));
        let cursor = cursor.ok_or_else(|| {
            let message =
                format!("invalid cursor: expected the cursor of an event in the stream of task {id}");
            ApiError::new(ApiErrorKind::Invalid, message)
        })?;
        Ok(Self { id, initial: cursor.encode(id), cursor, events: Vec::new(), bytes: 0 })
    }

    /// Returns the ID of the task that is read.
    pub const fn id(&self) -> TaskId {
        self.id
    }

    /// Returns the approximate size of the page, in bytes. It is zero only if the page has no events.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.events.last().is_some_and(|event| event.kind == EventKind::End)
    }

    /// Returns the page for the reader with this index, or `None` if the reader has not advanced.
    pub fn into_page(self, reader: u32) -> Option<StreamPage> {
        let known = self.events.last().map_or(&self.initial, |last| &last.cursor);
        let cursor = Some(self.cursor.encode(self.id)).filter(|cursor| cursor != known);
        let has_advanced = cursor.is_some() || !self.events.is_empty();
        has_advanced.then_some(StreamPage { reader, events: self.events, cursor, error: None })
    }

    /// Finishes the stream of a task of which only the final state is known.
    pub fn read_purged(&mut self, state: TaskState) {
        if !self.cursor.is_drained {
            self.cursor.is_drained = true;
            self.push(event(EventKind::Gap, self.id));
        }
        self.push(StreamEvent { state: Some(state), ..event(EventKind::End, self.id) });
    }

    pub(crate) fn read(
        &mut self,
        now: Instant,
        feed: &Feed,
        buffers: &Buffers,
        bytes_max: usize,
    ) -> Result<Status, ApiError> {
        let Root { source, is_run, state, .. } = &feed.root;
        self.bind(source)?;
        let scope = Scope { now, buffers, bytes_max };
        self.cursor.is_drained = false;
        let progress =
            if *is_run { self.read_run(scope, feed) } else { self.read_attempts(scope, Visit::root(source)) };
        Ok(match progress {
            Progress::Full => Status::Full,
            Progress::Waiting(due) => Status::Waiting(due),
            Progress::Done if !state.is_final() => Status::Waiting(None),
            Progress::Done if self.is_full(scope) => Status::Full,
            Progress::Done => {
                self.cursor.is_drained = true;
                let step = source.step.as_deref().map(str::to_owned);
                self.push(StreamEvent { state: Some(*state), step, ..event(EventKind::End, self.id) });
                Status::Ended
            }
        })
    }

    /// Ties the cursor to the task, so that it is not applied to a later one with the same ID.
    fn bind(&mut self, source: &Source) -> Result<(), ApiError> {
        if ![0, source.submitted_ms].contains(&self.cursor.submitted_ms) {
            let message =
                format!("the cursor belongs to an earlier task with the ID {}, which was purged", self.id);
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        self.cursor.submitted_ms = source.submitted_ms;
        Ok(())
    }

    fn read_run(&mut self, scope: Scope<'_>, feed: &Feed) -> Progress {
        // Such steps have finished without further events, or are covered by the gap of purged steps.
        self.cursor.window.retain(|order, _| feed.step(*order).is_some());
        for (position, finished) in feed.finished_from(self.cursor.finished_from) {
            match finished {
                Finished::Purged(_) if self.is_full(scope) => return Progress::Full,
                Finished::Purged(run) => {
                    self.cursor.finished_from = position + 1;
                    self.push(event(EventKind::Gap, run));
                }
                Finished::Step(order) => {
                    let Some(step) = feed.step(order) else { continue };
                    match self.read_attempts(scope, Visit { has_reserved_place: true, ..Visit::step(step) }) {
                        Progress::Done => {}
                        Progress::Full => return Progress::Full,
                        waiting => return waiting.and(self.read_concurrent(scope, feed, step.outcome)),
                    }
                    self.cursor.window.remove(&order);
                    self.cursor.finished_from = position + 1;
                }
            }
        }
        self.read_concurrent(scope, feed, None)
    }

    /// Reads the steps that are not next in the order of outcomes. If the text of the `awaited` step is
    /// incomplete, only attempts that began before its outcome can be read.
    fn read_concurrent(&mut self, scope: Scope<'_>, feed: &Feed, awaited: Option<Outcome>) -> Progress {
        let finished =
            awaited.into_iter().flat_map(|it| feed.finished_from(it.position + 1).take(WINDOW_MAX));
        let finished = finished.filter_map(|(_, finished)| match finished {
            Finished::Step(order) => feed.step(order),
            Finished::Purged(_) => None,
        });
        let is_concurrent = |step: &&Step| awaited.is_none_or(|outcome| step.order < outcome.position);
        let assigned_before_ms = awaited.map_or(u64::MAX, |outcome| outcome.at_ms);
        let mut progress = Progress::Done;
        for step in finished.chain(feed.unfinished_after(self.cursor.last_step)).filter(is_concurrent) {
            progress =
                progress.and(self.read_attempts(scope, Visit { assigned_before_ms, ..Visit::step(step) }));
            if progress == Progress::Full {
                break;
            }
        }
        progress
    }

    const fn is_full(&self, scope: Scope<'_>) -> bool {
        self.events.len() >= PAGE_EVENTS_MAX || self.bytes >= scope.bytes_max
    }

    /// Adds an event with the current cursor.
    fn push(&mut self, event: StreamEvent) {
        let cursor = self.cursor.encode(self.id);
        self.bytes +=
            EVENT_BYTES + cursor.len() + event.text.len() + event.step.as_ref().map_or(0, String::len);
        self.events.push(StreamEvent { cursor, ..event });
    }
}

const fn event(kind: EventKind, task: TaskId) -> StreamEvent {
    StreamEvent {
        kind,
        cursor: String::new(),
        task,
        attempt: 0,
        step: None,
        text: String::new(),
        missing_bytes: None,
        state: None,
    }
}

/// Returns the rest of the stream of an archived task: the gaps that its record shows, and `end`. The caller
/// checks the access. `reader` is the index for the page.
pub fn archived_stream(task: TaskView, reader: u32, after: Option<&str>) -> StreamPage {
    let task = Task::from_archive(task);
    let read = Reader::new(task.id(), after).and_then(|mut reader| {
        let root = Root::of(&task, Timing { wall_ms: u64::MAX, ..Timing::default() });
        if root.is_run {
            reader.bind(&root.source)?;
            reader.read_purged(root.state);
        } else {
            let now = Instant::default();
            reader.read(now, &Feed::new(root, now), &Buffers::new(0), PAGE_BYTES_MAX)?;
        }
        Ok(reader)
    });
    let empty = StreamPage { reader, ..StreamPage::default() };
    match read {
        Ok(read) => read.into_page(reader).unwrap_or(empty),
        Err(error) => StreamPage { error: Some(error), ..empty },
    }
}
