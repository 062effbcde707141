//! Heartbeats to the leader, and its replies.

use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Instant};
use ordered::OrderByKey as _;
use proto::AttemptId;
use proto::leader::{Heartbeat, HeartbeatReply};
use proto::progress::{AttemptReport, Progress};
use tokio::task::{AbortHandle, Id};
use tokio::time;

use super::{Driver, Job};
use crate::LinkError;
use crate::service::LatestReports;

/// Upper bound on the attempts whose progress is reported in one heartbeat.
const REPORTS_MAX: usize = 256;
/// Upper bound on the progress reports and checkpoints in one heartbeat, in bytes.
const REPORTS_BYTES_MAX: usize = 256 * 1024;
/// Upper bound on the timeout of a heartbeat, as a multiple of its normal timeout.
const TIMEOUT_FACTOR_MAX: u32 = 4;

/// Schedule of the heartbeats.
#[derive(Debug)]
pub(super) struct Heartbeats {
    /// Time of the next heartbeat.
    next_at: time::Instant,
    /// The in-flight heartbeat, if any.
    job: Option<AbortHandle>,
    /// Attempts whose progress the current heartbeat reports, with the number of reports that each has made.
    reported: Vec<(AttemptId, u64)>,
    /// True while a job waits for a change of the leader.
    watching_leader: bool,
    /// Number of consecutive heartbeats that took longer than the normal timeout. Each doubles the timeout, because a late response
    /// still renews the grant, and a repeated heartbeat only adds to a slow leader's load.
    late: u32,
}

impl Heartbeats {
    pub(super) fn new() -> Self {
        Self {
            next_at: time::Instant::now(),
            job: None,
            reported: Vec::new(),
            watching_leader: false,
            late: 0,
        }
    }

    /// Returns the time of the next heartbeat; none while a heartbeat is in flight.
    pub(super) fn due_at(&self) -> Option<time::Instant> {
        self.job.is_none().then_some(self.next_at)
    }

    /// Sends the next heartbeat after this pause.
    pub(super) fn retry_after(&mut self, pause: Duration) {
        self.next_at = time::Instant::now() + pause;
    }

    /// Handles the crash of `job`, which may be the job that sends the current heartbeat.
    pub(super) fn job_crashed(&mut self, job: Id) {
        self.job.take_if(|heartbeat| heartbeat.id() == job);
    }
}

impl Driver {
    /// Sends a heartbeat as soon as possible. Aborts a heartbeat that still waits for its reply, because it may have gone to a
    /// former leader.
    pub(super) fn heartbeat_now(&mut self) {
        if let Some(heartbeat) = self.heartbeats.job.take() {
            heartbeat.abort();
        }
        self.heartbeats.next_at = time::Instant::now();
    }

    /// Sends a heartbeat if it is time and the coordination service's epoch is known.
    pub(super) fn send_heartbeat(&mut self, now: Instant) {
        if self.fence.floor().is_none() || self.heartbeats.job.is_some() {
            return;
        }
        // Not while a heartbeat is in flight: a link whose `changed` resolves immediately would abort every heartbeat.
        if !self.heartbeats.watching_leader {
            self.heartbeats.watching_leader = true;
            let leader = Arc::clone(&self.options.leader);
            self.spawn_job("leader watch", async move {
                leader.changed().await;
                Job::LeaderChanged
            });
        }
        if time::Instant::now() < self.heartbeats.next_at {
            return;
        }
        let (leave_ms, shutdown_report) = (self.leave_ms(), self.shutdown_report());
        let parting = shutdown_report.is_some();
        let heartbeat = Heartbeat {
            node: self.options.node.clone(),
            address: self.options.address.clone(),
            incarnation: self.options.incarnation,
            ended_incarnations: self.ended_incarnations.clone(),
            grant: self.fence.grant(now),
            capacity: self.capacity(),
            running: self.live.keys().copied().collect(),
            deadline_in_ms: Some(self.deadline_in_ms(now)),
            leave_ms,
            reports: self.new_reports(),
            farewell: shutdown_report,
            workspaces: self.list_workspaces(),
        };
        let (leader, clock) = (Arc::clone(&self.options.leader), Arc::clone(&self.options.clock));
        let normal = self.heartbeat_timeout();
        let deadline = Backoff::new(normal, normal * TIMEOUT_FACTOR_MAX)
            .delay_after(self.heartbeats.late.saturating_add(1));
        self.heartbeats.next_at = time::Instant::now() + self.options.heartbeat;
        self.heartbeats.job = Some(self.spawn_job("heartbeat", async move {
            let sent = clock.now();
            let result = match time::timeout(deadline, leader.heartbeat(heartbeat)).await {
                Ok(result) => result,
                Err(_) => Err(LinkError::Unreachable(format!("no response within {deadline:?}"))),
            };
            Job::Heartbeat { sent, leaving: leave_ms.is_some(), parting, result }
        }));
    }

