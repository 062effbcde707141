//! Decides which of a target's notices to send, and when.
//!
//! If the receiver rejects the content of a message, the next messages have no output and half as many notices. A notice that is
//! rejected on its own is set aside, so that it does not block later ones, and is retried occasionally until it is dropped.
//! Notices for deferred mail recipients have a timer of their own, so their failures delay no other notice.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::{Backoff, Instant, WallMs};
use ordered::OrderByKey as _;
use proto::notify::{Event, Notice};

use crate::alert;
use crate::config::is_success;
use crate::message::chat_capacity;
use crate::target::{Method, Target};
use crate::template::Template;

/// The delays after failures. Their maximum is also the longest delay after a receiver has recovered.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// The longest `Retry-After` that is honored.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// The time between two attempts to send a rejected notice.
const REJECTED_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// The time between two attempts to reach deferred recipients.
const DEFERRED_INTERVAL: Duration = Duration::from_secs(30);
/// The time after which a rejected or deferred notice is dropped. It gives operators a day to fix the receiver.
const REJECTED_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The approximate maximum size of a message, in bytes. It is below the default limit of common web servers, 1 MiB.
const MESSAGE_BYTES_MAX: usize = 512 * 1024;
/// The size of a notice in a message without its subject, reason and output, in bytes.
const NOTICE_BYTES: usize = 400;

/// The reason that a delivery failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Any other message would have failed too. Contains the delay that the receiver requested.
    Unavailable(Option<Duration>),
    /// The receiver rejected the content of the message.
    Rejected,
}

/// The next action of a sender.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Idle,
    Send(Batch),
    /// Acknowledge notices that a ping must not report.
    Skip(Vec<Notice>),
    /// Acknowledge notices that the receiver keeps rejecting.
    Drop(Vec<Notice>),
}

/// The notices of one message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) notices: Vec<Notice>,
    /// Whether no other notice is ready to be sent.
    is_last: bool,
}

impl Batch {
    /// Returns the recipients to which the message is restricted, if others have already received it.
    pub(crate) fn deferred(&self) -> &[u32] {
        self.notices.first().map_or(&[], |notice| &notice.deferred)
    }
}

/// The times of the first and the latest rejection of a notice.
#[derive(Clone, Copy, Debug)]
struct Rejection {
    first: Instant,
    latest: Instant,
}

/// The rules by which a ping skips notices.
#[derive(Debug)]
struct Ping {
    events: BTreeSet<Event>,
    success_age_max: Duration,
}

/// The delivery state of one target.
#[derive(Debug)]
pub(crate) struct Outbox {
    interval: Duration,
    ping: Option<Ping>,
    not_before: Instant,
    /// The number of consecutive failures.
    failures: u32,
    /// The maximum number of notices in a message, which then has no output. Set from a rejection until the backlog is delivered.
    limit: Option<usize>,
    /// The notices that are set aside, by ID.
    rejected: BTreeMap<u64, Rejection>,
    /// Whether messages are short, so that only a few notices can be named in each.
    is_chat: bool,
    is_per_event: bool,
    /// Whether the latest notice with each key determines the state of an alert.
    has_keys: bool,
    /// The deferred recipients that were last tried, and the earliest time for the next attempt.
    deferred: (Vec<u32>, Instant),
    /// The time since which this sender has known each deferred notice, by ID. The event itself can be much older.
    deferred_since: BTreeMap<u64, Instant>,
}

impl Outbox {
    pub(crate) fn new(target: &Target) -> Self {
        let ping = matches!(target.method, Method::Ping(_)).then(|| Ping {
            events: target.events.clone(),
            success_age_max: Duration::from_millis(target.route.late_after_ms) + target.interval,
        });
        let (not_before, rejected) = (Instant::default(), BTreeMap::new());
        Self {
            interval: target.interval,
            ping,
            not_before,
            failures: 0,
            limit: None,
            is_chat: matches!(target.method, Method::Slack(_)) || target.template().is_some(),
            is_per_event: target.template().is_some_and(Template::is_per_event),
            has_keys: target.template().is_some_and(Template::has_key),
            deferred: Default::default(),
            deferred_since: BTreeMap::new(),
            rejected,
        }
    }

