//! A task database with a tracker and a hub, which a test changes as the engine would.

use std::time::Duration;

use attempts::{Attempts, WorkerId};
use clock::Instant;
use placement::Now;
use proto::api::ApiError;
use proto::output::{Channel, EventKind, OutputAccess, Piece, StreamEvent, StreamPage};
use proto::task::{Attempt, AttemptEnd, TaskSpec, TaskState};
use proto::worker::Session;
use proto::{AttemptId, ClusterId, Epoch, FencingToken, Grant, Incarnation, TaskId};
use task_store::{Database, Retention, Task, Transition};

use crate::{Absent, BYTES_MAX, Hub, Log, PAGE_BYTES_MAX, Reader, Tracker, Written};

pub(super) const SUCCESS: AttemptEnd = AttemptEnd::Exited { code: 0 };

pub(super) fn failure() -> AttemptEnd {
    AttemptEnd::Failed { message: "broken".to_owned() }
}

/// Returns the end of an attempt whose worker has disappeared.
pub(super) fn loss() -> AttemptEnd {
    AttemptEnd::Lost { reason: "the lease has expired".to_owned() }
}

pub(super) fn worker(principal: &str) -> WorkerId {
    WorkerId::new(&Session { id: Incarnation::from_u128(1), principal: Some(principal.into()) }, "w").unwrap()
}

pub(super) fn piece(attempt: AttemptId, channel: Channel, offset: u64, text: &str) -> Piece {
    Piece { attempt, channel, offset, text: text.to_owned(), oldest: false }
}

pub(super) fn spec(kind: &str) -> TaskSpec {
    let mut spec = TaskSpec::new(kind, Vec::new());
    spec.rules.get_or_insert_default().worker = true;
    spec.owner = Some("token:shop".into());
    spec
}

/// Describes events, for example as `a#1 a:text a?4 a? end=failed`.
pub(super) fn describe(events: &[StreamEvent]) -> String {
    let events = events.iter().map(|event| {
        let step = event.step.as_deref().unwrap_or_default();
        match event.kind {
            EventKind::Attempt => format!("{step}#{}", event.attempt),
            EventKind::Text => format!("{step}:{}", event.text),
            EventKind::Gap => {
                format!("{step}?{}", event.missing_bytes.map_or(String::new(), |it| it.to_string()))
            }
            _ => format!("end={}", event.state.unwrap()),
        }
    });
    Vec::from_iter(events).join(" ")
}

/// A client that follows a stream.
pub(super) struct Follower {
    pub(super) id: TaskId,
    pub(super) cursor: Option<String>,
}

impl Follower {
    pub(super) const fn of(id: TaskId) -> Self {
        Self { id, cursor: None }
    }

    /// Moves past a page, and returns its events.
    pub(super) fn consume(&mut self, page: StreamPage) -> Vec<StreamEvent> {
        let last = page.events.last().map(|event| event.cursor.clone());
        self.cursor = page.cursor.or(last).or(self.cursor.take());
        page.events
    }

    pub(super) fn events(&mut self, world: &mut World) -> Vec<StreamEvent> {
        let page = world.poll(self, PAGE_BYTES_MAX).unwrap();
        self.consume(page)
    }

    pub(super) fn read(&mut self, world: &mut World) -> String {
        describe(&self.events(world))
    }
}

pub(super) struct World {
    pub(super) db: Database,
    pub(super) hub: Hub,
    pub(super) worker: WorkerId,
    pub(super) access: OutputAccess,
    tracker: Tracker,
    archives: bool,
    ms: u64,
    submitted: u128,
}

impl World {
    pub(super) fn new() -> Self {
        Self::with(BYTES_MAX, false)
    }

    /// Starts a leader whose term began long ago.
    pub(super) fn with(bytes_max: usize, archives: bool) -> Self {
        let mut world = Self {
            db: Database::default(),
            hub: Hub::new(bytes_max),
            worker: worker("token:shop"),
            access: OutputAccess::all(),
            tracker: Tracker::new(Instant::default()),
            archives,
            ms: 0,
            submitted: 0,
        };
        world.hub.begin_term(archives);
        world.db.store_final_states(true);
        world.pass(100_000);
        world
    }

    pub(super) fn now(&self) -> Now {
        Now { at: Instant::default() + Duration::from_millis(self.ms), wall_ms: self.ms }
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.ms += ms;
        self.db.set_wall(self.ms);
        self.tracker.expire(self.now().at);
        self.commit();
    }

    pub(super) fn commit(&mut self) {
        let now = self.now();
        self.tracker.observe(&self.db, now);
        self.db.take_changes();
        self.tracker.take_updates().into_iter().for_each(|update| self.hub.apply(now.at, update));
    }

    pub(super) fn fail_over(&mut self) {
        self.hub.end_term();
        self.hub.begin_term(self.archives);
        self.tracker = Tracker::new(self.now().at);
    }

    pub(super) fn insert(&mut self, id: TaskId, spec: TaskSpec) {
        self.db.insert(Task::new(id, spec, None, self.ms));
        if self.db.get(id).unwrap().run.is_some() {
            self.db.change(id, |run| run.transition(Transition::Start));
        }
        self.pass(1);
    }

