//! Outcomes of finished attempts: reports them to the leader until it acknowledges them, then cleans up the disk.

use std::sync::Arc;
use std::time::Duration;

use proto::AttemptId;
use proto::leader::OutcomeReport;
use proto::runner::Outcome;
use tokio::task::Id;
use tokio::time;

use super::{Driver, Job};
use crate::LinkError;
use crate::blocking::blocking;
use crate::outbox::markers;
use crate::store;

/// Upper bound on the outcomes in one report. Keeps a report well below the size of a frame.
pub(super) const REPORT_MAX: usize = 2_000;
/// Pause before a failed report of outcomes is repeated.
const REPORT_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Upper bound on waiting for the reply to a report, which the leader sends after a commit.
const REPORT_DEADLINE: Duration = Duration::from_secs(5);

/// Schedule of the reports of outcomes.
#[derive(Debug)]
pub(super) struct OutcomeReports {
    /// Earliest time of the next report.
    next_at: time::Instant,
    /// The job that sends the current report; none while no report is being sent.
    job: Option<Id>,
    /// Time of the first failed report since the last acknowledged one.
    failing_since: Option<time::Instant>,
}

impl OutcomeReports {
    pub(super) fn new() -> Self {
        Self { next_at: time::Instant::now(), job: None, failing_since: None }
    }

    /// Cancels the pause after a failed report, so that the next report can follow immediately.
    pub(super) fn retry_now(&mut self) {
        self.next_at = time::Instant::now();
    }

    pub(super) fn is_sending(&self) -> bool {
        self.job.is_some()
    }

    /// Returns true if the last report has failed.
    pub(super) fn are_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Returns true if all reports have failed for at least `time`.
    pub(super) fn have_failed_for(&self, time: Duration) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= time)
    }

    /// Handles the crash of `job`: if it was sending a report, the next report follows after `pause`.
    pub(super) fn job_crashed(&mut self, job: Id, pause: Duration) {
        if self.job == Some(job) {
            self.job = None;
            self.next_at = time::Instant::now() + pause;
        }
    }
}

/// Work that is due on the disk after outcomes were acknowledged.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    running: bool,
    /// Markers to create for the archive.
    markers: Vec<(AttemptId, &'static str)>,
    /// Attempts to mark as acknowledged.
    acknowledged: Vec<AttemptId>,
    /// Attempts whose directories are to be removed.
    surplus: Vec<AttemptId>,
}

impl Driver {
    /// Queues the outcome of an attempt for the leader, and its output for the archive. `on_disk` is the size of its directory.
    pub(super) fn record_end(&mut self, outcome: Outcome, on_disk: Option<u64>) {
        let attempt = outcome.attempt;
        let is_unarchived = self.outbox.as_ref().is_some_and(|outbox| {
            let mut queue = outbox.queue();
            let is_unarchived = queue.ended(&outcome, on_disk.is_some());
            // The next cleanup creates the marker, before it removes the start file that has the same information.
            self.cleanup.markers.extend(queue.is_bulk(attempt).then_some((attempt, store::BULK)));
            is_unarchived
        });
        self.ledger.ended(outcome, on_disk);
        if is_unarchived {
            self.ledger.await_archive(attempt);
        }
    }

    /// Returns the time of the next report; none if there is nothing to report, or no leader is known.
    pub(super) fn outcomes_due_at(&self) -> Option<time::Instant> {
        let idle = self.outcome_reports.is_sending()
            || self.ledger.unacknowledged() == 0
            || self.fence.floor().is_none();
        (!idle).then_some(self.outcome_reports.next_at)
    }

    /// Sends a report if there are outcomes to report and it is time.
    pub(super) fn send_outcomes(&mut self) {
        if self.outcomes_due_at().is_none_or(|at| time::Instant::now() < at) {
            return;
        }
        let outcomes = self.ledger.to_report(REPORT_MAX);
        let attempts: Vec<AttemptId> = outcomes.iter().map(|outcome| outcome.attempt).collect();
        let report = OutcomeReport {
            node: self.options.node.clone(),
            incarnation: self.options.incarnation,
            outcomes,
        };
        let leader = Arc::clone(&self.options.leader);
        let job = self.spawn_job("outcome report", async move {
            let result = match time::timeout(REPORT_DEADLINE, leader.outcomes(report)).await {
                Ok(result) => result,
                Err(_) => Err(LinkError::Unreachable(format!("no response within {REPORT_DEADLINE:?}"))),
            };
            Job::OutcomesReported { attempts, result }
        });
        self.outcome_reports.job = Some(job.id());
    }