    fn heartbeat_timeout(&self) -> Duration {
        (self.options.heartbeat * 2).max(Duration::from_millis(500))
    }

    /// Returns the newest progress reports for the next heartbeat. Attempts of which the leader has received the fewest reports
    /// come first. Reports that do not fit follow with later heartbeats.
    ///
    /// Every finished attempt gets an empty report until its outcome is acknowledged, because a leader that revokes a start concludes
    /// from its absence that it never ran.
    fn new_reports(&mut self) -> Vec<AttemptReport> {
        let floor = self.fence.floor();
        let mut updates: Vec<_> = self
            .live
            .iter()
            .filter_map(|(attempt, live)| {
                let latest = live.reports.newest();
                let sent_count = live
                    .sent_reports
                    .filter(|(token, _)| Some(*token) == floor)
                    .map_or(0, |(_, count)| count);
                (latest.count > sent_count).then_some((sent_count, *attempt, latest))
            })
            .collect();
        updates.order_by_key(|(sent_count, attempt, _)| (*sent_count, *attempt));
        let mut room = REPORTS_BYTES_MAX;
        let mut reports = Vec::new();
        self.heartbeats.reported.clear();
        for (_, attempt, latest) in updates.into_iter().take(REPORTS_MAX) {
            let bytes = 64
                + latest.progress.message.as_ref().map_or(0, String::len)
                + latest.left.as_ref().map_or(0, String::len)
                + latest.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.as_bytes().len());
            let Some(left) = room.checked_sub(bytes) else { break };
            room = left;
            self.heartbeats.reported.push((attempt, latest.count));
            let LatestReports { progress, checkpoint, left, count: _ } = latest;
            reports.push(AttemptReport { attempt, progress, checkpoint, left });
        }
        let empty =
            |attempt| AttemptReport { attempt, progress: Progress::default(), checkpoint: None, left: None };
        reports.extend(self.ledger.unacknowledged_attempts().map(empty));
        reports
    }

    /// Processes the reply to the heartbeat that was sent at `sent`.
    pub(super) fn on_heartbeat_reply(
        &mut self,
        sent: Instant,
        leaving: bool,
        result: Result<HeartbeatReply, LinkError>,
    ) {
        self.heartbeats.job = None;
        let is_late = self.options.clock.now().since(sent) >= self.heartbeat_timeout();
        self.heartbeats.late = if is_late { self.heartbeats.late.saturating_add(1) } else { 0 };
        self.remove_surplus();
        let reply = match result {
            Ok(reply) => reply,
            Err(error) => {
                tracing::debug!(%error, "heartbeat failed");
                return;
            }
        };
        let now = self.options.clock.now();
        // The reply must not extend attempts whose permission to run has already lapsed.
        self.enforce_deadlines(now);
        let before = self.fence.grant(now);
        let extends = self.fence.on_reply(sent, &reply, now);
        if !extends {
            tracing::debug!(token = %reply.token, grant = reply.grant.0, "the heartbeat response did not renew this node's permission to run attempts");
        }
        if extends {
            self.surrender(before, sent, &reply);
        }
        self.extended |= extends && leaving;
        if self.fence.grant(now) != before {
            // The leader sends starts only after a heartbeat has confirmed the grant, so send one now.
            self.heartbeats.next_at = time::Instant::now();
        }
        if self.outcome_reports.are_failing() {
            // A leader that responds to heartbeats also accepts outcomes, and counts their slots as taken until it has them.
            self.outcome_reports.retry_now();
        }
        // Handle `end` first: attempts that it fences must not receive the new deadline below.
        if self.fence.floor() == Some(reply.token) {
            for (attempt, count) in std::mem::take(&mut self.heartbeats.reported) {
                if let Some(live) = self.live.get_mut(&attempt) {
                    live.sent_reports = Some((reply.token, count));
                }
            }
            for attempt in reply.end {
                self.stop_unwanted(attempt, before.is_some(), now);
            }
            self.purge(reply.forgotten);
            self.shims.workspaces.set_states(reply.workspaces);
        }
        if extends {
            self.leader_responded(sent, Duration::from_millis(reply.fence_after_ms));
            self.extend_to_grant();
        }
    }

    /// Handles a possible leader change: sends a heartbeat and outcomes immediately, so that a new leader receives them early.
    pub(super) fn leader_changed(&mut self) {
        self.heartbeats.watching_leader = false;
        self.outcome_reports.retry_now();
        self.heartbeat_now();
    }
}
