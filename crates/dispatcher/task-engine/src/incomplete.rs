//! Responses that still lack separately stored payloads or results.

use coord::log::BodyRef;

/// A response, and the bodies that belong at the positions `P` in it.
#[derive(Debug, Default)]
pub struct Incomplete<T, P> {
    /// The response without the bodies.
    pub response: T,
    /// The bodies to read, each with its position in the response.
    pub bodies: Vec<(P, BodyRef)>,
}

/// A position in a [`SyncResponse`]: the index of a start, and the index of an input or `None` for the payload.
pub type InStart = (usize, Option<usize>);

/// A position in a [`TaskView`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InView {
    /// The task's payload.
    Payload,
    /// The task's result.
    Result,
}