    /// Returns the earliest time for calling [`next`](Self::next).
    pub(crate) const fn not_before(&self) -> Instant {
        self.not_before
    }

    /// Returns whether a notice is set aside.
    pub(crate) fn has_rejected(&self) -> bool {
        !self.rejected.is_empty()
    }

    /// Returns the next action for the undelivered `notices`, which are sorted from oldest to newest.
    pub(crate) fn next(&mut self, notices: Vec<Notice>, now: Instant, wall: WallMs) -> Next {
        self.rejected.retain(|id, _| notices.iter().any(|notice| notice.id == *id));
        if let Some(ping) = &self.ping {
            let skipped = ping.skipped(&notices, wall);
            if !skipped.is_empty() {
                return Next::Skip(skipped);
            }
        }
        let (mut notices, deferred): (Vec<_>, Vec<_>) =
            notices.into_iter().partition(|notice| notice.deferred.is_empty());
        let since =
            |notice: &Notice| (notice.id, self.deferred_since.get(&notice.id).copied().unwrap_or(now));
        self.deferred_since = deferred.iter().map(since).collect();
        if let Some(next) = self.next_deferred(deferred, now) {
            return next;
        }
        if self.has_keys {
            notices.order_by_key(Notice::order);
            // A retry after a later notice would reopen or resolve the alert incorrectly.
            let outdated: Vec<_> = alert::superseded(&notices)
                .filter(|it| self.rejected.contains_key(&it.id))
                .cloned()
                .collect();
            if !outdated.is_empty() {
                return Next::Drop(outdated);
            }
        }
        let (rejected, ready): (Vec<_>, Vec<_>) =
            notices.into_iter().partition(|notice| self.rejected.contains_key(&notice.id));
        if !ready.is_empty() {
            let mut batch = batch(ready, self.limit);
            if self.is_chat {
                let capacity = if self.is_per_event { 1 } else { chat_capacity(&batch.notices) };
                batch.is_last &= capacity >= batch.notices.len();
                batch.notices.truncate(capacity);
            }
            return Next::Send(batch);
        }
        let select = |test: &dyn Fn(&Rejection) -> bool| -> Vec<Notice> {
            rejected
                .iter()
                .filter(|notice| self.rejected.get(&notice.id).is_some_and(test))
                .cloned()
                .collect()
        };
        let expired = select(&|rejection| rejection.latest.since(rejection.first) >= REJECTED_AGE_MAX);
        if !expired.is_empty() {
            return Next::Drop(expired);
        }
        let mut due = select(&|rejection| now.since(rejection.latest) >= REJECTED_INTERVAL);
        due.order_by_key(|notice| self.rejected.get(&notice.id).map(|rejection| rejection.latest));
        if due.is_empty() { Next::Idle } else { Next::Send(batch(due, Some(1))) }
    }

    /// Returns the next action for notices with deferred recipients. The groups of recipients take turns.
    fn next_deferred(&self, mut notices: Vec<Notice>, now: Instant) -> Option<Next> {
        let (last, not_before) = &self.deferred;
        if now < *not_before {
            return None;
        }
        let is_expired = |notice: &Notice| {
            notice.deferred == *last
                && self
                    .deferred_since
                    .get(&notice.id)
                    .is_some_and(|since| now.since(*since) >= REJECTED_AGE_MAX)
        };
        if notices.iter().any(is_expired) {
            notices.retain(is_expired);
            return Some(Next::Drop(notices));
        }
        let group = notices
            .iter()
            .map(|notice| &notice.deferred)
            .min_by_key(|group| (*group <= last, *group))?
            .clone();
        notices.retain(|notice| notice.deferred == group);
        Some(Next::Send(batch(notices, None)))
    }

