//! Serves the change feed: readers and followers receive the events of a turn after its commit.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::change::Changes;
use task_engine::Now;

use super::Driver;
use crate::changes::Place;
use crate::event::{Reply, not_leading};

/// Maximum number of changes in one response. Formatting them blocks the leader for a few milliseconds.
const RESPONSE_CHANGES_MAX: usize = 1_000;

impl Driver {
    /// Publishes committed events, and responds to the followers that wait for them.
    pub(super) fn publish_feed(&mut self, now: Now) {
        if let Some((place, woken)) = self.journal.show(now.at) {
            self.respond_to_followers(place, woken);
        }
    }

    /// Responds to the followers whose timeouts have expired.
    pub(super) fn expire_followers(&mut self, now: Now) {
        let (place, over) = self.journal.expire(now.at);
        self.respond_to_followers(place, over);
    }

    /// Notifies all followers that this term has ended, so that they retry with the next leader.
    pub(super) fn dismiss_followers(&mut self) {
        for reply in self.journal.close() {
            let _ = reply.send(Err(not_leading(&self.parts.node)));
        }
    }

    fn respond_to_followers(&mut self, place: Place, followers: Vec<Reply<Result<Changes, ApiError>>>) {
        if followers.is_empty() {
            return;
        }
        // All of these followers have read everything before this position.
        let changes = self.changes(place);
        for reply in followers {
            let _ = reply.send(Ok(changes.clone())); // The caller may have timed out.
        }
    }

    pub(crate) fn follow(
        &mut self,
        now: Now,
        after: Option<&str>,
        timeout: Duration,
        reply: Reply<Result<Changes, ApiError>>,
    ) {
        let response = match self.journal.place(after) {
            Ok(place) if place.reset || timeout.is_zero() || self.journal.has(place) => {
                Ok(self.changes(place))
            }
            Ok(_) => match self.journal.follow(now.at + timeout, reply, Reply::is_closed) {
                Ok(()) => return,
                Err(reply) => {
                    let error = ApiError::new(
                        ApiErrorKind::Full,
                        "too many clients are waiting for events; try again later",
                    );
                    let _ = reply.send(Err(error));
                    return;
                }
            },
            Err(error) => Err(error),
        };
        let _ = reply.send(response); // The caller may have timed out.
    }

    /// Formats the changes from a position onward.
    fn changes(&mut self, place: Place) -> Changes {
        let entries = self.journal.from(place).take(RESPONSE_CHANGES_MAX);
        let changes: Vec<_> = entries
            .map(|(number, entry)| self.core.change(self.journal.id(number), entry, &self.parts.node))
            .collect();
        let last = place.from.saturating_sub(1) + changes.len() as u64;
        self.journal.was_read(last);
        Changes { changes, next: self.journal.id(last), reset: place.reset }
    }
}
