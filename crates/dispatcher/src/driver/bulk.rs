//! Bulk requests: one slice per turn, with few enough pending commits that other calls are not delayed.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::bulk::{BulkDone, BulkOrder};
use proto::failures::GroupScope;
use proto::permit::Permit;
use task_engine::{Now, Unmet};
use task_spec::search::Matcher;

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

/// The parameters of a bulk request, by which a repeated request is recognized.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BulkRequest {
    pub(crate) order: BulkOrder,
    pub(crate) unmet: Unmet,
    /// The failure group to which the request is restricted.
    pub(crate) scope: Option<GroupScope>,
    /// The search to which the request is restricted.
    pub(crate) matcher: Option<Box<Matcher>>,
}

impl BulkRequest {
    pub(crate) const fn new(order: BulkOrder, unmet: Unmet) -> Self {
        Self { order, unmet, scope: None, matcher: None }
    }
}

/// The pending bulk requests, of which the first is in progress, and the responses to the most recent ones.
#[derive(Debug, Default)]
pub(super) struct Bulks {
    pending: VecDeque<(BulkRequest, Bulk, Vec<Reply<BulkResult>>)>,
    responded: VecDeque<(BulkRequest, BulkDone)>,
}

impl Driver {
    /// Accepts a bulk request. A duplicate of another request that is based on the same count receives that request's response.
    /// `selected` has the tasks that the request's search has found.
    pub(crate) fn take_bulk(
        &mut self,
        now: Now,
        request: BulkRequest,
        selected: Option<Vec<TaskId>>,
        permit: Option<Arc<Permit>>,
        reply: Reply<BulkResult>,
    ) {
        if request.order.expect.is_some() && request.order.as_of_ms.is_some() {
            if let Some((_, done)) = self.bulks.responded.iter().find(|(earlier, _)| *earlier == request) {
                let done = done.clone();
                return self.acknowledge(reply, Ok(done));
            }
            if let Some((.., replies)) =
                self.bulks.pending.iter_mut().find(|(earlier, ..)| *earlier == request)
            {
                return replies.push(reply);
            }
        }
        let bulk = if self.bulks.pending.len() < PENDING_MAX {
            match request.scope.clone() {
                Some(scope) => Bulk::for_group(&self.core, now, request.order.clone(), scope),
                None => Bulk::new(&self.core, now, request.order.clone(), request.unmet),
            }
            .map(|bulk| bulk.among(selected, request.matcher.clone()).restricted_to(permit))
        } else {
            Err(ApiError::new(
                ApiErrorKind::Full,
                "too many pending bulk requests; nothing was changed. Try again later",
            ))
        };
        match bulk {
            Ok(bulk) => self.bulks.pending.push_back((request, bulk, vec![reply])),
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    /// Executes the next slice, unless too many commits are pending. Returns true if another slice should follow immediately.
    pub(super) fn advance_bulk(&mut self, now: Now) -> bool {
        if self.groups.len() > COMMITS_MAX {
            return false; // The end of a commit wakes the loop.
        }
        let Some((_, bulk, replies)) = self.bulks.pending.front_mut() else { return false };
        if !bulk.changes() && replies.iter().all(Reply::is_closed) {
            // No caller is waiting for the count anymore.
            self.bulks.pending.pop_front();
        } else if let Some(result) = self.core.advance(now, bulk)
            && let Some((request, bulk, replies)) = self.bulks.pending.pop_front()
        {
            if let Ok(done) = &result
                && bulk.changes()
            {
                self.bulks.responded.truncate(RESPONSES_MAX - 1);
                self.bulks.responded.push_front((request, done.clone()));
            }
            for reply in replies {
                self.acknowledge(reply, result.clone());
            }
        }
        !self.bulks.pending.is_empty()
    }

    /// Aborts all bulk requests, because this leader can make no further changes. `why` is the beginning of the error message.
    pub(super) fn abort_bulks(&mut self, why: &str) {
        for (_, bulk, replies) in self.bulks.pending.drain(..) {
            let error = ApiError::new(ApiErrorKind::Unknown, format!("{why}: {}", bulk.broken_off()));
            for reply in replies {
                let _ = reply.send(Err(error.clone())); // The caller may have timed out.
            }
        }
    }
}