    pub(super) fn submit(&mut self, spec: TaskSpec) -> TaskId {
        self.submitted += 1;
        // Descending, so that the order of IDs differs from the order of submission.
        let id = TaskId::from_u128((1_000_000 - self.submitted) << 64);
        self.insert(id, spec);
        id
    }

    /// Submits a workflow, which is a child if it has a parent.
    pub(super) fn workflow(&mut self, parent: Option<TaskId>) -> TaskId {
        let mut spec = parent.map_or_else(|| spec("chat"), |parent| step_spec(parent, "child"));
        spec.rules.get_or_insert_default().workflow = true;
        self.submit(spec)
    }

    pub(super) fn step(&mut self, run: TaskId, name: &str) -> TaskId {
        self.submit(step_spec(run, name))
    }

    pub(super) fn start(&mut self, id: TaskId) -> AttemptId {
        let number = self.db.get(id).unwrap().attempt_count + 1;
        let attempt = Attempt {
            number,
            node: self.worker.name.clone(),
            incarnation: self.worker.incarnation,
            token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(1) },
            grant: Grant(1),
            assigned_ms: self.ms,
            started_ms: None,
            ended_ms: None,
            end: None,
            leftovers: None,
            usage: None,
            output: None,
        };
        self.db.change(id, |task| {
            task.transition(Transition::Start);
            task.push_attempt(attempt);
        });
        self.pass(1);
        AttemptId { task: id, number }
    }

    /// Submits and starts a task.
    pub(super) fn run(&mut self, kind: &str) -> AttemptId {
        let id = self.submit(spec(kind));
        self.start(id)
    }

    /// Submits and starts a step that writes `text`.
    pub(super) fn run_step(&mut self, run: TaskId, name: &str, text: &str) -> AttemptId {
        let id = self.step(run, name);
        let attempt = self.start(id);
        if !text.is_empty() {
            self.stream(attempt, 0, text);
        }
        attempt
    }

    /// Ends an attempt with these sizes. A success finishes the task, and any other end queues it.
    pub(super) fn end(&mut self, attempt: AttemptId, end: AttemptEnd, log_bytes: u64, stream_bytes: u64) {
        if let Some(sizes) = proto::output::sizes(log_bytes, stream_bytes) {
            self.db.note_output(attempt, sizes);
        }
        let ms = self.ms;
        self.db.change(attempt.task, |task| {
            task.transition(if end == SUCCESS {
                Transition::Finish(TaskState::Succeeded, ms)
            } else {
                Transition::Queue
            });
            task.end_attempt(attempt.number, end, ms);
        });
        self.pass(1);
    }

    pub(super) fn finish(&mut self, id: TaskId, state: TaskState) {
        let ms = self.ms;
        self.db.change(id, |task| task.finish(state, ms));
        self.pass(1);
    }

    /// Purges every finished task that no run holds.
    pub(super) fn purge(&mut self) -> Vec<TaskId> {
        let retention = Retention { age: Duration::ZERO, failed_age: Duration::ZERO, ..Retention::default() };
        let purged = self.db.expire(&retention, self.ms, usize::MAX);
        self.commit();
        purged.iter().map(Task::id).collect()
    }

    pub(super) fn send(&mut self, piece: &Piece) -> Option<u64> {
        let now = self.now();
        match self.hub.write(&self.worker, piece) {
            Written::Next(next) => next,
            Written::NeedsAdmission => {
                let admission =
                    self.tracker.admit(&self.db, &Attempts::default(), now, &self.worker, piece.attempt);
                self.hub.write_admitted(now.at, &admission?, piece)
            }
        }
    }

    pub(super) fn stream(&mut self, attempt: AttemptId, offset: u64, text: &str) -> Option<u64> {
        self.send(&piece(attempt, Channel::Stream, offset, text))
    }

    pub(super) fn log(&mut self, attempt: AttemptId, offset: u64, text: &str) -> Option<u64> {
        self.send(&piece(attempt, Channel::Log, offset, text))
    }

    pub(super) fn read_log(&self, attempt: AttemptId, offset: u64) -> Log {
        let task = self.db.get(attempt.task).unwrap();
        let query = self.tracker.log_query(self.now(), task, task.attempt(attempt.number).unwrap());
        self.hub.read_log(self.now().at, &query, offset, usize::MAX)
    }

    /// Returns a follower's next page, without moving the follower.
    pub(super) fn poll(&mut self, follower: &Follower, bytes_max: usize) -> Result<StreamPage, ApiError> {
        let now = self.now();
        let mut reader = Reader::new(follower.id, follower.cursor.as_deref())?;
        if self.hub.demand(now.at, follower.id).is_some() {
            match self.tracker.follow(&self.db, now, follower.id, &self.access) {
                Ok(()) => while self.tracker.scan(&self.db, now) {},
                Err(Absent::Purged(state)) => reader.read_purged(state),
                Err(Absent::Rejected(error)) => return Err(error),
            }
            self.commit();
        }
        self.hub.read(now.at, &mut reader, &self.access, bytes_max)?;
        Ok(reader.into_page(0).unwrap_or_default())
    }
}

fn step_spec(run: TaskId, name: &str) -> TaskSpec {
    let mut of = proto::job::step_of(run, None, name.to_owned());
    of.workflow = Some("chat".into());
    let mut spec = spec("chat.step");
    spec.rules.get_or_insert_default().step = Some(Box::new(of));
    spec
}