    /// Records that the receiver accepted a batch.
    pub(crate) fn delivered(&mut self, batch: &Batch, now: Instant) {
        if !batch.deferred().is_empty() {
            self.deferred = (batch.deferred().to_vec(), now);
            return;
        }
        self.failures = 0;
        self.not_before = now + self.interval;
        self.limit = self.limit.filter(|_| !batch.is_last).map(|limit| limit.saturating_mul(2));
        for notice in &batch.notices {
            self.rejected.remove(&notice.id);
        }
    }

    /// Records that a batch was not delivered.
    pub(crate) fn failed(&mut self, batch: &Batch, cause: Cause, now: Instant) {
        if !batch.deferred().is_empty() {
            self.deferred = (batch.deferred().to_vec(), now + DEFERRED_INTERVAL);
            return;
        }
        self.back_off(cause, now);
        if cause != Cause::Rejected {
            return;
        }
        match batch.notices.as_slice() {
            [notice] if notice.output.is_none() => {
                self.rejected.entry(notice.id).or_insert(Rejection { first: now, latest: now }).latest = now;
                self.limit = self.limit.filter(|_| !batch.is_last);
            }
            notices => self.limit = Some(notices.len().div_ceil(2)),
        }
    }

    /// Makes all waiting notices due, because the receiver is known to work again. The interval after a delivery still applies.
    pub(crate) fn resume(&mut self) {
        if std::mem::take(&mut self.failures) > 0 {
            self.not_before = Instant::default();
        }
        self.limit = None;
        self.rejected.clear();
        self.deferred.1 = Instant::default();
    }

    /// Postpones the next action after a failure.
    pub(crate) fn back_off(&mut self, cause: Cause, now: Instant) {
        let requested = match cause {
            Cause::Unavailable(Some(delay)) => delay.min(RETRY_AFTER_MAX),
            Cause::Unavailable(None) | Cause::Rejected => Duration::ZERO,
        };
        self.failures = self.failures.saturating_add(1);
        self.not_before = now + BACKOFF.delay_after(self.failures).max(requested);
    }
}

/// Returns the oldest notices that fit into one message, at least one. With a `limit`, they have no output.
fn batch(mut notices: Vec<Notice>, limit: Option<usize>) -> Batch {
    let total = notices.len();
    if let Some(limit) = limit {
        notices.truncate(limit);
        notices.iter_mut().for_each(Notice::omit_output);
    }
    let mut bytes = 0;
    let fitting = notices.iter().take_while(|notice| {
        bytes += NOTICE_BYTES + notice.subject.len() + notice.reason.len();
        bytes += notice.output.as_ref().map_or(0, String::len);
        bytes <= MESSAGE_BYTES_MAX
    });
    let count = fitting.count().max(1);
    notices.truncate(count);
    Batch { is_last: notices.len() == total, notices }
}

impl Ping {
    /// Returns the successes that would falsely report health to a dead man's switch, and the failures that were recorded only to
    /// detect this. They are acknowledged together, so that no success outlives its failure.
    fn skipped(&self, notices: &[Notice], wall: WallMs) -> Vec<Notice> {
        let is_obsolete = |success: &Notice| {
            let is_later_failure = |other: &Notice| {
                other.event == Event::Failed
                    && (&other.schedule, &other.job) == (&success.schedule, &success.job)
                    && other.order() > success.order()
            };
            Duration::from_millis(wall.0.saturating_sub(success.at_ms)) > self.success_age_max
                || notices.iter().any(is_later_failure)
        };
        let is_skipped = |notice: &&Notice| {
            !self.events.contains(&notice.event) || is_success(notice.event) && is_obsolete(notice)
        };
        notices.iter().filter(is_skipped).cloned().collect()
    }
}
