//! Bulk requests: one slice per turn, with few enough pending commits that other calls are not delayed.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::api::{ApiError, ApiErrorKind};
use proto::bulk::{BulkDone, BulkOrder};
use proto::failures::GroupScope;
use proto::permit::Permit;
use task_engine::{Now, Unmet};

use super::Driver;
use crate::core::Bulk;
use crate::event::Reply;

/// Maximum number of pending bulk requests.
const PENDING_MAX: usize = 16;

/// Number of responses that are retained for callers that lost them and repeat their requests.
const RESPONSES_MAX: usize = 16;

/// Number of unfinished commits up to which another slice begins. Every other call waits for the commits before its own.
const COMMITS_MAX: usize = 2;

type BulkResult = Result<BulkDone, ApiError>;

/// The pending bulk requests, of which the first is in progress, and the responses to the most recent ones.
#[derive(Debug, Default)]
pub(super) struct Bulks {
    pending: VecDeque<(Bulk, Vec<Reply<BulkResult>>)>,
    responded: VecDeque<(BulkOrder, Unmet, Option<GroupScope>, BulkDone)>,
}

impl Driver {
    /// Accepts a bulk request. A duplicate of another request that is based on the same count receives that request's response.
    pub(crate) fn take_bulk(
        &mut self,
        now: Now,
        order: BulkOrder,
        unmet: Unmet,
        scope: Option<GroupScope>,
        permit: Option<Arc<Permit>>,
        reply: Reply<BulkResult>,
    ) {
        if order.expect.is_some() && order.as_of_ms.is_some() {
            let request = (&order, unmet, scope.as_ref());
            if let Some((.., done)) = self
                .bulks
                .responded
                .iter()
                .find(|(order, unmet, scope, _)| (order, *unmet, scope.as_ref()) == request)
            {
                let done = done.clone();
                return self.acknowledge(reply, Ok(done));
            }
            if let Some((_, replies)) =
                self.bulks.pending.iter_mut().find(|(bulk, _)| bulk.request() == request)
            {
                return replies.push(reply);
            }
        }
        let bulk = if self.bulks.pending.len() < PENDING_MAX {
            match scope {
                Some(scope) => Bulk::for_group(&self.core, now, order, scope),
                None => Bulk::new(&self.core, now, order, unmet),
            }
            .map(|bulk| bulk.restricted_to(permit))
        } else {
            Err(ApiError::new(
                ApiErrorKind::Full,
                "too many pending bulk requests; nothing was changed. Try again later",
            ))
        };
        match bulk {
            Ok(bulk) => self.bulks.pending.push_back((bulk, vec![reply])),
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    /// Executes the next slice, unless too many commits are pending. Returns true if another slice should follow immediately.
    pub(super) fn advance_bulk(&mut self, now: Now) -> bool {
        if self.groups.len() > COMMITS_MAX {
            return false; // The end of a commit wakes the loop.
        }
        let Some((bulk, replies)) = self.bulks.pending.front_mut() else { return false };
        if !bulk.changes() && replies.iter().all(Reply::is_closed) {
            // No caller is waiting for the count anymore.
            self.bulks.pending.pop_front();
        } else if let Some(result) = self.core.advance(now, bulk)
            && let Some((bulk, replies)) = self.bulks.pending.pop_front()
        {
            if let Ok(done) = &result
                && bulk.changes()
            {
                self.bulks.responded.truncate(RESPONSES_MAX - 1);
                let (order, unmet, scope) = bulk.request();
                self.bulks.responded.push_front((order.clone(), unmet, scope.cloned(), done.clone()));
            }
            for reply in replies {
                self.acknowledge(reply, result.clone());
            }
        }
        !self.bulks.pending.is_empty()
    }

    /// Aborts all bulk requests, because this leader can make no further changes. `why` is the beginning of the error message.
    pub(super) fn abort_bulks(&mut self, why: &str) {
        for (bulk, replies) in self.bulks.pending.drain(..) {
            let error = ApiError::new(ApiErrorKind::Unknown, format!("{why}: {}", bulk.broken_off()));
            for reply in replies {
                let _ = reply.send(Err(error.clone())); // The caller may have timed out.
            }
        }
    }
}
