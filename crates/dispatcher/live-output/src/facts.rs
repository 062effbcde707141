//! The parts of task records on which buffers and readers depend.

use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use placement::Now;
use proto::job::JobName;
use proto::output::{OutputAccess, OutputSizes};
use proto::task::{Attempt, AttemptEnd, TaskState};
use proto::{AttemptId, Incarnation, NodeId, TaskId};
use task_store::Task;

/// Time after an attempt's end for which the rest of its output is awaited.
const REST_TIMEOUT: Duration = Duration::from_secs(5);

/// Time after the start of a term for which workers may still resend the output of ended attempts.
const RESEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which a worker retains the output of an ended attempt.
pub(crate) const WORKER_RETENTION: Duration = Duration::from_secs(60);

/// The times from which the deadlines of awaited output are derived.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timing {
    pub(crate) at: Instant,
    pub(crate) wall_ms: u64,
    pub(crate) term_began: Instant,
}

impl Timing {
    pub(crate) const fn new(now: Now, term_began: Instant) -> Self {
        Self { at: now.at, wall_ms: now.wall_ms, term_began }
    }

    /// Returns true if a time in Unix milliseconds lies before the start of the term.
    pub(crate) fn precedes_term(self, at_ms: u64) -> bool {
        let age = Duration::from_millis(self.wall_ms.saturating_sub(at_ms));
        age > self.at.since(self.term_began)
    }

    /// Returns the time until which the output of an attempt that ended at `ended_ms` can still arrive.
    fn due(self, ended_ms: u64) -> Instant {
        let age = Duration::from_millis(self.wall_ms.saturating_sub(ended_ms));
        let due = self.at + REST_TIMEOUT.saturating_sub(age);
        if age < WORKER_RETENTION { due.max(self.term_began + RESEND_TIMEOUT) } else { due }
    }
}

/// The end of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    /// The final sizes, or `None` if the attempt was lost with its worker.
    pub(crate) sizes: Option<OutputSizes>,
    /// The time of the end, in Unix milliseconds.
    pub(crate) at_ms: u64,
    /// The time from which missing bytes are a gap.
    pub(crate) due: Instant,
    pub(crate) is_failure: bool,
}

impl End {
    /// Returns the end of an attempt, or `None` while it runs.
    pub(crate) fn of(attempt: &Attempt, timing: Timing) -> Option<Self> {
        let end = attempt.end.as_ref()?;
        let at_ms = attempt.ended_ms.unwrap_or(attempt.assigned_ms);
        Some(Self {
            sizes: task_store::output_sizes(attempt),
            at_ms,
            due: timing.due(at_ms),
            is_failure: !end.is_success() && *end != AttemptEnd::Cancelled,
        })
    }

    /// Returns the end of an attempt whose record no longer exists.
    pub(crate) const fn unknown(timing: Timing) -> Self {
        Self { sizes: None, at_ms: timing.wall_ms, due: timing.at, is_failure: true }
    }
}

/// The proof that an attempt belongs to a worker's session, with the properties of its task.
#[derive(Clone, Debug)]
pub struct Admission {
    pub(crate) attempt: AttemptId,
    pub(crate) worker: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) kind: Arc<str>,
    /// The task's time of submission, which distinguishes tasks that reuse an ID.
    pub(crate) submitted_ms: u64,
    pub(crate) assigned_ms: u64,
    /// Whether the task belongs to neither a schedule nor a run.
    pub(crate) is_standalone: bool,
    /// Whether the attempt began under an earlier leader, which may have archived any part of its log.
    pub(crate) is_inherited: bool,
    /// The runs whose streams include this attempt's.
    pub(crate) ancestors: Box<[TaskId]>,
    pub(crate) end: Option<End>,
}

/// An attempt that has started on a worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Started {
    pub(crate) number: u32,
    pub(crate) assigned_ms: u64,
    /// Whether an earlier attempt of the task has started, or may have.
    pub(crate) is_repeat: bool,
    /// The highest earlier attempt that may have run although the record has dropped it, or 0.
    pub(crate) last_unrecorded: u32,
    pub(crate) end: Option<End>,
}

/// A task whose attempts can write to a stream.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) id: TaskId,
    pub(crate) submitted_ms: u64,
    pub(crate) step: Option<Box<str>>,
    pub(crate) attempts: Box<[Started]>,
}

impl Source {
    pub(crate) fn of(task: &Task, timing: Timing) -> Self {
        let recorded = if task.runs_handler() { &task.attempts[..] } else { &[] };
        let has_dropped = task.has_dropped_attempts();
        let mut attempts = Vec::with_capacity(recorded.len());
        let mut previous = 0_u32;
        let mut last_unrecorded = 0;
        for attempt in recorded {
            if has_dropped && attempt.number > previous.saturating_add(1) {
                last_unrecorded = attempt.number - 1;
            }
            previous = attempt.number;
            if !task.never_started(attempt.number) {
                attempts.push(Started {
                    number: attempt.number,
                    assigned_ms: attempt.assigned_ms,
                    is_repeat: !attempts.is_empty() || last_unrecorded > 0,
                    last_unrecorded,
                    end: End::of(attempt, timing),
                });
            }
        }
        Self {
            id: task.id(),
            submitted_ms: task.submitted_ms,
            step: task.step_of().map(|of| of.step.as_str().into()),
            attempts: attempts.into(),
        }
    }

    /// Returns true if the attempts so far have ended, and cause no event.
    pub(crate) fn is_silent(&self) -> bool {
        self.attempts.iter().all(|attempt| {
            let sizes = attempt.end.and_then(|end| end.sizes);
            !attempt.is_repeat && sizes.is_some_and(|sizes| sizes.stream_bytes == 0)
        })
    }
}

/// A task that readers follow.
#[derive(Clone, Debug)]
pub(crate) struct Root {
    pub(crate) source: Source,
    pub(crate) is_run: bool,
    pub(crate) state: TaskState,
    pub(crate) owner: Option<Box<str>>,
    pub(crate) job: Option<JobName>,
}

impl Root {
    pub(crate) fn of(task: &Task, timing: Timing) -> Self {
        Self {
            source: Source::of(task, timing),
            is_run: task.run.is_some(),
            state: task.state(),
            owner: task.spec.owner.clone(),
            job: OutputAccess::job_of(&task.spec).cloned(),
        }
    }
}

/// A step of a followed run, or of one of its descendants.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) source: Source,
    /// The step's position in the order of submission, which identifies it in cursors.
    pub(crate) order: u64,
    pub(crate) outcome: Option<Outcome>,
}

/// The point at which a step has finished.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    /// See [`Task::outcome_order`].
    pub(crate) position: u64,
    pub(crate) at_ms: u64,
}

impl Step {
    pub(crate) fn of(task: &Task, timing: Timing) -> Self {
        let outcome = task.finished_ms.map(|at_ms| Outcome { position: task.outcome_order(), at_ms });
        Self { source: Source::of(task, timing), order: task.order(), outcome }
    }

    /// Returns true if readers have to visit the step. A job's step that an earlier release has finished has
    /// no position, and no stream either.
    pub(crate) fn is_relevant(&self) -> bool {
        match self.outcome {
            Some(outcome) => outcome.position > 0 && !self.source.is_silent(),
            None => !self.source.is_silent(),
        }
    }
}