    /// Processes the leader's response to a report of `attempts`.
    pub(super) fn outcomes_reported(
        &mut self,
        attempts: &[AttemptId],
        result: Result<Vec<AttemptId>, LinkError>,
    ) {
        self.outcome_reports.job = None;
        let acknowledged = result.unwrap_or_else(|error| {
            tracing::debug!(%error, "the outcome report was not acknowledged");
            Vec::new()
        });
        if acknowledged.len() == attempts.len() {
            self.outcome_reports.failing_since = None;
        } else {
            self.outcome_reports.failing_since.get_or_insert_with(time::Instant::now);
            self.outcome_reports.next_at = time::Instant::now() + REPORT_RETRY_PAUSE;
        }
        let tidy = self.ledger.acknowledged(attempts, &acknowledged);
        self.cleanup.acknowledged.extend(tidy);
        self.remove_surplus();
    }

    /// Removes stored output above the retention limits, and output that was kept until it was archived.
    pub(super) fn remove_surplus(&mut self) {
        let archived = self.outbox.as_ref().map(|outbox| outbox.queue().take_archived());
        let mut surplus = self.ledger.archived(archived.unwrap_or_default());
        surplus.extend(self.ledger.surplus(self.options.clock.wall().0));
        self.remove_from_disk(surplus);
    }

    /// Removes the output of purged tasks, as soon as it is archived.
    pub(super) fn purge(&mut self, attempts: Vec<AttemptId>) {
        let removable = self.ledger.purge(attempts.clone());
        let kept = attempts.into_iter().filter(|attempt| self.ledger.is_purged(*attempt));
        self.cleanup.markers.extend(kept.map(|attempt| (attempt, store::PURGED)));
        self.remove_from_disk(removable);
    }

    /// Starts a cleanup of the disk if there is work. Only one cleanup runs at a time, so that an attempt is marked as
    /// acknowledged before it is removed.
    fn clean_up(&mut self) {
        let Cleanup { running, markers, acknowledged, surplus } = &mut self.cleanup;
        if *running || (markers.is_empty() && acknowledged.is_empty() && surplus.is_empty()) {
            return;
        }
        *running = true;
        let markers = std::mem::take(markers);
        let (acknowledged, surplus) = (std::mem::take(acknowledged), std::mem::take(surplus));
        let shims = Arc::clone(&self.shims);
        self.spawn_job("disk cleanup", async move {
            let tidied = blocking(move || {
                let store = &shims.store;
                for (attempt, marker) in markers {
                    if let Err(error) = markers::set(&store.attempt(attempt), marker) {
                        tracing::debug!(%attempt, %error, marker, "cannot create a marker");
                    }
                }
                let noted = acknowledged.into_iter().map(|attempt| (attempt, store.acknowledge(attempt)));
                let noted: Vec<_> = noted.collect();
                let removed = surplus.into_iter().map(|attempt| (attempt, store.purge(attempt)));
                for (attempt, result) in noted.into_iter().chain(removed) {
                    if let Err(error) = result {
                        tracing::warn!(%attempt, %error, "cannot clean up an acknowledged attempt");
                    }
                }
                Ok(())
            });
            let _ = tidied.await;
            Job::CleanedUp
        });
    }

    /// Removes the directories of these attempts.
    fn remove_from_disk(&mut self, attempts: Vec<AttemptId>) {
        if let Some(outbox) = &self.outbox {
            let mut queue = outbox.queue();
            attempts.iter().for_each(|attempt| queue.dropped(*attempt));
            queue.set_awaited(self.ledger.awaits_archive());
        }
        self.cleanup.surplus.extend(attempts);
        self.clean_up();
    }

    /// Records that a cleanup has finished, and starts the next one if there is more to do.
    pub(super) fn cleaned_up(&mut self) {
        self.cleanup.running = false;
        self.clean_up();
    }
}
