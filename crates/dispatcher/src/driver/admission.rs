//! Requests to the loop, and the states of the leader in which they are rejected.

use proto::api::ApiError;
use task_engine::{Now, Rejection};

use super::Driver;
use crate::event::{Reply, not_leading, rejected};

/// The conditions under which the loop runs a request. A failed dispatcher runs none.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Runs even without the lease.
    Any,
    /// Requires the lease.
    Report,
    /// A [`Report`](Self::Report) of finished attempts.
    Outcomes,
    /// Requires the lease, and a leader that is not shutting down.
    Serving,
    /// Like [`Serving`](Self::Serving), and requires that ZooKeeper accepts writes.
    Change,
    /// A [`Change`](Self::Change) that submits this number of tasks.
    Submit(usize),
}

/// Receives the loop's state, or the reason for the rejection.
type Handler = Box<dyn FnOnce(Result<(&mut Driver, Now), ApiError>) + Send>;

/// A request that a [`Handle`](crate::Handle) sends. Its handler runs in the loop and must not block.
pub(crate) struct Event {
    pub(super) class: Class,
    handler: Handler,
}

impl Event {
    /// Creates a request that is dropped if it is rejected.
    pub(crate) fn new(class: Class, run: impl FnOnce(&mut Driver, Now) + Send + 'static) -> Self {
        let handler: Handler = Box::new(move |admitted| {
            if let Ok((driver, now)) = admitted {
                run(driver, now);
            }
        });
        Self { class, handler }
    }

    /// Creates a request whose rejection is sent to `reply`.
    pub(crate) fn with_reply<T: Send + 'static>(
        class: Class,
        reply: Reply<Result<T, ApiError>>,
        run: impl FnOnce(&mut Driver, Now, Reply<Result<T, ApiError>>) + Send + 'static,
    ) -> Self {
        let handler: Handler = Box::new(move |admitted| match admitted {
            Ok((driver, now)) => run(driver, now, reply),
            Err(error) => drop(reply.send(Err(error))),
        });
        Self { class, handler }
    }

    pub(super) fn reject(self, error: ApiError) {
        (self.handler)(Err(error));
    }
}

impl Driver {
    pub(super) fn event(&mut self, now: Now, event: Event) {
        let is_admitted = match (event.class, self.write_limit) {
            _ if self.broken => false,
            (Class::Submit(tasks), Some(limit)) => {
                self.parts.metrics.count_rejected(Rejection::Busy, tasks);
                return event.reject(rejected(limit));
            }
            (Class::Change, Some(limit)) => return event.reject(rejected(limit)),
            (Class::Any, _) => true,
            (Class::Report | Class::Outcomes, _) => self.parts.lease.holds(),
            (Class::Serving | Class::Change | Class::Submit(_), _) => {
                self.parts.lease.holds() && !self.parts.drain.is_cancelled()
            }
        };
        (event.handler)(if is_admitted { Ok((self, now)) } else { Err(not_leading(&self.parts.node)) });
    }
}
